//! The URL under which a reverse proxy serves the HTTP listener: `--http-public-url`.

use axum::http::{HeaderMap, header};
use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

/// An `http` or `https` URL with an optional path prefix, which the proxy strips. It is displayed
/// without a trailing slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicUrl {
    is_https: bool,
    /// In lower case; an IPv6 address has its brackets.
    host: String,
    port: u16,
    /// Empty, or a path without a trailing slash.
    prefix: String,
}

impl PublicUrl {
    pub(super) fn is_https(&self) -> bool {
        self.is_https
    }

    /// The `Path` of a cookie that other applications on the same host do not receive.
    pub(super) fn cookie_path(&self) -> &str {
        if self.prefix.is_empty() { "/" } else { &self.prefix }
    }

    /// Whether a `Host` header names this URL. nginx's `$host` omits even a non-default port.
    pub(super) fn is_at(&self, host: &str) -> bool {
        host.eq_ignore_ascii_case(&self.host)
            || host.eq_ignore_ascii_case(&format!("{}:{}", self.host, self.port))
    }

    /// Whether the request has no `Origin` header or that of this URL.
    pub(super) fn is_own(&self, headers: &HeaderMap) -> bool {
        let (own, mut origins) = (self.origin(), headers.get_all(header::ORIGIN).iter());
        origins.all(|origin| origin.as_bytes().eq_ignore_ascii_case(own.as_bytes()))
    }

    /// The origin as a browser sends it, without the default port.
    fn origin(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        match self.port == default_port(self.is_https) {
            true => format!("{scheme}://{}", self.host),
            false => format!("{scheme}://{}:{}", self.host, self.port),
        }
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.prefix)
    }
}

impl FromStr for PublicUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<PublicUrl, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let is_https = scheme.eq_ignore_ascii_case("https");
        if !is_https && !scheme.eq_ignore_ascii_case("http") {
            return Err("it must begin with http:// or https://");
        }
        if rest.contains(['?', '#', '@']) {
            return Err("it must not have a user name, a query or a fragment");
        }
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().unwrap_or(0)),
            _ => (authority, default_port(is_https)),
        };
        if port == 0 {
            return Err("the port must be a number from 1 to 65535");
        }
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = match bracketed.map(Ipv6Addr::from_str) {
            Some(Ok(address)) => format!("[{address}]"),
            None if is_plain(host) => host.to_ascii_lowercase(),
            _ => return Err("the host must be an ASCII name or an IP address"),
        };
        let prefix = path.trim_end_matches('/');
        if !prefix.split('/').skip(1).all(is_plain) {
            return Err("the path must consist of names with only letters, digits and '-._~'");
        }
        Ok(PublicUrl { is_https, host, port, prefix: prefix.into() })
    }
}

fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

/// Whether browsers send this host name or path component unchanged.
fn is_plain(name: &str) -> bool {
    let is_unreserved = |c: char| c.is_ascii_alphanumeric() || "-._~".contains(c);
    !matches!(name, "" | "." | "..") && name.chars().all(is_unreserved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_url_is_normalized() {
        for (text, shown) in [
            ("HTTPS://A.example:443/", "https://a.example"),
            ("http://a.example:443/x/Y/", "http://a.example:443/x/Y"),
            ("http://[0::1]", "http://[::1]"),
            ("https://[::1]:8443/dfs", "https://[::1]:8443/dfs"),
        ] {
            assert_eq!(text.parse::<PublicUrl>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn invalid_public_url_is_rejected_with_the_cause() {
        for (text, cause) in [
            ("ftp://a.example", "begin with"),
            ("https://", "host"),
            ("https://a b", "host"),
            ("https://[x]", "host"),
            ("https://a.example:65536", "port"),
            ("https://user@a.example", "user name"),
            ("https://a.example/?x", "query"),
            ("https://a.example/a;b", "path"),
            ("https://a.example/a/../b", "path"),
        ] {
            assert!(text.parse::<PublicUrl>().unwrap_err().contains(cause), "{text}");
        }
    }
}
