//! Member administration and HTTP authentication. A server with authentication enabled accepts the
//! operator's token, a user's token, or a Kerberos ticket (RFC 4559).

use super::Http;
use super::answer::{Answer, Refusal, json_of, json_with};
use super::document::document;
use super::origin::Origin;
use super::url::Query;
use crate::auth::{self, HttpUser, Member, Security};
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_core::{Code, FsError};
use dfs_proto::json;
use dfs_proto::v1::Rights;
use serde_json::{Value, json};
use std::sync::Arc;
use tower::ServiceExt;

/// The cookie that holds a browser's token.
const COOKIE: &str = "dfs-token";

/// The scheme for Kerberos in `Authorization` and `WWW-Authenticate`.
const NEGOTIATE: &str = "Negotiate";

/// Paths that require an administrator or the operator's token.
const FOR_OPERATORS: [&str; 6] =
    ["/v1/sessions", "/v1/leases", "/v1/locks", "/v1/auth/members", "/v1/stores", "/metrics"];
/// Path prefixes with the same restriction.
const ALL_FOR_OPERATORS: [&str; 3] = ["/v1/auth/members/", "/v1/stores/", "/v1/copies"];

/// Longest invitation request in bytes.
const DOCUMENT_MAX: usize = 64 * 1024;

/// Authenticates a request. A user's request is dispatched to `routes` with that user's
/// permissions.
pub async fn admit(
    http: &Http,
    routes: &Router<Http>,
    origin: Origin,
    request: Request,
    next: Next,
) -> Response {
    let Some(security) = &http.security else { return next.run(request).await };
    if let Some(ticket) = ticket(request.headers()) {
        return by_ticket(http, routes, security, ticket, request).await;
    }
    let linked = request.uri().query().and_then(|query| query.strip_prefix("token="));
    let linked = linked.filter(|_| request.uri().path() == "/");
    let Some(token) = linked.or_else(|| token(request.headers())).map(Arc::<str>::from) else {
        let text = "a token is required: `dfs-server token` prints the link to open";
        return challenge(security, &request, text);
    };
    let user = match security.is_token(&token) {
        true => None,
        false => match user_of_token(http, token.clone()).await {
            Ok(user) => Some(user),
            Err(error) => return challenge(security, &request, &error.message),
        },
    };
    match user {
        _ if linked.is_some() => set_cookie(origin, &token),
        None => next.run(request).await,
        Some(user) => {
            as_user(&Http { token: Some(token), ..http.clone() }, routes, user, request).await
        }
    }
}

async fn user_of_token(http: &Http, token: Arc<str>) -> dfs_core::Result<HttpUser> {
    auth::ask(http.security.as_ref(), move |its| its.user_of_token(&token)).await
}

/// Fails if the user's token of a long request is no longer valid.
pub async fn recheck(http: &Http) -> dfs_core::Result<()> {
    let Some(token) = http.token.clone() else { return Ok(()) };
    user_of_token(http, token).await.map(drop)
}

async fn by_ticket(
    http: &Http,
    routes: &Router<Http>,
    security: &Arc<Security>,
    ticket: dfs_core::Result<Vec<u8>>,
    request: Request,
) -> Response {
    let (user, proof) = match auth::ask(Some(security), |its| its.over_http(&ticket?)).await {
        Ok(shown) => shown,
        Err(error) => {
            security.audit().note("refused", auth::UNAUTHENTICATED, &error.to_string());
            return Refusal::new(StatusCode::UNAUTHORIZED, error.code, error.message)
                .into_response();
        }
    };
    let mut response = as_user(http, routes, user, request).await;
    let proof = BASE64_STANDARD.encode(proof);
    // Base64 is a valid header value.
    if let Ok(proof) = HeaderValue::from_str(&format!("{NEGOTIATE} {proof}")) {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, proof);
    }
    response
}

async fn as_user(http: &Http, routes: &Router<Http>, user: HttpUser, request: Request) -> Response {
    let path = request.uri().path();
    if let Err(error) = may_ask(&user, request.method(), path) {
        if let Some(security) = &http.security {
            security.audit().note("refused", &user.name, path);
        }
        return Refusal::from(error).into_response();
    }
    let answered = routes.clone().with_state(http.of(user)).oneshot(request).await;
    answered.unwrap_or_else(|never| match never {})
}

/// Restricts the operator paths to administrators. File permissions govern all other paths.
fn may_ask(caller: &HttpUser, method: &Method, path: &str) -> dfs_core::Result<()> {
    let why = match is_for_operators(path) {
        true if !caller.admin => "for operators only: `dfs-server invite NAME --certified --admin`",
        true if caller.who.reach.read_only && !method.is_safe() => "this operator is read-only",
        _ => return Ok(()),
    };
    Err(FsError::new(Code::NotPermitted, why))
}

fn is_for_operators(path: &str) -> bool {
    FOR_OPERATORS.contains(&path.trim_end_matches('/'))
        || ALL_FOR_OPERATORS.iter().any(|all| path.starts_with(all))
}

/// The Kerberos token of a request, if any.
fn ticket(headers: &HeaderMap) -> Option<dfs_core::Result<Vec<u8>>> {
    let shown = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = shown.split_once(' ')?;
    let wrong = |_| FsError::new(Code::NotPermitted, "the ticket is not valid base64");
    let is_it = scheme.eq_ignore_ascii_case(NEGOTIATE);
    is_it.then(|| BASE64_STANDARD.decode(token.trim()).map_err(wrong))
}

