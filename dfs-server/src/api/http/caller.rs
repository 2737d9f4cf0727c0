//! The identity, client name and privileges of the caller of a request.

use super::Http;
use super::response::{Answer, HttpError, json_of};
use super::url::{NoQuery, Query};
use crate::paths::User;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use dfs_core::access::Privilege;
use dfs_core::{Code, FsError, Result};
use serde_json::json;
use std::sync::Arc;

/// The audit log name for a holder of the operator's token.
pub const OPERATOR: &str = "HTTP";

impl Http {
    /// The caller's name in the audit log.
    pub(super) fn audit_name(&self) -> Arc<str> {
        self.name.clone().unwrap_or_else(|| OPERATOR.into())
    }

    /// Whether the caller is an administrator of history and quotas.
    pub(super) fn is_admin(&self) -> bool {
        match self.security {
            Some(_) => self.is_operator,
            None => self.server.may_read_all(&self.user.who).is_ok(),
        }
    }

    /// Fails unless an administrator may change something. The attempt is audited.
    pub(super) fn administer(&self, what: &str) -> Result<()> {
        let allowed = if !self.is_admin() {
            let remedy = match self.security {
                Some(_) => "",
                None => ": --http-user must be root or the user that the server runs as",
            };
            let text = format!("only an administrator may {what}{remedy}");
            Err(FsError::new(Code::NotPermitted, text))
        } else if self.user.who.reach.read_only {
            Err(FsError::new(Code::ReadOnly, format!("a read-only operator may not {what}")))
        } else {
            Ok(())
        };
        let Some(security) = &self.security else { return allowed };
        security.audit().outcome("call", &self.audit_name(), allowed, |()| what.into())
    }
}

/// Returns the caller's identity, and what the server offers to it.
pub async fn describe(State(http): State<Http>, _: NoQuery) -> Answer {
    let name = http.security.is_some().then(|| http.name.as_deref().unwrap_or("operator"));
    let user = http.paths.user_name(http.user.who.uid).await;
    Ok(json_of(&json!({
        "secured": http.security.is_some(),
        "name": name,
        "uid": http.user.who.uid,
        "user": user,
        "admin": http.is_operator,
        "privileged": http.user.who.may(Privilege::Override),
        "read_only": http.user.who.reach.read_only,
        "history": http.paths.has_history(),
    })))
}

/// Adds the acting user and the remedies if a request that acted as `--http-user` was denied.
pub async fn explain_denial(http: &Http, response: Response) -> Response {
    let error = response.extensions().get::<FsError>();
    let Some(error) = error.filter(|error| error.code == Code::AccessDenied).cloned() else {
        return response;
    };
    let user = http.paths.user_name(http.user.who.uid).await;
    let token = match http.security {
        Some(_) => "use a link from `dfs-server token --admin` or `dfs-server token --as USER`, ",
        None => "",
    };
    let text = format!(
        "{}; this request acted as the user {user}: {token}start the server with --http-user USER, \
         or give that user permission on the file or directory",
        error.message
    );
    HttpError::new(response.status(), error.code, text).into_response()
}

/// Longest name of a client in bytes.
const NAME_MAX: usize = 100;

/// The `client` parameter, which names the owner of locks and the receiver of notifications.
pub fn client_name(query: &Query) -> Answer<Option<&str>> {
    match query.text("client")? {
        "" => Ok(None),
        name if name.len() <= NAME_MAX => Ok(Some(name)),
        _ => Err(HttpError::invalid(format!("client is longer than {NAME_MAX} bytes"))),
    }
}

/// The request's user, with the client name from the query.
pub fn user(http: &Http, query: &Query) -> Answer<User> {
    let named = client_name(query)?.map(|client| format!("HTTP {client}"));
    let user = http.user.clone();
    Ok(User { client: named.unwrap_or(user.client), ..user })
}
