//! What somebody may do at a file store, which does not know whom it serves (PROTOCOL 6.2).
//!
//! The name server says it, and signs the text of it. A store takes its word without asking.

use crate::extent::ObjectName;
use crate::limits::CAPABILITY_TERM;
use crate::{Code, FsError, Ino, Result};
use std::fmt;
use std::str::FromStr;

/// What is done with a thing that a store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Right {
    /// Its bytes are read.
    Read,
    /// It is made.
    Create,
}

/// See the module. As text: `GIVEN read|create HOLDER NAMES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capability {
    /// When it was given, in seconds since 1970, on the clock of the name server.
    pub given: u64,
    /// What for.
    pub right: Right,
    /// The name in the certificate of who may use it.
    pub holder: String,
    /// The name of one thing; ending with a dot, all objects whose names begin so; empty, all objects.
    pub names: String,
}

/// What who reads `file` needs for an object: one for all objects of the file, or for one that it shares with another.
pub fn to_read(file: Ino, object: ObjectName) -> String {
    match object.ino == file {
        true => format!("{file}."),
        false => format!("{}.{}.{}", object.ino, object.born, object.n),
    }
}

/// What who uploads an object needs: one for all of that upload.
pub fn to_create(object: ObjectName) -> String {
    format!("{}.{}.", object.ino, object.born)
}

impl Capability {
    /// Refuses what it was not given for: `now` is on the clock of the name server, and what is older than `ended`
    /// does not count for this holder any more. Fails with `NotPermitted`.
    pub fn allow(
        &self,
        (holder, right, name): (&str, Right, &str),
        now: u64,
        ended: Option<u64>,
    ) -> Result<()> {
        let why = if self.holder != holder {
            "is that of somebody else"
        } else if self.right != right || !self.covers(name) {
            "is for something else"
        } else if now > self.given + CAPABILITY_TERM.as_secs() {
            "has ended"
        } else if ended.is_some_and(|ended| self.given <= ended) {
            "was taken back"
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
        let mut word = || words.next().ok_or_else(|| FsError::new(Code::Invalid, "no capability"));
        let given = word()?.parse().map_err(|_| FsError::new(Code::Invalid, "no capability"))?;
        let right = match word()? {
            "read" => Right::Read,
            "create" => Right::Create,
            _ => return Err(FsError::new(Code::Invalid, "a capability for something unknown")),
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
            (("alice", Right::Create, "12.7.3"), 1000, None, "somebody else"),
            (("alice@ONE", Right::Read, "12.7.3"), 1000, None, "something else"),
            (asked, 1001 + TERM, None, "has ended"),
            (asked, 1001, Some(1000), "taken back"),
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
