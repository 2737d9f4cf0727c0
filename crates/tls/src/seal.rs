//! Texts that somebody can only have from who knows a key (HMAC-SHA-256, RFC 2104).

use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};

/// Bytes before the text.
const TAG: usize = 32;

/// What signs texts.
pub struct Seal(Key);

impl Seal {
    /// With this key.
    pub fn new(key: &[u8]) -> Seal {
        Seal(Key::new(HMAC_SHA256, key))
    }

    /// What follows from the key and a text, as a key for something else.
    pub fn derive(&self, text: &str) -> [u8; TAG] {
        let mut derived = [0; TAG];
        derived.copy_from_slice(hmac::sign(&self.0, text.as_bytes()).as_ref());
        derived
    }

    /// A text with its tag before it.
    pub fn close(&self, text: &str) -> Vec<u8> {
        [&self.derive(text)[..], text.as_bytes()].concat()
    }
}

/// The text that was closed with one of these keys; none: it was changed, or closed with another one.
pub fn opened<'a, 'b>(
    keys: impl IntoIterator<Item = &'a [u8]>,
    closed: &'b [u8],
) -> Option<&'b str> {
    let (tag, text) = closed.split_at_checked(TAG)?;
    let is_good = |key| hmac::verify(&Key::new(HMAC_SHA256, key), text, tag).is_ok();
    keys.into_iter().any(is_good).then(|| str::from_utf8(text).ok()).flatten()
}

#[test]
fn text_opens_with_its_key_only() {
    let closed = Seal::new(b"one").close("a text");
    let keys = |keys: &[&'static str]| keys.iter().map(|key| key.as_bytes()).collect::<Vec<_>>();
    assert_eq!(opened(keys(&["two", "one"]), &closed), Some("a text"));
    assert_eq!(opened(keys(&["two"]), &closed), None);
    assert_eq!(opened(keys(&[]), &closed), None);
    for at in 0..closed.len() {
        let mut changed = closed.clone();
        changed[at] ^= 1;
        assert_eq!(opened(keys(&["one"]), &changed), None, "byte {at}");
        assert_eq!(opened(keys(&["one"]), &closed[..at]), None, "cut at {at}");
    }
}
