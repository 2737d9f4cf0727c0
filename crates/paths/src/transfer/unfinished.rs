//! Local directories that `dfs get` is filling. They admit no other user before they have their
//! owner and their final mode, and their mode shows a repeated copy that those are missing.

use crate::local;
use dfs_core::attr::{S_ISGID, S_ISUID};
use std::fs::{DirBuilder, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

/// Their mode, apart from the set-ID bits. The set-user-ID bit is the mark: on a directory it has no
/// meaning, and no copy keeps it.
const MODE: u32 = 0o1700;

/// Creates an unfinished directory, unless there is one.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    if let Err(error) = DirBuilder::new().mode(MODE).create(dir) {
        return if is_marked(dir) { Ok(()) } else { Err(error) };
    }
    let made = dir.symlink_metadata()?;
    if !has_foreign_group(&made) {
        let mode = MODE | S_ISUID | made.mode() & S_ISGID;
        // Some file systems have no modes.
        let _ = std::fs::set_permissions(dir, Permissions::from_mode(mode));
    }
    Ok(())
}

/// Whether a copy by this user has left the directory unfinished.
pub(super) fn is_marked(dir: &Path) -> bool {
    dir.symlink_metadata().is_ok_and(|it| {
        let has_mark = it.mode() & S_ISUID != 0 || has_foreign_group(&it);
        it.is_dir() && it.uid() == local::user() && it.mode() & 0o1777 == MODE && has_mark
    })
}

/// Whether it has a set-group-ID bit that this user cannot have set, and that chmod(2) would clear.
fn has_foreign_group(dir: &Metadata) -> bool {
    dir.mode() & S_ISGID != 0 && !local::is_root() && !local::is_member(dir.gid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_only_a_directory_that_a_copy_has_made_is_unfinished() {
        let parent = tempfile::tempdir().unwrap();
        let (made, other) = (parent.path().join("made"), parent.path().join("other"));
        create(&made).unwrap();
        assert!(is_marked(&made));
        create(&made).expect("a repeated copy continues");
        std::fs::create_dir(&other).unwrap();
        for mode in [0o700, 0o1700, 0o3700, 0o5750] {
            std::fs::set_permissions(&other, Permissions::from_mode(mode)).unwrap();
            assert_eq!(create(&other).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        }
        if local::is_root() {
            std::os::unix::fs::chown(&made, Some(4001), None).unwrap();
            assert!(!is_marked(&made), "it belongs to another user");
        }
    }
}
