//! The server's web origin, for validating `Host` and `Origin` headers.

use axum::http::{HeaderMap, header};
use std::net::{IpAddr, SocketAddr};

/// The names under which browsers reach the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A loopback name with this port.
    Here(u16),
    /// Any name in its certificate; the browser has verified it.
    Encrypted,
}

impl Origin {
    /// The origin of a server that listens on `address`.
    pub fn of(address: SocketAddr) -> Origin {
        if address.ip().is_loopback() { Origin::Here(address.port()) } else { Origin::Encrypted }
    }

    /// The URL scheme.
    pub fn scheme(self) -> &'static str {
        match self {
            Origin::Here(_) => "http",
            Origin::Encrypted => "https",
        }
    }

    /// Whether `host` is a valid `Host` header for this server.
    pub fn is_at(self, host: &str) -> bool {
        let Origin::Here(port) = self else { return !host.is_empty() };
        // A browser omits the default port.
        let (name, at) = match host.rsplit_once(':') {
            Some((name, at)) if !at.ends_with(']') => (name, at.parse().ok()),
            _ => (host, Some(80)),
        };
        let plain = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        let is_loopback = plain.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        at == Some(port) && (is_loopback || name.eq_ignore_ascii_case("localhost"))
    }

    /// Whether the request has no `Origin` header or the server's own.
    pub fn is_own(self, headers: &HeaderMap, host: &str) -> bool {
        let own = format!("{}://{host}", self.scheme());
        let mut origins = headers.get_all(header::ORIGIN).iter();
        origins.all(|origin| origin.as_bytes().eq_ignore_ascii_case(own.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_must_be_loopback_with_the_port() {
        let is_here = |host, port| Origin::Here(port).is_at(host);
        for host in
            ["localhost:7480", "LocalHost:7480", "127.0.0.1:7480", "127.1.2.3:7480", "[::1]:7480"]
        {
            assert!(is_here(host, 7480), "{host}");
        }
        for host in
            ["localhost", "localhost:1", "a.example:7480", "10.0.0.1:7480", "", ":7480", "[::1]"]
        {
            assert!(!is_here(host, 7480), "{host}");
        }
        assert!(is_here("localhost", 80) && is_here("[::1]", 80) && !is_here("a.example", 80));
        assert!(Origin::Encrypted.is_at("a.example:7480") && !Origin::Encrypted.is_at(""));
    }

    #[test]
    fn origin_must_match_scheme_host_and_port() {
        let asks = |page: &str| HeaderMap::from_iter([(header::ORIGIN, page.parse().unwrap())]);
        let (here, encrypted) = (Origin::of(([127, 0, 0, 1], 80).into()), Origin::Encrypted);
        assert_eq!(Origin::of(([0, 0, 0, 0], 80).into()), encrypted);
        assert!(here.is_own(&asks("http://localhost"), "localhost"));
        assert!(encrypted.is_own(&asks("https://a.example:1"), "a.example:1"));
        for page in ["http://a.example:1", "https://a.example", "https://b.example:1", "null"] {
            assert!(!encrypted.is_own(&asks(page), "a.example:1"), "{page}");
        }
        assert!(encrypted.is_own(&HeaderMap::new(), "a.example:1"));
    }
}