/// The token in `Authorization`, or else in the cookie.
fn token(headers: &HeaderMap) -> Option<&str> {
    let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let bearer = shown.and_then(|shown| shown.split_once(' '));
    let bearer = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"));
    bearer.map(|(_, token)| token.trim()).or_else(|| cookie(headers))
}

/// Moves a valid token from a link into a cookie that scripts cannot read.
fn set_cookie(origin: Origin, token: &str) -> Response {
    let mut response = Redirect::to("/").into_response();
    let secure = if origin == Origin::Encrypted { "; Secure" } else { "" };
    let cookie = format!("{COOKIE}={token}; HttpOnly; SameSite=Strict; Path=/{secure}");
    // A valid token is a valid header value.
    if let Ok(cookie) = HeaderValue::from_str(&cookie) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

/// Refuses a request without a valid token.
fn challenge(security: &Security, request: &Request, text: &str) -> Response {
    security.audit().note("refused", OPERATOR, request.uri().path());
    let refusal = Refusal::new(StatusCode::UNAUTHORIZED, Code::NotPermitted, text);
    let mut response = refusal.into_response();
    for scheme in ["Bearer", NEGOTIATE] {
        response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
    }
    response
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    let all = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs =
        all.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, value)| value)
}

/// The audit log name for a holder of the operator's token.
const OPERATOR: &str = "HTTP";

fn operator(http: &Http) -> Arc<str> {
    http.name.clone().unwrap_or_else(|| OPERATOR.into())
}

fn member(member: &Member) -> Value {
    let mut value = json::rights(&member.rights);
    value["name"] = member.name.as_str().into();
    value["invited"] = member.is_invited().into();
    value["token"] = member.is_token().into();
    value["until"] = member.until().into();
    value
}

/// Returns the caller's identity and whether authentication is enabled.
pub async fn who(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    let name = http.security.is_some().then(|| http.name.as_deref().unwrap_or("operator"));
    Ok(json_of(
        &json!({ "secured": http.security.is_some(), "name": name, "uid": http.user.who.uid }),
    ))
}

/// Lists members and pending invitations.
pub async fn members(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    let members = auth::ask(http.security.as_ref(), |its| its.members().all()).await?;
    Ok(json_of(&members.iter().map(member).collect()))
}

/// Creates an invitation and returns its code.
pub async fn invite(State(http): State<Http>, query: Query, body: Body) -> Answer {
    query.only(&[])?;
    let asked: Value = document(body, DOCUMENT_MAX).await?;
    let asked = asked.as_object().ok_or_else(|| Refusal::invalid("the body must be an object"))?;
    let mut all = json::rights(&Rights::default());
    (all["name"], all["days"]) = ("".into(), 0.into());
    for (key, value) in asked {
        match all.get_mut(key) {
            // It would mean "no restriction".
            Some(_) if value.as_str().is_some_and(|text| text.trim().is_empty()) => {
                return Err(Refusal::invalid(format!("'{key}' is empty: give a value or omit it")));
            }
            Some(known) => *known = value.clone(),
            None => {
                return Err(Refusal::invalid(format!(
                    "unknown field '{key}'; the fields are {all}"
                )));
            }
        }
    }
    let rights = json::rights_from(&all).map_err(Refusal::invalid)?;
    let name =
        all["name"].as_str().ok_or_else(|| Refusal::invalid("name must be text"))?.to_owned();
    let days = all["days"].as_u64().and_then(|days| u32::try_from(days).ok());
    let days = days.ok_or_else(|| Refusal::invalid("days must be a number"))?;
    let by = operator(&http);
    let invite = move |its: &Security| {
        let invitation = its.invite(&by, &name, rights.clone(), days)?;
        let mut reply = json!({ "invitation": invitation.to_string() });
        if let Some(warning) = its.path_warning(&rights) {
            reply["warning"] = warning.into();
        }
        Ok(reply)
    };
    Ok(json_with(StatusCode::CREATED, &auth::ask(http.security.as_ref(), invite).await?))
}

/// Revokes a member's access.
pub async fn revoke(State(http): State<Http>, Path(name): Path<String>, query: Query) -> Answer {
    query.only(&[])?;
    let by = operator(&http);
    auth::ask(http.security.as_ref(), move |its| its.revoke(&by, &name)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

#[test]
fn each_route_is_public_or_restricted_to_operators() {
    use dfs_core::access::Credentials;
    for (path, _) in super::routes() {
        let for_all = match path.trim_start_matches("/v1/").split('{').next().unwrap() {
            "files/" | "ids/" | "fetch/" | "store/" | "names" | "names/" | "stat/" | "list/"
            | "directories/" | "move" | "transactions" | "changes" | "changes/" | "locks/"
            | "auth" | "status" | "openapi.json" => true,
            "sessions" | "leases" | "locks" | "auth/members" | "auth/members/" | "stores"
            | "stores/" | "copies/" | "/metrics" => false,
            _ => panic!("classify the new route {path} as public or operator-only"),
        };
        let may = |admin, read_only, method| {
            let mut who = Credentials::root();
            who.reach.read_only = read_only;
            may_ask(&HttpUser { name: String::new(), who, admin }, &method, path).is_ok()
        };
        assert_eq!(may(false, false, Method::GET), for_all, "a user: {path}");
        assert_eq!(may(true, true, Method::POST), for_all, "a read-only operator: {path}");
        assert!(may(true, true, Method::GET) && may(true, false, Method::POST), "{path}");
    }
}
