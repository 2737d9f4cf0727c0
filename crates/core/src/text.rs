//! Text files as editors save them: with or without a byte order mark (BOM), with any line ending.

/// The byte order mark in UTF-8.
pub const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// The text without BOMs and with `\n` for every LF, CRLF and CR.
///
/// UTF-16 with a BOM, which PowerShell writes, becomes UTF-8. Other bytes stay as they are, because
/// file names need not be UTF-8. A BOM is removed at the start of every line: concatenated files
/// have several.
pub fn normalize(bytes: &[u8]) -> Vec<u8> {
    let decoded = from_utf16(bytes);
    let mut rest = decoded.as_ref().map_or(bytes, String::as_bytes);
    let mut text = Vec::with_capacity(rest.len());
    loop {
        rest = rest.strip_prefix(UTF8_BOM).unwrap_or(rest);
        let Some(end) = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else {
            text.extend_from_slice(rest);
            return text;
        };
        text.extend_from_slice(&rest[..end]);
        text.push(b'\n');
        rest = rest[end..].strip_prefix(b"\r\n").unwrap_or(&rest[end + 1..]);
    }
}

/// Like [`normalize`], with U+FFFD for bytes that are not UTF-8.
pub fn normalize_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&normalize(bytes)).into_owned()
}

/// A single value without the white space and BOM that copying it from a file adds.
pub fn trim(value: &str) -> &str {
    value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// `None` unless the bytes are valid UTF-16 with a BOM.
fn from_utf16(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks::<2>() else { return None };
    let (decode, units): (fn([u8; 2]) -> u16, _) = match units {
        [[0xff, 0xfe], units @ ..] => (u16::from_le_bytes, units),
        [[0xfe, 0xff], units @ ..] => (u16::from_be_bytes, units),
        _ => return None,
    };
    char::decode_utf16(units.iter().copied().map(decode)).collect::<Result<_, _>>().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_however_it_was_saved() {
        let plain = "a é\n\nb\n";
        for saved in ["a é\r\n\r\nb\r\n", "a é\r\rb\r", "\u{feff}a é\n\r\n\u{feff}b\r"] {
            assert_eq!(normalize_lossy(saved.as_bytes()), plain, "{saved:?}");
            let marked = format!("\u{feff}{saved}");
            for encode in [u16::to_le_bytes, u16::to_be_bytes] {
                let utf16: Vec<u8> = marked.encode_utf16().flat_map(encode).collect();
                assert_eq!(normalize_lossy(&utf16), plain, "{utf16:?}");
            }
        }
        assert_eq!(normalize(b"\xff\xfe\xe9"), b"\xff\xfe\xe9");
        assert_eq!(trim("\u{feff} a b\r\n"), "a b");
    }
}
