//! HTTP authentication. A server with authentication enabled accepts the operator's token, a user's
//! token, or a Kerberos ticket (RFC 4559).

use super::response::HttpError;
use super::{Http, caller, cookie, page};
use crate::auth::{self, HttpUser, Security};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_core::{Code, FsError};
use std::sync::Arc;
use tower::ServiceExt;

/// The scheme for Kerberos in `Authorization` and `WWW-Authenticate`.
const NEGOTIATE: &str = "Negotiate";

/// Paths that require an administrator or the operator's token.
const FOR_OPERATORS: [&str; 7] = [
    "/v1/sessions",
    "/v1/leases",
    "/v1/locks",
    "/v1/auth/members",
    "/v1/stores",
    "/v1/health",
    "/metrics",
];
/// Path prefixes with the same restriction.
const ALL_FOR_OPERATORS: [&str; 4] =
    ["/v1/auth/members/", "/v1/auth/users/", "/v1/stores/", "/v1/copies"];

/// Authenticates a request. A user's request is dispatched to `routes` with that user's
/// permissions.
pub async fn admit(http: &Http, routes: &Router<Http>, request: Request, next: Next) -> Response {
    let Some(security) = &http.security else {
        return caller::explain_denial(http, next.run(request).await).await;
    };
    // The console's scripts and styles contain no data, and the sign-in form needs them.
    if request.method() == Method::GET && page::is_asset(request.uri().path()) {
        return next.run(request).await;
    }
    if let Some(ticket) = ticket(request.headers()) {
        return by_ticket(http, routes, security, ticket, request).await;
    }
    let linked = request.uri().query().and_then(|query| query.strip_prefix("token="));
    let linked = linked.filter(|_| request.uri().path() == "/");
    let sent = cookie::token(request.headers());
    let Some(token) = linked.or(sent).map(Arc::<str>::from) else {
        let text = "a token is required: `dfs-server token --admin` prints a link to open";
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
        _ if linked.is_some() => cookie::redirect(http, &token, &request),
        None => caller::explain_denial(http, next.run(request).await).await,
        Some((user, present_only)) => {
            let mut http = Http { token: Some(token), ..http.clone() };
            if present_only {
                http.paths = http.paths.present_only();
            }
            as_user(&http, routes, user, request).await
        }
    }
}

async fn user_of_token(http: &Http, token: Arc<str>) -> dfs_core::Result<(HttpUser, bool)> {
    auth::ask(http.security.as_ref(), move |security| security.verify_token(&token)).await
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
    let (user, proof) =
        match auth::ask(Some(security), |security| security.over_http(&ticket?)).await {
            Ok(shown) => shown,
            Err(error) => {
                security.audit().note("refused", auth::UNAUTHENTICATED, &error.to_string());
                return unauthorized(&request, error);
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
    if let Err(error) = authorize_route(&user, request.method(), path) {
        if let Some(security) = &http.security {
            security.audit().note("refused", &user.name, path);
        }
        return HttpError::from(error).into_response();
    }
    let answered = routes.clone().with_state(http.of(user)).oneshot(request).await;
    answered.unwrap_or_else(|never| match never {})
}

/// Restricts the operator paths to administrators. File permissions govern all other paths.
fn authorize_route(caller: &HttpUser, method: &Method, path: &str) -> dfs_core::Result<()> {
    let why = match is_for_operators(path) {
        true if !caller.admin => {
            "for operators only: `dfs-server token NAME --admin`, or for a ticket \
             `dfs-server invite NAME --certified --as USER --admin`"
        }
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

/// Refuses a request without a valid token.
fn challenge(security: &Security, request: &Request, text: &str) -> Response {
    security.audit().note("refused", caller::OPERATOR, request.uri().path());
    let mut response = unauthorized(request, FsError::new(Code::NotPermitted, text));
    for scheme in ["Bearer", NEGOTIATE] {
        response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
    }
    response
}

/// Status 401. A browser that opens the console gets its page, which shows the sign-in form.
fn unauthorized(request: &Request, error: FsError) -> Response {
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let is_browser = accepted.is_some_and(|accepted| accepted.contains("text/html"));
    if is_browser && request.method() == Method::GET && request.uri().path() == "/" {
        return (StatusCode::UNAUTHORIZED, Extension(error), page::index()).into_response();
    }
    HttpError::new(StatusCode::UNAUTHORIZED, error.code, error.message).into_response()
}

#[test]
fn each_route_is_public_or_restricted_to_operators() {
    use dfs_core::access::Credentials;
    for (path, _) in super::all_routes() {
        let for_all = match path.trim_start_matches("/v1/").split('{').next().unwrap() {
            "files/" | "ids/" | "fetch/" | "store/" | "names" | "names/" | "stat/" | "list/"
            | "directories/" | "move" | "transactions" | "changes" | "changes/" | "locks/"
            | "auth" | "status" | "openapi.json" | "auth/session" | "versions/" | "trash/"
            | "snapshots/" | "restore" | "usage/" | "quotas" | "archive/" | "selections" => true,
            // The handler admits only administrators.
            "quotas/" => true,
            "sessions" | "leases" | "locks" | "auth/members" | "auth/members/" | "stores"
            | "auth/users/" | "stores/" | "copies/" | "health" | "/metrics" => false,
            _ => panic!("classify the new route {path} as public or operator-only"),
        };
        let may = |admin, read_only, method| {
            let mut who = Credentials::root();
            who.reach.read_only = read_only;
            authorize_route(&HttpUser { name: String::new(), who, admin }, &method, path).is_ok()
        };
        assert_eq!(may(false, false, Method::GET), for_all, "a user: {path}");
        assert_eq!(may(true, true, Method::POST), for_all, "a read-only operator: {path}");
        assert!(may(true, true, Method::GET) && may(true, false, Method::POST), "{path}");
    }
}
