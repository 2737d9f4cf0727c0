//! The preconditions of a transaction.

use crate::nameserver::op::Precondition;
use crate::nameserver::op::recent::{Key, RecentChanges};
use crate::nameserver::resolve::{self, Context, Place};
use crate::storage::metadata::Read;
use dfs_core::attr::{Attr, Kind};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};

/// A precondition on one file or path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The file or path.
    pub place: Place,
    /// Its required state.
    pub expected: Expected,
}

/// The required state of a file or path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It does not exist.
    Absent,
    /// It exists.
    Present,
    /// A file with this version of its content.
    Version(u64),
    /// It exists, with this content version or an older one.
    NotAfter(u64),
    /// It does not exist, and no name on the path has changed since this time.
    AbsentSince(Timestamp),
    /// It exists, and no name on the path has changed since this time.
    PresentSince(Timestamp),
    /// Both `NotAfter` and `PresentSince` hold, and the inode has not changed since this time.
    UnchangedSince(u64, Timestamp),
}

impl Condition {
    /// Fails with `TxnConflict(number)` unless it holds. Also fails as [`Place::find`].
    pub(super) fn check(
        &self,
        cx: &Context<'_>,
        view: &dyn Read,
        recent: &RecentChanges,
        number: u32,
    ) -> Result<()> {
        let conflict = |state: &str| {
            Err(FsError::new(Code::TxnConflict(number), format!("{} {state}", self.place)))
        };
        if let Expected::AbsentSince(since)
        | Expected::PresentSince(since)
        | Expected::UnchangedSince(_, since) = self.expected
            && self.path_changed(cx, view, recent, since)?
        {
            return conflict("was created, removed or renamed");
        }
        let Some(attr) = self.place.find(cx, view)? else {
            return match self.expected {
                Expected::Absent | Expected::AbsentSince(_) => Ok(()),
                _ => conflict("does not exist"),
            };
        };
        let holds = match self.expected {
            Expected::Absent | Expected::AbsentSince(_) => return conflict("exists"),
            Expected::Present | Expected::PresentSince(_) => true,
            Expected::Version(wanted) => Precondition::Version(wanted).holds(&attr),
            Expected::NotAfter(last) => Precondition::VersionAtMost(last).holds(&attr),
            Expected::UnchangedSince(last, since) => {
                let changed = recent.changed(Key::Inode(attr.ino), since);
                Precondition::VersionAtMost(last).holds(&attr)
                    && !changed.unwrap_or(attr.ctime > since)
            }
        };
        match holds {
            true => Ok(()),
            false => conflict(&format!("has changed: it is version {}", attr.content_ver)),
        }
    }

    /// Whether a name on the path has changed. Where `recent` does not know, a name counts as
    /// changed unless its directory or its inode is unchanged: a rename sets the `ctime` of both.
    fn path_changed(
        &self,
        cx: &Context<'_>,
        view: &dyn Read,
        recent: &RecentChanges,
        since: Timestamp,
    ) -> Result<bool> {
        let Place::Path(names) = &self.place else { return Ok(false) };
        let is_newer = |attr: &Attr| attr.ctime > since;
        let mut dir = resolve::attr(view, cx.who.reach.root)?;
        for name in names {
            let found = resolve::lookup(cx, view, dir.ino, name)?;
            let changed = recent.changed(Key::Name(dir.ino, name), since);
            if changed.unwrap_or_else(|| is_newer(&dir) && found.as_ref().is_none_or(is_newer)) {
                return Ok(true);
            }
            match found {
                Some(found) if found.kind == Kind::Directory => dir = found,
                _ => break,
            }
        }
        Ok(false)
    }
}
