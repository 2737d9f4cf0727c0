//! Keeps pages of other sites from reaching the server through the browser of somebody who may do so himself,
//! counts requests and logs those that are refused.

use super::Http;
use super::answer::{Answer, Refusal};
use super::auth::admit;
use super::origin::Origin;
use crate::api::log_refusal;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dfs_core::{Code, FsError};

/// What is said with every answer: run no script but that of the page, guess no type, show this in no
/// frame and to no other site, and ask again next time.
const HEADERS: [(header::HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-cache"),
];

/// What a request passes first.
#[derive(Clone)]
pub struct Guard {
    /// Whose counters count it.
    pub http: Http,
    /// What there is behind it.
    pub routes: Router<Http>,
    /// Where the server is.
    pub origin: Origin,
}

/// Lets a request through or refuses it.
pub async fn watch(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    let op = match *request.method() {
        Method::GET => "http.get",
        Method::HEAD => "http.head",
        Method::PUT => "http.put",
        Method::POST => "http.post",
        Method::DELETE => "http.delete",
        _ => "http.other",
    };
    guard.http.metrics.rpc(op);
    let mut response = match check(guard.origin, &request) {
        Ok(()) => admit(&guard.http, &guard.routes, guard.origin, request, next).await,
        Err(refusal) => refusal.into_response(),
    };
    if let Some(error) = response.extensions().get::<FsError>() {
        log_refusal(op, 0, error);
        guard.http.metrics.refused(op);
    }
    let headers = HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}

fn check(origin: Origin, request: &Request) -> Answer<()> {
    let refuse = |status, text| Err(Refusal::new(status, Code::AccessDenied, text));
    let headers = request.headers();
    let mut hosts = headers.get_all(header::HOST).iter();
    // A page of another site can make its own name lead here, but not another one be sent.
    let host = match (hosts.next().map(HeaderValue::to_str), hosts.next()) {
        (Some(Ok(host)), None) if origin.is_at(host) => host,
        _ => {
            let text = match origin {
                Origin::Here(port) => format!("this is localhost:{port}, ask for it by that name"),
                Origin::Encrypted => "the request does not say which host it is for".into(),
            };
            return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, Code::AccessDenied, text));
        }
    };
    let says = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    let reads = [Method::GET, Method::HEAD].contains(request.method());
    // A link that somebody follows is no request of the page it stands on.
    let follows = reads && says("sec-fetch-mode", "navigate");
    if says("sec-fetch-site", "cross-site") && !follows {
        return refuse(StatusCode::FORBIDDEN, "a page of another site asks");
    }
    if !reads && !origin.is_own(headers, host) {
        return refuse(StatusCode::FORBIDDEN, "a page of another origin wants to change something");
    }
    Ok(())
}

/// Whether no other page asks: neither one of another site nor a link there.
pub fn is_asked_here(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    site.is_none_or(|site| site == "same-origin" || site == "none")
}
