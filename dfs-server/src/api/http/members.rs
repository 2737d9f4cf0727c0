//! Member administration: invitations, users' tokens and revocation.

use super::Http;
use super::document::document;
use super::response::{Answer, HttpError, json_of, json_with};
use super::url::NoQuery;
use crate::auth::{self, Member, Security};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use dfs_proto::json;
use dfs_proto::v1::Rights;
use serde_json::{Value, json};

/// Longest invitation request in bytes.
const DOCUMENT_MAX: usize = 64 * 1024;

/// May block on the user database.
fn member(member: &Member) -> Value {
    let mut value = json::rights(&member.rights);
    value["name"] = member.name.as_str().into();
    value["invited"] = member.is_invited().into();
    value["token"] = member.is_token().into();
    value["until"] = member.until().into();
    value["history"] = (!member.present_only).into();
    value["account"] = member.account().into();
    value
}

/// Lists members and pending invitations.
pub async fn list(State(http): State<Http>, _: NoQuery) -> Answer {
    let list = |security: &Security| Ok(security.members().all()?.iter().map(member).collect());
    Ok(json_of(&auth::ask(http.security.as_ref(), list).await?))
}

/// Creates an invitation or a user's token, and returns it.
pub async fn add(State(http): State<Http>, _: NoQuery, body: Body) -> Answer {
    let asked: Value = document(body, DOCUMENT_MAX).await?;
    let asked =
        asked.as_object().ok_or_else(|| HttpError::invalid("the body must be an object"))?;
    let mut all = json::rights(&Rights::default());
    (all["name"], all["days"], all["token"]) = ("".into(), 0.into(), false.into());
    (all["history"], all["host"]) = (false.into(), false.into());
    for (key, value) in asked {
        match all.get_mut(key) {
            // It would mean "no restriction".
            Some(_) if value.as_str().is_some_and(|text| text.trim().is_empty()) => {
                let text = format!("'{key}' is empty: give a value or omit it");
                return Err(HttpError::invalid(text));
            }
            Some(known) => *known = value.clone(),
            None => {
                let text = format!("unknown field '{key}'; the fields are {all}");
                return Err(HttpError::invalid(text));
            }
        }
    }
    let rights = json::rights_from(&all).map_err(HttpError::invalid)?;
    let name =
        all["name"].as_str().ok_or_else(|| HttpError::invalid("name must be text"))?.to_owned();
    let days = all["days"].as_u64().and_then(|days| u32::try_from(days).ok());
    let days = days.ok_or_else(|| HttpError::invalid("days must be a number"))?;
    let flag = |key: &str| {
        all[key].as_bool().ok_or_else(|| HttpError::invalid(format!("{key} must be a boolean")))
    };
    let (is_token, history, is_host) = (flag("token")?, flag("history")?, flag("host")?);
    if is_host && is_token {
        return Err(HttpError::invalid("a token acts as one user, and excludes 'host'"));
    }
    if history && !is_token {
        return Err(HttpError::invalid(
            "'history' needs 'token': an invitation always includes it",
        ));
    }
    let by = http.audit_name();
    let invite = move |security: &Security| {
        let mut reply = if is_token {
            json!({ "token": security.create_link(&by, &name, rights.clone(), days, history)? })
        } else {
            let invitation = security.invite(&by, &name, rights.clone(), is_host, days)?;
            json!({ "invitation": invitation.to_string() })
        };
        if let Some(warning) = security.path_warning(&rights) {
            reply["warning"] = warning.into();
        }
        Ok(reply)
    };
    Ok(json_with(StatusCode::CREATED, &auth::ask(http.security.as_ref(), invite).await?))
}

/// Revokes a member's access, and names the other members of its user, if there are any.
pub async fn revoke(State(http): State<Http>, Path(name): Path<String>, _: NoQuery) -> Answer {
    let by = http.audit_name();
    let revoke = move |security: &Security| {
        security.revoke(&by, &name)?;
        let remaining = security.members().remaining_after(&name)?;
        Ok(remaining
            .map(|(user, names)| json!({ "revoked": [name], "user": user, "remaining": names })))
    };
    let reply = auth::ask(http.security.as_ref(), revoke).await?;
    Ok(reply.as_ref().map_or_else(|| StatusCode::NO_CONTENT.into_response(), json_of))
}

/// Revokes all members of a user.
pub async fn revoke_user(State(http): State<Http>, Path(user): Path<String>, _: NoQuery) -> Answer {
    let by = http.audit_name();
    let revoke = move |security: &Security| {
        let (done, hosts) = (security.revoke_user(&by, &user)?, security.members().hosts()?);
        Ok(json!({ "user": done.user, "revoked": done.revoked, "hosts": hosts }))
    };
    Ok(json_of(&auth::ask(http.security.as_ref(), revoke).await?))
}
