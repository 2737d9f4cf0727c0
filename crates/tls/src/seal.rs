//! Authenticated strings (HMAC-SHA-256, RFC 2104).

use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};

/// The length of the tag that precedes the text.
const TAG: usize = 32;

/// A key that signs strings.
pub struct Seal(Key);

impl Seal {
    /// Creates a signer with this key.
    pub fn new(key: &[u8]) -> Seal {
        Seal(Key::new(HMAC_SHA256, key))
    }

    /// Derives a key for the purpose named by `text`.
    pub fn derive(&self, text: &str) -> [u8; TAG] {
        let mut derived = [0; TAG];
        derived.copy_from_slice(hmac::sign(&self.0, text.as_bytes()).as_ref());
        derived
    }

    /// Signs a text: returns the tag followed by the text.
    pub fn close(&self, text: &str) -> Vec<u8> {
        [&self.derive(text)[..], text.as_bytes()].concat()
    }
}

/// Verifies a signed text against these keys. `None` if it was modified or signed with another key.
pub fn opened<'a, 'b>(
    keys: impl IntoIterator<Item = &'a [u8]>,
    closed: &'b [u8],
) -> Option<&'b str> {
    let (tag, text) = closed.split_at_checked(TAG)?;
    let is_good = |key| hmac::verify(&Key::new(HMAC_SHA256, key), text, tag).is_ok();
    keys.into_iter().any(is_good).then(|| str::from_utf8(text).ok()).flatten()
}

#[test]
fn text_verifies_only_with_its_key() {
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
