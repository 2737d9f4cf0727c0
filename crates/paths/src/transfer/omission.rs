//! What a copy leaves out without failing. Each kind is reported once, with its first path.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::{Mutex, PoisonError};

/// Something that a copy does not preserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omission {
    /// The source has an ACL.
    Acl,
    /// The source has another name.
    HardLink,
    /// The destination belongs to another user, so it keeps its mode or gets the current time.
    OwnerOnly,
}

impl Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Omission::Acl => "its ACL is not copied",
            Omission::HardLink => "its hard links become separate files",
            Omission::OwnerOnly => "its mode or time is not copied: only its owner may set them",
        })?;
        f.write_str(" (further cases are not reported)")
    }
}

/// The kinds that have been reported.
#[derive(Default)]
pub struct Omissions(Mutex<BTreeSet<Omission>>);

impl Omissions {
    /// Records a case, and returns whether it is the first of its kind.
    pub fn is_first(&self, kind: Omission) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(kind)
    }
}

/// Those of this command.
static REPORTED: Omissions = Omissions(Mutex::new(BTreeSet::new()));

impl Omission {
    /// Prints the notice, unless this command has done so.
    pub fn report(self, path: impl Display) {
        if REPORTED.is_first(self) {
            eprintln!("dfs: {path}: {self}");
        }
    }

    fn is_reported(self) -> bool {
        REPORTED.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&self)
    }
}

/// The copied files that have several names, by device and inode number.
#[derive(Default)]
pub(super) struct HardLinks(BTreeSet<(u64, u64)>);

impl HardLinks {
    /// Adds a name of a file that has `links` names. Reports the second one.
    pub(super) fn add(&mut self, file: (u64, u64), links: u64, path: impl Display) {
        if links > 1 && !Omission::HardLink.is_reported() && !self.0.insert(file) {
            Omission::HardLink.report(path);
        }
    }
}
