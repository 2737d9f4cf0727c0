//! The `client` parameter, which names the owner of locks and the receiver of notifications.

use super::Http;
use super::response::{Answer, ErrorResponse};
use super::url::Query;
use crate::paths::User;

/// Longest name of a client in bytes.
const NAME_MAX: usize = 100;

/// The name that a request gives its client.
pub fn named(query: &Query) -> Answer<Option<&str>> {
    match query.text("client")? {
        "" => Ok(None),
        name if name.len() <= NAME_MAX => Ok(Some(name)),
        _ => Err(ErrorResponse::invalid(format!("client is longer than {NAME_MAX} bytes"))),
    }
}

/// The request's user, with the client name from the query.
pub fn user(http: &Http, query: &Query) -> Answer<User> {
    let named = named(query)?.map(|client| format!("HTTP {client}"));
    let user = http.user.clone();
    Ok(User { client: named.unwrap_or(user.client), ..user })
}
