//! Capabilities, which authorize access to a file store (PROTOCOL 6.2).
//!
//! The name server issues and signs them. A store, which knows nothing about users, accepts them
//! without contacting the name server.

use crate::extent::ObjectName;
use crate::limits::CAPABILITY_TERM;
use crate::{Code, FsError, Ino, Result};
use std::fmt;
use std::str::FromStr;

/// An operation on a stored item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Right {
    /// Read its data.
    Read,
    /// Create it.
    Create,
}

/// One holder's right to a set of stored items. As text: `GIVEN read|create HOLDER NAMES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capability {
    /// The time of issue, in seconds since 1970 on the name server's clock.
    pub given: u64,
    /// The permitted operation.
    pub right: Right,
    /// The name in the holder's certificate.
    pub holder: String,
    /// One item's name. With a trailing dot, a prefix of object names, in which `*` stands for any
    /// inode. If empty, all objects.
    pub names: String,
}

/// The `names` that a reader of `file` needs for an object: all objects of the file, or just this
/// one if it is shared from another file.
pub fn to_read(file: Ino, object: ObjectName) -> String {
    match object.ino == file {
        true => format!("{file}."),
        false => format!("{}.{}.{}", object.ino, object.born, object.n),
    }
}

/// The `names` that an upload needs: all objects of that upload.
pub fn to_create(object: ObjectName) -> String {
    format!("{}.{}.", object.ino, object.born)
}

/// The `names` of a spare upload, whose file is not known yet.
pub fn to_create_any(born: u64) -> String {
    format!("*.{born}.")
}

impl Capability {
    /// Checks that the capability covers a request. `now` is on the name server's clock.
    /// Capabilities issued at or before `ended` are revoked. Fails with `NotPermitted`.
    pub fn allow(
        &self,
        (holder, right, name): (&str, Right, &str),
        now: u64,
        ended: Option<u64>,
    ) -> Result<()> {
        let why = if self.holder != holder {
            "belongs to another holder"
        } else if self.right != right || !self.covers(name) {
            "does not cover the request"
        } else if now > self.given + CAPABILITY_TERM.as_secs() {
            "has expired"
        } else if ended.is_some_and(|ended| self.given <= ended) {
            "was revoked"
        } else {
            return Ok(());
        };
        Err(FsError::new(
            Code::NotPermitted,
            format!("the capability of {holder} for {name} {why}"),
        ))
    }

    fn covers(&self, name: &str) -> bool {
        match name.starts_with('/') {
            true => self.names == name,
            false if self.names.is_empty() => true,
            false if self.names.starts_with("*.") => {
                name.split_once('.').is_some_and(|(_, rest)| rest.starts_with(&self.names[2..]))
            }
            false if self.names.ends_with('.') => name.starts_with(&self.names),
            false => self.names == name,
        }
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let right = match self.right {
            Right::Read => "read",
            Right::Create => "create",
        };
        write!(f, "{} {right} {} {}", self.given, self.holder, self.names)
    }
}

impl FromStr for Capability {
    type Err = FsError;

    /// Fails with `Invalid`.
    fn from_str(text: &str) -> Result<Capability> {
        let mut words = text.splitn(4, ' ');
        let mut word = || words.next().ok_or_else(|| FsError::new(Code::Invalid, "bad capability"));
        let given = word()?.parse().map_err(|_| FsError::new(Code::Invalid, "bad capability"))?;
        let right = match word()? {
            "read" => Right::Read,
            "create" => Right::Create,
            _ => return Err(FsError::new(Code::Invalid, "unknown right in a capability")),
        };
        Ok(Capability { given, right, holder: word()?.into(), names: word()?.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: ObjectName = ObjectName { ino: Ino(12), born: 7, n: 3 };
    const TERM: u64 = CAPABILITY_TERM.as_secs();

    fn capability(right: Right, names: &str) -> Capability {
        Capability { given: 1000, right, holder: "alice@ONE".into(), names: names.into() }
    }

    #[test]
    fn capability_is_for_its_names_only() {
        for (names, covered, others) in [
            ("", &["12.7.3", "1.1.1"][..], &["/12", "/a b"][..]),
            (&to_read(Ino(12), OBJECT), &["12.7.3", "12.8.0"], &["123.7.3", "1.2.7", "/12."]),
            (&to_read(Ino(5), OBJECT), &["12.7.3"], &["12.7.4", "12.7.33", "5.7.3"]),
            (&to_create(OBJECT), &["12.7.3", "12.7.0"], &["12.70.3", "12.6.3"]),
            (&to_create_any(7), &["12.7.3", "5.7.0"], &["12.70.3", "7.6.3", "1.2.7", "/a.7.3"]),
            ("/a b.", &["/a b."], &["/a b.c", "/a b", "12.7.3"]),
        ] {
            let given = capability(Right::Read, names);
            for (name, is_covered) in covered
                .iter()
                .map(|name| (name, true))
                .chain(others.iter().map(|name| (name, false)))
            {
                let allowed = given.allow(("alice@ONE", Right::Read, name), 1000, None);
                assert_eq!(allowed.is_ok(), is_covered, "{names:?} for {name}: {allowed:?}");
            }
        }
    }

    #[test]
    fn capability_is_for_its_holder_until_it_ends() {
        let given = capability(Right::Create, "12.7.");
        let asked = ("alice@ONE", Right::Create, "12.7.3");
        for (asked, now, ended, why) in [
            (asked, 1000 + TERM, None, ""),
            // Clocks are read at different moments.
            (asked, 998, Some(999), ""),
            (("alice", Right::Create, "12.7.3"), 1000, None, "another holder"),
            (("alice@ONE", Right::Read, "12.7.3"), 1000, None, "does not cover"),
            (asked, 1001 + TERM, None, "has expired"),
            (asked, 1001, Some(1000), "revoked"),
        ] {
            match given.allow(asked, now, ended) {
                Ok(()) => assert_eq!(why, ""),
                Err(error) => {
                    assert_eq!(error.code, Code::NotPermitted);
                    assert!(!why.is_empty() && error.message.contains(why), "{error}");
                }
            }
        }
    }

    #[test]
    fn capability_reads_back() {
        for names in ["", "12.7.", "/a b\nc "] {
            let given = capability(Right::Read, names);
            assert_eq!(given.to_string().parse::<Capability>().unwrap(), given);
        }
        for bad in ["", "1", "1 read", "1 read a", "x read a b", "1 write a b"] {
            assert_eq!(bad.parse::<Capability>().unwrap_err().code, Code::Invalid, "{bad}");
        }
    }
}
