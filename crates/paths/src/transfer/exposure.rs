//! Keeps the contents of a private directory private if its existing copy is more open.
//!
//! That copy may hold the files of others, so it keeps its mode. The files and directories that are
//! copied into it lose the permissions of others, and if necessary of the group, instead.

use crate::copy_source::SHARED;
use crate::path::TreePath;
use dfs_core::access::Credentials;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// User and group.
pub(super) type Owner = (u32, u32);

/// The directories of one argument, by the path of their copy.
#[derive(Default)]
pub(super) struct Exposure(HashMap<PathBuf, Access>);

/// The bits of [`SHARED`] of the classes that can enter a directory from the top of the argument.
#[derive(Clone, Copy)]
struct Access {
    source: u32,
    copy: u32,
}

impl Access {
    fn withheld(self) -> u32 {
        // Members of the group count as others if the file has another group. So do the users that
        // its ACL excludes, once the mask is empty.
        match self.copy & !self.source {
            exposed @ (0 | 0o007) => exposed,
            _ => SHARED,
        }
    }
}

impl Exposure {
    /// The permissions that the copy at `to` must not have.
    pub(super) fn withheld(&self, to: &Path) -> u32 {
        self.above(to).withheld()
    }

    /// Adds a directory, after its parent. `copy` is the mode of its copy, if that exists already.
    /// Warns if this copy is the first to be more open than its source.
    pub(super) fn enter(&mut self, to: &Path, shown: impl Display, source: u32, copy: Option<u32>) {
        let above = self.above(to);
        let copy = copy.unwrap_or(source & !above.withheld());
        let access =
            Access { source: above.source & classes(source), copy: above.copy & classes(copy) };
        let users = match access.withheld() {
            same if same & !above.withheld() == 0 => None,
            0o007 => Some("others"),
            _ => Some("the group and others"),
        };
        if let Some(users) = users {
            eprintln!(
                "dfs: {shown}: more open than its source, so copies in it get no permissions for \
                 {users}"
            );
        }
        self.0.insert(to.to_owned(), access);
    }

    fn above(&self, to: &Path) -> Access {
        let known = to.parent().and_then(|parent| self.0.get(parent));
        known.copied().unwrap_or(Access { source: SHARED, copy: SHARED })
    }
}

/// The modes by which to compare a source directory and its existing copy, given the user and group
/// of each. Root's copies keep those, so a copy with others admits users that its source may not.
pub(super) fn comparable(
    (source, source_owner): (u32, Option<Owner>),
    (copy, (uid, gid)): (u32, Owner),
) -> (u32, Option<u32>) {
    let admits_others = |(source_uid, source_gid): Owner| {
        uid != source_uid && uid != 0 || gid != source_gid && copy & 0o010 != 0
    };
    // With root squashing, root's copies cannot keep their owner.
    let is_squashed = uid == Credentials::nobody().uid;
    match source & 0o001 == 0 && !is_squashed && source_owner.is_some_and(admits_others) {
        true => (source & !SHARED, Some(copy | 0o010)),
        false => (source, Some(copy)),
    }
}

/// A server path as a key of [`Exposure`].
pub(super) fn key(path: &TreePath) -> PathBuf {
    OsString::from_vec(path.absolute()).into()
}

/// All permissions of the classes that may enter a directory of this mode.
fn classes(mode: u32) -> u32 {
    (mode & 0o011) * 0o7
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The permissions withheld from a file below directories with these modes of source and copy.
    fn withheld(directories: &[(u32, Option<u32>)]) -> u32 {
        let (mut exposure, mut path) = (Exposure::default(), PathBuf::from("top"));
        for (source, copy) in directories {
            exposure.enter(&path, "", *source, *copy);
            path.push("below");
        }
        exposure.withheld(&path)
    }

    #[test]
    fn file_is_closed_to_those_that_can_reach_its_copy_but_not_its_source() {
        assert_eq!(withheld(&[(0o700, Some(0o755))]), 0o077);
        assert_eq!(withheld(&[(0o750, Some(0o755)), (0o755, Some(0o755))]), 0o007);
        assert_eq!(withheld(&[(0o755, Some(0o777)), (0o700, Some(0o710))]), 0o077);
    }

    #[test]
    fn file_keeps_its_mode_below_a_copy_that_is_closed() {
        assert_eq!(withheld(&[(0o700, None)]), 0);
        assert_eq!(withheld(&[(0o700, Some(0o755)), (0o755, None)]), 0);
        assert_eq!(withheld(&[(0o755, Some(0o700)), (0o700, Some(0o755))]), 0);
    }
}
