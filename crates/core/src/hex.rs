//! Bytes as hexadecimal digits.

/// Two digits for each byte.
pub fn encode(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes pairs of hexadecimal digits; `None` for any other input.
pub fn decode(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let pair = |pair: &[u8]| match pair {
        [high, low] => Some((digit(*high)? * 16 + digit(*low)?) as u8),
        _ => None,
    };
    digits.chunks(2).map(pair).collect()
}

#[test]
fn every_byte_round_trips() {
    let all: Vec<u8> = (0..=255).collect();
    assert_eq!(decode(encode(&all).as_bytes()).unwrap(), all);
    assert_eq!((encode(b"\0\xff"), decode(b"")), ("00ff".into(), Some(Vec::new())));
    for broken in ["0", "000", "0x", "+1", "zz"] {
        assert_eq!(decode(broken.as_bytes()), None, "{broken}");
    }
}
