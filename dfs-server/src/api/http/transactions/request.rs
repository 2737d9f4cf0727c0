//! The document of a transaction.
//!
//! Parsing takes a bounded multiple of the document's size: lists end at their limit, and no value
//! is buffered before its type is known, as serde does for a tagged enum.

use crate::api::http::response::{Answer, HttpError};
use crate::api::http::url;
use crate::nameserver::op::{Change, Condition, Content, Expected};
use crate::paths::{ANY_DIR_MODE, ANY_FILE_MODE, Budget, Part, Place};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dfs_core::attr::SetAttr;
use dfs_core::limits::TXN_PARTS;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::marker::PhantomData;

/// A document as it was sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Document {
    #[serde(default, deserialize_with = "bounded")]
    conditions: Vec<ConditionDocument>,
    #[serde(default, deserialize_with = "bounded")]
    reads: Vec<String>,
    #[serde(default, deserialize_with = "bounded")]
    changes: Vec<Action>,
}

/// A valid document within the limits of a transaction.
#[derive(Default)]
pub struct Request {
    /// Its conditions.
    pub conditions: Vec<Part>,
    /// The files to read.
    pub reads: Vec<Place>,
    /// Its changes, each followed by its data.
    pub changes: Vec<Part>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionDocument {
    path: String,
    exists: Option<bool>,
    etag: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Store,
    Mkdir,
    Symlink,
    Link,
    Chmod,
    Move,
    Remove,
}

/// The fields of all verbs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Action {
    #[serde(rename = "do")]
    verb: Verb,
    path: Option<String>,
    text: Option<String>,
    base64: Option<String>,
    mode: Option<String>,
    target: Option<String>,
    from: Option<String>,
    to: Option<String>,
    noreplace: Option<bool>,
}

/// Parses a list of at most [`TXN_PARTS`] elements.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(list: D) -> Result<Vec<T>, D::Error> {
    struct BoundedList<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedList<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut elements = Vec::new();
            while let Some(element) = list.next_element()? {
                if elements.len() == TXN_PARTS {
                    let text =
                        format!("a transaction has at most {TXN_PARTS} conditions and changes");
                    return Err(A::Error::custom(text));
                }
                elements.push(element);
            }
            Ok(elements)
        }
    }

    list.deserialize_seq(BoundedList(PhantomData))
}

impl Document {
    /// Validates it. A read counts as a condition.
    pub fn into_request(self) -> Answer<Request> {
        let (mut request, mut budget) = (Request::default(), Budget::default());
        for demand in self.conditions {
            let condition = Part::Condition(demand.condition()?);
            budget.charge(&condition)?;
            request.conditions.push(condition);
        }
        for action in self.changes {
            let (change, data) = action.into_change()?;
            let change = Part::Change(change);
            budget.charge(&change)?;
            request.changes.push(change);
            request.changes.extend(data.map(Part::Data));
        }
        for path in self.reads {
            let place = url::place(&path)?;
            budget.charge_places(&[&place], 0)?;
            request.reads.push(place);
        }
        Ok(request)
    }
}

impl ConditionDocument {
    fn condition(&self) -> Answer<Condition> {
        let expected = match (self.exists, &self.etag) {
            (Some(true), None) => Expected::Present,
            (Some(false), None) => Expected::Absent,
            (None, Some(etag)) => Expected::Version(version(etag)?),
            _ => return Err(HttpError::invalid("a condition needs either exists or etag")),
        };
        Ok(Condition { place: url::place(&self.path)?, expected })
    }
}

/// The version that an `etag` names.
fn version(etag: &str) -> Answer<u64> {
    let version =
        etag.trim_matches('"').split_once('-').and_then(|(_, version)| version.parse().ok());
    version.ok_or_else(|| HttpError::invalid("etag must be an ETag returned by the server"))
}

fn mode_of(text: &str) -> Answer<u32> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.ok_or_else(|| {
        HttpError::invalid(format!("mode must be octal like 0644, not '{text:.20}'"))
    })
}

/// Takes a field that the verb needs.
fn required(field: &mut Option<String>, name: &str) -> Answer<String> {
    field.take().ok_or_else(|| HttpError::invalid(format!("a change lacks the field '{name}'")))
}

fn place(field: &mut Option<String>, name: &str) -> Answer<Place> {
    url::place(&required(field, name)?)
}

impl Action {
    /// The change, and the data of a store.
    fn into_change(mut self) -> Answer<(Change, Option<Bytes>)> {
        let mut data = None;
        let change = match self.verb {
            Verb::Store => {
                let place = place(&mut self.path, "path")?;
                let size = data.insert(self.take_data(&place)?).len() as u64;
                let set = SetAttr { mode: self.take_mode()?, ..SetAttr::default() };
                let content = Content { size, set, ..Content::default() };
                Change::Store { place, mode: ANY_FILE_MODE, content }
            }
            Verb::Mkdir => Change::MakeDir {
                place: place(&mut self.path, "path")?,
                mode: self.take_mode()?.unwrap_or(ANY_DIR_MODE),
            },
            Verb::Symlink => Change::MakeLink {
                place: place(&mut self.path, "path")?,
                target: url::decode(&required(&mut self.target, "target")?)?,
            },
            Verb::Link => Change::Link {
                file: place(&mut self.to, "to")?,
                place: place(&mut self.path, "path")?,
            },
            Verb::Chmod => {
                let mode = Some(mode_of(&required(&mut self.mode, "mode")?)?);
                let set = SetAttr { mode, ..SetAttr::default() };
                Change::Set { place: place(&mut self.path, "path")?, set }
            }
            Verb::Move => Change::Move {
                from: place(&mut self.from, "from")?,
                to: place(&mut self.to, "to")?,
                noreplace: self.noreplace.take().unwrap_or_default(),
            },
            Verb::Remove => Change::Remove { place: place(&mut self.path, "path")? },
        };
        match self.unused_field() {
            Some(name) => {
                Err(HttpError::invalid(format!("unknown field '{name}' for this change")))
            }
            None => Ok((change, data)),
        }
    }

    fn take_mode(&mut self) -> Answer<Option<u32>> {
        self.mode.take().as_deref().map(mode_of).transpose()
    }

    fn take_data(&mut self, place: &Place) -> Answer<Bytes> {
        let invalid = |_| HttpError::invalid(format!("the base64 of {place} is invalid"));
        match (self.text.take(), self.base64.take()) {
            (Some(text), None) => Ok(text.into()),
            (None, Some(text)) => Ok(BASE64_STANDARD.decode(text).map_err(invalid)?.into()),
            _ => Err(HttpError::invalid("a store needs either text or base64")),
        }
    }

    /// A field that the verb did not take.
    fn unused_field(&self) -> Option<&'static str> {
        let Action { verb: _, path, text, base64, mode, target, from, to, noreplace } = self;
        let texts = [
            ("path", path),
            ("text", text),
            ("base64", base64),
            ("mode", mode),
            ("target", target),
            ("from", from),
            ("to", to),
        ];
        let unused = texts.into_iter().find_map(|(name, field)| field.is_some().then_some(name));
        unused.or(noreplace.map(|_| "noreplace"))
    }
}
