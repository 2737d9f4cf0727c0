//! Finds the token of a request, and keeps a browser's token in a cookie that scripts cannot read.

use super::origin::Origin;
use super::response::{Answer, HttpError};
use super::url::NoQuery;
use super::{Http, PublicUrl};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use dfs_core::{Code, FsError};

const COOKIE: &str = "dfs-token";

/// The token in `Authorization`, or else in the cookie.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers).or_else(|| in_cookie(headers))
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
}

fn in_cookie(headers: &HeaderMap) -> Option<&str> {
    let all = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs =
        all.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, value)| value)
}

/// Moves a valid token from a link into the cookie.
pub fn redirect(http: &Http, token: &str) -> Response {
    let public_url = http.public_url.as_deref();
    // The default path is that of the link: the prefix through the proxy, and `/` without it.
    let has_prefix = public_url.is_some_and(|url| url.cookie_path() != "/");
    let path = if has_prefix { "" } else { "; Path=/" };
    let cookie = format!("{token}; HttpOnly; SameSite=Strict{path}{}", secure(http, public_url));
    with_cookie(Redirect::to("./").into_response(), &cookie)
}

/// Moves the bearer token, which `auth::admit` has verified, into the cookie.
pub async fn sign_in(State(http): State<Http>, _: NoQuery, headers: HeaderMap) -> Answer {
    if http.security.is_none() {
        let text = "cannot sign in: authentication is disabled";
        return Err(FsError::new(Code::NotSupported, text).into());
    }
    let missing = || HttpError::invalid("send the token as 'Authorization: Bearer TOKEN'");
    let token = bearer(&headers).ok_or_else(missing)?;
    let cookie = format!("{token}; {}", attributes(&http, &headers));
    Ok(with_cookie(StatusCode::NO_CONTENT.into_response(), &cookie))
}

/// Clears the cookie. The token stays valid.
pub async fn sign_out(State(http): State<Http>, _: NoQuery, headers: HeaderMap) -> Answer {
    let cookie = format!("; Max-Age=0; {}", attributes(&http, &headers));
    Ok(with_cookie(StatusCode::NO_CONTENT.into_response(), &cookie))
}

/// The attributes for the page that sent the request, which may have bypassed the proxy.
fn attributes(http: &Http, headers: &HeaderMap) -> String {
    let public_url = http.public_url.as_deref().filter(|url| url.is_own(headers));
    let path = public_url.map_or("/", PublicUrl::cookie_path);
    format!("HttpOnly; SameSite=Strict; Path={path}{}", secure(http, public_url))
}

fn secure(http: &Http, public_url: Option<&PublicUrl>) -> &'static str {
    match public_url.map_or(http.origin == Origin::Encrypted, PublicUrl::is_https) {
        true => "; Secure",
        false => "",
    }
}

fn with_cookie(mut response: Response, cookie: &str) -> Response {
    // A valid token is a valid header value.
    if let Ok(cookie) = HeaderValue::from_str(&format!("{COOKIE}={cookie}")) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}
