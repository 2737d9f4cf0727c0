//! Finds the token of a request, and keeps a browser's token in a cookie that scripts cannot read.
//!
//! The cookie for the console's root holds the latest token. Each [`Window`] has one of the same
//! name for its own path.

use super::origin::Origin;
use super::response::{Answer, HttpError, json_of};
use super::url::{NoQuery, Query};
use super::window::{self, Window};
use super::{Http, PublicUrl};
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use dfs_core::{Code, FsError};
use serde_json::json;

const COOKIE: &str = "dfs-token";

/// The token in `Authorization`, or else in the cookie.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers).or_else(|| all(headers).next())
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
}

/// The tokens in the cookies of a request.
fn all(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let all = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let pairs = all.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.filter(|(name, _)| *name == COOKIE).map(|(_, value)| value)
}

/// The cookie's name with this value. A valid token is a valid header value.
fn pair(value: &str) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("{COOKIE}={value}")).ok()
}

/// Strips the window from the path of a request, and drops the cookies of other windows.
pub fn enter_window(mut request: Request) -> Request {
    let Some((path, uri)) = window::split(request.uri()) else { return request };
    let (own, others): (Vec<_>, Vec<_>) =
        all(request.headers()).partition(|token| window::path_of(Some(token)) == path);
    let (own, is_superseded) = (own.first().and_then(|own| pair(own)), !others.is_empty());
    request.headers_mut().remove(header::COOKIE);
    request.headers_mut().extend(own.map(|own| (header::COOKIE, own)));
    request.extensions_mut().insert(Window { path, is_superseded });
    *request.uri_mut() = uri;
    request
}

/// Moves a valid token from a link into the cookie. A browser is sent to the token's window first.
///
/// The link goes along, because a `GET` does not show whether it has passed the proxy. Only the
/// browser then knows the path of the window's cookie.
pub fn redirect(http: &Http, token: &str, request: &Request) -> Response {
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let is_browser = accepted.is_some_and(|accepted| accepted.contains("text/html"));
    let own = window::path_of(Some(token));
    let (target, directory) = match request.extensions().get::<Window>() {
        None if is_browser => (format!("{own}/?token={token}"), ""),
        None => ("./".into(), ""),
        Some(window) if window.path == own => ("./".into(), own.as_str()),
        Some(_) => return Redirect::to(&format!("../../?token={token}")).into_response(),
    };
    let public_url = http.public_url.as_deref();
    // The default path is that of the link: with the prefix through the proxy, and else without.
    let has_prefix = public_url.is_some_and(|url| url.cookie_path() != "/");
    let path = if has_prefix { String::new() } else { format!("; Path=/{directory}") };
    let cookie = format!("{token}; HttpOnly; SameSite=Strict{path}{}", secure(http, public_url));
    with_cookies(Redirect::to(&target).into_response(), [cookie])
}

/// Moves the bearer token, which `auth::admit` has verified, into the cookie. With `window`, it
/// also prepares the window of the request's token, and returns its path.
pub async fn sign_in(State(http): State<Http>, query: Query, headers: HeaderMap) -> Answer {
    let wants_window = query.only(&["window"])?.flag("window")?;
    if http.security.is_none() {
        let text = "cannot sign in: authentication is disabled";
        return Err(FsError::new(Code::NotSupported, text).into());
    }
    let cookie = |token, directory| format!("{token}; {}", attributes(&http, &headers, directory));
    let latest = bearer(&headers).map(|token| cookie(token, ""));
    if !wants_window {
        let missing = || HttpError::invalid("send the token as 'Authorization: Bearer TOKEN'");
        let latest = latest.ok_or_else(missing)?;
        return Ok(with_cookies(StatusCode::NO_CONTENT.into_response(), [latest]));
    }
    let token = token(&headers);
    let path = window::path_of(token);
    let cookies = latest.into_iter().chain(token.map(|token| cookie(token, &path)));
    Ok(with_cookies(json_of(&json!({ "window": format!("{path}/") })), cookies))
}

/// Clears the cookies that hold the request's token. The token stays valid.
pub async fn sign_out(
    State(http): State<Http>,
    window: Option<Extension<Window>>,
    _: NoQuery,
    headers: HeaderMap,
) -> Answer {
    let is_latest = window.as_ref().is_none_or(|window| !window.is_superseded);
    let own = window.map_or_else(|| window::path_of(token(&headers)), |window| window.0.path);
    let directories = is_latest.then_some("").into_iter().chain([own.as_str()]);
    let clear = |directory| format!("; Max-Age=0; {}", attributes(&http, &headers, directory));
    Ok(with_cookies(StatusCode::NO_CONTENT.into_response(), directories.map(clear)))
}

/// The attributes for the page that sent the request, which may have bypassed the proxy.
/// `directory` is relative to the console's root.
fn attributes(http: &Http, headers: &HeaderMap, directory: &str) -> String {
    let public_url = http.public_url.as_deref().filter(|url| url.is_own(headers));
    let path = match (public_url.map_or("/", PublicUrl::cookie_path), directory) {
        (root, "") => root.to_owned(),
        (root, _) => format!("{}/{directory}", root.trim_end_matches('/')),
    };
    format!("HttpOnly; SameSite=Strict; Path={path}{}", secure(http, public_url))
}

fn secure(http: &Http, public_url: Option<&PublicUrl>) -> &'static str {
    match public_url.map_or(http.origin == Origin::Encrypted, PublicUrl::is_https) {
        true => "; Secure",
        false => "",
    }
}

fn with_cookies(mut response: Response, cookies: impl IntoIterator<Item = String>) -> Response {
    for cookie in cookies.into_iter().filter_map(|cookie| pair(&cookie)) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}
