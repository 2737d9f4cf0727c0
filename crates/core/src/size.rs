//! Sizes as users type them, in options of every program: `500`, `64M`, `1.5g`, `10GiB`.
//!
//! Units are powers of 1024 in every spelling, also `MB`.

use parse_size::{Config, Error};

/// The number of bytes. `None` if the text is not a size, or does not fit.
pub fn parse(text: &str) -> Option<u64> {
    parse_exactly(text).ok()
}

/// As [`parse`], for a limit: a size that does not fit means "unlimited".
pub fn parse_limit(text: &str) -> Option<u64> {
    match parse_exactly(text) {
        Err(Error::PosOverflow) => Some(u64::MAX),
        other => other.ok(),
    }
}

fn parse_exactly(text: &str) -> Result<u64, Error> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let fraction =
        text.strip_prefix('.').filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let text = fraction.map_or(text.to_owned(), |fraction| format!("0.{fraction}"));
    // `parse_size` rounds at the first digit that does not fit, which overflows at this number.
    let digits = String::from_iter(text.chars().filter(char::is_ascii_digit));
    let further = digits.trim_start_matches('0').strip_prefix(&u64::MAX.to_string());
    if further.is_some_and(|digits| !digits.is_empty()) {
        return Err(Error::InvalidDigit);
    }
    Config::new().with_binary().parse_size(text)
}

/// Formats a size with one decimal: `1.2 GiB`.
pub fn format(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let unit = (bytes.ilog2() / 10) as usize;
    // Round down, so that free space is never overstated.
    let tenths = (u128::from(bytes) * 10) >> (10 * unit);
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit - 1])
}

#[test]
fn sizes_keep_the_meaning_of_every_released_spelling() {
    for (texts, bytes) in [
        (&["512", "512b", "512B", "+512", "512.", ".5K", "5.12e2"][..], 512),
        (&["64k", "64K", "64kb", "64KiB"], 64 << 10),
        (&["64m", "64MB", "64mib"], 64 << 20),
        (&["1.5g", "1536M"], 3 << 29),
        (&["2t", "2TB", "2TiB"], 2 << 40),
    ] {
        texts.iter().for_each(|text| assert_eq!(parse(text), Some(bytes), "{text}"));
    }
    for wrong in ["", ".", "M", "-1", "5X", "nan", "inf", "5\u{e9}"] {
        assert_eq!((parse(wrong), parse_limit(wrong)), (None, None), "{wrong}");
    }
    assert_eq!((parse("99999999999t"), parse_limit("99999999999t")), (None, Some(u64::MAX)));
}

#[test]
fn regression_digit_after_the_largest_size_does_not_wrap() {
    assert_eq!(parse("18446744073709551615"), Some(u64::MAX));
    for wrong in ["184467440737095516159", "018_446744073709551615.5k"] {
        assert_eq!(parse_limit(wrong), None, "{wrong}");
    }
}
