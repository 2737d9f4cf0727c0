//! The rules of history: which points are retained, when snapshots are due, how times are written,
//! and how old inodes are numbered (`docs/internals/design/history.md`).

pub mod retention;
pub mod view;
pub mod when;

use crate::name::Name;
use crate::{Code, FsError, Result};

/// The unlisted directory through which every directory shows its earlier states.
pub const SNAPSHOTS_DIR: &str = ".snapshots";

/// Checks the name of a new snapshot. Fails with `Invalid`.
pub fn check_snapshot_name(name: &str) -> Result<()> {
    let reason = if name.starts_with('@') {
        "a leading @ is reserved for times"
    } else if name.chars().any(char::is_control) {
        "it contains a control character"
    } else if Name::new(name.as_bytes()).is_err() {
        "it must be a file name of 1 to 255 bytes, without a slash"
    } else {
        return Ok(());
    };
    Err(FsError::new(Code::Invalid, format!("{name:?} cannot name a snapshot: {reason}")))
}

#[test]
fn snapshot_names_are_file_names_that_are_not_times() {
    assert_eq!(check_snapshot_name("before upgrade 2.1"), Ok(()));
    for wrong in ["", ".", "..", "a/b", "@now", "a\nb", &"x".repeat(256)] {
        assert_eq!(check_snapshot_name(wrong).unwrap_err().code, Code::Invalid, "{wrong:?}");
    }
}
