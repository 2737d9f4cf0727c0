//! Keeps each console window with the link that opened it.
//!
//! The windows of a browser share its cookies. A window therefore works below `/window/ID/`, where
//! all routes exist again and only the token whose hash is `ID` counts. Its relative URLs, reloads
//! and new tabs stay there. The ID is not a credential.

use axum::http::Uri;
use dfs_core::hex;
use dfs_tls::digest;

/// Bytes of the hash in an ID, which has two hex digits for each.
const ID_BYTES: usize = 8;
/// The ID of a window without a token. Only a Kerberos ticket can authenticate it.
const WITHOUT_TOKEN: &str = "none";

/// The window from which a request came. It is an extension of that request.
#[derive(Clone)]
pub struct Window {
    /// The result of [`path_of`] for its token.
    pub path: String,
    /// Whether the browser's cookie for requests outside of windows holds another token.
    pub is_superseded: bool,
}

/// The path of a token's window, relative to the console's root and without a trailing slash.
pub fn path_of(token: Option<&str>) -> String {
    // The prefix makes the hash differ from the one in the member list.
    let id = |token| hex::encode(&digest(format!("window {token}").as_bytes())[..ID_BYTES]);
    format!("window/{}", token.map_or_else(|| WITHOUT_TOKEN.into(), id))
}

/// Splits `/window/ID/REST` into `window/ID` and `/REST`.
pub fn split(uri: &Uri) -> Option<(String, Uri)> {
    let below = uri.path_and_query()?.as_str().strip_prefix("/window/")?;
    let (id, rest) = below.split_at(below.find('/')?);
    // The ID becomes part of a cookie's attributes.
    let is_hash = id.len() == 2 * ID_BYTES && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hash && id != WITHOUT_TOKEN {
        return None;
    }
    Some((format!("window/{id}"), rest.parse().ok()?))
}
