//! Percent-encoding of paths, which may contain any byte, and query parameters.

use super::response::{Answer, HttpError};
use crate::paths::Place;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use dfs_core::{Ino, hex};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Percent-decodes `text`. A `%` that is not followed by two hex digits is an error.
pub fn decode(text: &str) -> Answer<Vec<u8>> {
    let is_escape = |rest: &str| rest.as_bytes().get(..2).and_then(hex::decode).is_some();
    if !text.split('%').skip(1).all(is_escape) {
        return Err(HttpError::invalid("write a literal '%' as %25"));
    }
    Ok(percent_decode_str(text).collect())
}

/// Percent-encodes a path.
pub fn encode(path: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    percent_encode(path, ESCAPED).to_string()
}

/// Parses a path such as `/a%20b/c`.
pub fn place(path: &str) -> Answer<Place> {
    // Lazily: a path in a document can have millions of components.
    let mut invalid = None;
    let names = path.split('/').map_while(|name| decode(name).map_err(|e| invalid = Some(e)).ok());
    let place = Place::of_names(names);
    invalid.map_or_else(|| Ok(place?), Err)
}

/// The target of a request: the part of the URL after a prefix such as `/v1/files/`.
pub struct At(pub Place);

impl<S: Sync> FromRequestParts<S> for At {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Answer<At> {
        let rest = parts.uri.path().strip_prefix("/v1/").and_then(|path| path.split_once('/'));
        Ok(At(match rest {
            Some(("ids" | "fetch" | "store", id)) => {
                let id = id.parse().map_err(|_| HttpError::invalid("id must be a number"))?;
                Place::File(Ino(id))
            }
            _ => place(rest.map_or("", |(_, path)| path))?,
        }))
    }
}

/// The query parameters.
pub struct Query(Vec<(Vec<u8>, Vec<u8>)>);

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Answer<Query> {
        let text = parts.uri.query().unwrap_or_default().replace('+', " ");
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, "true"));
            Ok((decode(key)?, decode(value)?))
        });
        Ok(Query(pairs.collect::<Answer<_>>()?))
    }
}

/// Rejects a request that has query parameters.
pub struct NoQuery;

impl<S: Sync> FromRequestParts<S> for NoQuery {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Answer<NoQuery> {
        Query::from_request_parts(parts, state).await?.only(&[]).map(|_| NoQuery)
    }
}

impl Query {
    /// Rejects parameters that are not in `known`.
    pub fn only(self, known: &[&str]) -> Answer<Query> {
        match self.0.iter().find(|(key, _)| !known.iter().any(|known| known.as_bytes() == key)) {
            None => Ok(self),
            Some((key, _)) => {
                let key = String::from_utf8_lossy(key);
                let known = if known.is_empty() { "none".into() } else { known.join(", ") };
                Err(HttpError::invalid(format!("unknown parameter '{key}'; accepted: {known}")))
            }
        }
    }

    /// A text parameter; empty if absent.
    pub fn text(&self, key: &str) -> Answer<&str> {
        let found = self.0.iter().find(|(found, _)| found == key.as_bytes());
        let text = str::from_utf8(found.map_or(b"", |(_, value)| value));
        text.map_err(|_| HttpError::invalid(format!("{key} is not valid UTF-8")))
    }

    /// All values of a parameter that may be repeated.
    pub fn all(&self, key: &str) -> impl Iterator<Item = &[u8]> {
        let found = self.0.iter().filter(move |(found, _)| found == key.as_bytes());
        found.map(|(_, value)| &value[..])
    }

    /// A boolean parameter; false if absent.
    pub fn flag(&self, key: &str) -> Answer<bool> {
        match self.text(key)? {
            "true" => Ok(true),
            "false" | "" => Ok(false),
            other => Err(HttpError::invalid(format!("{key} must be true or false, not '{other}'"))),
        }
    }

    /// A numeric parameter; 0 if absent.
    pub fn number(&self, key: &str) -> Answer<usize> {
        match self.text(key)? {
            "" => Ok(0),
            text => text
                .parse()
                .map_err(|_| HttpError::invalid(format!("{key} must be a number, not '{text}'"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_round_trips_through_a_url() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&all)).unwrap(), all);
        assert_eq!(encode("a b/ü".as_bytes()), "a%20b/%C3%BC");
        for broken in ["%", "%4", "a%zz", "%+1"] {
            assert!(decode(broken).is_err(), "{broken}");
        }
    }
}
