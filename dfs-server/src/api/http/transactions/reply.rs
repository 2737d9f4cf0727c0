//! The reply to a transaction, encoded piece by piece: JSON can take six bytes for one.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

/// Bytes of a file in one piece; a multiple of 3, so that base64 pieces can be joined.
const PIECE: usize = 48 * 1024;

/// A file that a transaction has read.
pub struct File {
    /// Its path, percent-encoded.
    pub url_path: String,
    /// Its entity tag.
    pub etag: String,
    /// Its text, or its bytes if they are not UTF-8.
    pub content: Result<String, Vec<u8>>,
}

/// The pieces of `{"reads": [...]}`.
pub fn pieces(files: Vec<File>) -> impl Iterator<Item = String> {
    let files = files.into_iter().enumerate().flat_map(|(index, file)| {
        let comma = if index == 0 { "" } else { "," };
        let field = if file.content.is_ok() { "text" } else { "base64" };
        let (etag, path) = (Value::from(file.etag), Value::from(file.url_path));
        let head = format!("{comma}{{\"etag\":{etag},\"url_path\":{path},\"{field}\":\"");
        std::iter::once(head).chain(encoded(file.content)).chain(["\"}".to_owned()])
    });
    std::iter::once("{\"reads\":[".to_owned()).chain(files).chain(["]}\n".to_owned()])
}

/// The inside of the JSON string.
fn encoded(content: Result<String, Vec<u8>>) -> impl Iterator<Item = String> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (len, piece) = match &content {
            Ok(text) => {
                let text = &text[start..text.floor_char_boundary(start + PIECE)];
                let quoted = Value::from(text).to_string();
                (text.len(), quoted[1..quoted.len() - 1].to_owned())
            }
            Err(bytes) => {
                let bytes = &bytes[start..bytes.len().min(start + PIECE)];
                (bytes.len(), BASE64_STANDARD.encode(bytes))
            }
        };
        start += len;
        (len > 0).then_some(piece)
    })
}

#[test]
fn pieces_join_to_the_files() {
    let (text, bytes) = ("a€\0\"".repeat(PIECE), vec![0xff; 2 * PIECE + 1]);
    let file = |content| File { url_path: "/f".into(), etag: "\"1-2\"".into(), content };
    let files = [Ok(text.clone()), Err(bytes.clone()), Ok(String::new())].map(file);
    let reply: Value = serde_json::from_str(&pieces(files.into()).collect::<String>()).unwrap();
    assert_eq!(reply["reads"][0]["text"], text);
    assert_eq!(reply["reads"][1]["base64"], BASE64_STANDARD.encode(bytes));
    let empty = serde_json::json!({"etag": "\"1-2\"", "url_path": "/f", "text": ""});
    assert_eq!(reply["reads"][2], empty);
}
