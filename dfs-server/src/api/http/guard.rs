//! Middleware that blocks cross-site requests and DNS rebinding, counts requests and logs errors.

use super::Http;
use super::auth::admit;
use super::origin::Origin;
use super::response::{Answer, HttpError};
use crate::api::log_refusal;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dfs_core::{Code, FsError};

/// Security headers for every response: only same-origin scripts, no type sniffing, no framing, no
/// cross-origin reads, and revalidation before reuse.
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

/// The state of the outermost middleware.
#[derive(Clone)]
pub struct Guard {
    /// The shared state, including the metrics.
    pub http: Http,
    /// The routes behind the middleware.
    pub routes: Router<Http>,
}

/// Checks, authenticates and dispatches a request.
pub async fn watch(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    let request = super::cookie::enter_window(request);
    let op = match *request.method() {
        Method::GET => "http.get",
        Method::HEAD => "http.head",
        Method::PUT => "http.put",
        Method::POST => "http.post",
        Method::DELETE => "http.delete",
        _ => "http.other",
    };
    guard.http.metrics.rpc(op);
    let began = std::time::Instant::now();
    let mut response = match check(&guard.http, &request) {
        Ok(()) => admit(&guard.http, &guard.routes, request, next).await,
        Err(refusal) => refusal.into_response(),
    };
    guard.http.metrics.observe(op, began.elapsed());
    if let Some(error) = response.extensions().get::<FsError>() {
        log_refusal(op, 0, error);
        guard.http.metrics.refused(op);
    }
    let headers = HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}

fn check(http: &Http, request: &Request) -> Answer<()> {
    let (origin, public_url) = (http.origin, http.public_url.as_deref());
    let is_public = |host| public_url.is_some_and(|url| url.is_at(host));
    let refuse = |status, text| Err(HttpError::new(status, Code::AccessDenied, text));
    let headers = request.headers();
    let mut hosts = headers.get_all(header::HOST).iter();
    // DNS rebinding can point a foreign name here, but it cannot forge the `Host` header.
    let host = match (hosts.next().map(HeaderValue::to_str), hosts.next()) {
        (Some(Ok(host)), None) if origin.is_at(host) || is_public(host) => host,
        _ => {
            let text = match origin {
                Origin::Here(port) => format!(
                    "wrong Host header: use localhost:{port}, or set --http-public-url to the URL \
                     of the reverse proxy"
                ),
                Origin::Encrypted => "the request has no valid Host header".into(),
            };
            return Err(HttpError::new(StatusCode::MISDIRECTED_REQUEST, Code::AccessDenied, text));
        }
    };
    let says = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    let reads = [Method::GET, Method::HEAD].contains(request.method());
    // Following a link from another site is allowed.
    let follows = reads && says("sec-fetch-mode", "navigate");
    if says("sec-fetch-site", "cross-site") && !follows {
        return refuse(StatusCode::FORBIDDEN, "cross-site requests are not allowed");
    }
    // Behind a proxy, only the public URL determines the scheme and the port.
    let is_own = origin.is_at(host) && origin.is_own(headers, host)
        || public_url.is_some_and(|url| url.is_own(headers));
    if !reads && !is_own {
        let text = "cross-origin changes are not allowed; behind a reverse proxy, set \
                    --http-public-url to its URL";
        return refuse(StatusCode::FORBIDDEN, text);
    }
    Ok(())
}

/// Whether the request is same-origin or user-initiated. A link on another site is neither.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    site.is_none_or(|site| site == "same-origin" || site == "none")
}
