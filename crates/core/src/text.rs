//! Text files as editors save them: with or without a byte order mark (BOM), with any line ending.
//! Also the escaping of names for terminals and logs, and their quoting for shells.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fmt::Write;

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

/// Replaces control characters, bidirectional marks and invalid UTF-8 with C escapes (`\n`,
/// `\033`), so that a name cannot control a terminal.
#[doc(hidden)]
pub fn escape(name: &[u8]) -> Cow<'_, str> {
    if let Some(plain) = str::from_utf8(name).ok().filter(|text| !text.chars().any(is_harmful)) {
        return Cow::Borrowed(plain);
    }
    let mut safe = String::with_capacity(name.len() + 8);
    let octal = |safe: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(safe, "\\{byte:03o}").expect("writing to a string cannot fail");
        }
    };
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' => safe.push_str("\\n"),
                '\t' => safe.push_str("\\t"),
                '\r' => safe.push_str("\\r"),
                c if is_harmful(c) => octal(&mut safe, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => safe.push(c),
            }
        }
        octal(&mut safe, chunk.invalid());
    }
    Cow::Owned(safe)
}

/// Like [`escape`] for one line of JSON, whose value stays the same. JSON encoders escape only the
/// characters below U+0020.
pub fn escape_json(line: &str) -> String {
    let mut safe = String::with_capacity(line.len());
    for c in line.chars() {
        match is_harmful(c) {
            true => safe += &format!("\\u{:04x}", u32::from(c)),
            false => safe.push(c),
        }
    }
    safe
}

/// Whether a character can end a line, control a terminal or reorder the text around it.
fn is_harmful(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61C}' | '\u{200E}' | '\u{200F}')
        || matches!(c, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Quotes an argument of a printed command, so that a shell reads back the same bytes.
///
/// The result has nothing that [`escape`] would replace: such a word is written as `$'…'`. `shlex`
/// would print control characters as they are.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().as_encoded_bytes();
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@+,".contains(c);
    match escape(word) {
        Cow::Borrowed(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Cow::Borrowed(text) => format!("'{}'", text.replace('\'', r"'\''")),
        Cow::Owned(_) => {
            let protected = word.iter().flat_map(|byte| match byte {
                b'\\' => br"\\".as_slice(),
                // History expansion does not understand `\'`.
                b'\'' => br"\047",
                byte => std::slice::from_ref(byte),
            });
            format!("$'{}'", escape(&Vec::from_iter(protected.copied())))
        }
    }
}

/// Like [`quote`] for a path, which must not be read as an option.
pub fn quote_path(path: impl AsRef<OsStr>) -> String {
    let start = if path.as_ref().as_encoded_bytes().starts_with(b"-") { "./" } else { "" };
    format!("{start}{}", quote(path))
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
    fn word_is_quoted_only_as_far_as_needed() {
        for (word, quoted) in [
            ("/srv/März_1.txt", "/srv/März_1.txt"),
            ("", "''"),
            ("~/a b*", "'~/a b*'"),
            ("it's", r"'it'\''s'"),
            ("a\\'\n\u{1b}1", r"$'a\\\047\n\0331'"),
        ] {
            assert_eq!(quote(word), quoted);
        }
        assert_eq!([quote_path("-r"), quote_path("- r")], ["./-r", "./'- r'"]);
    }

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
