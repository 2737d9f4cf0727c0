//! Temporary directories for the metadata of a backup. It is not encrypted there, so each command
//! removes the directories that killed ones have left.

use crate::storage::disk;
use dfs_core::Result;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use tempfile::TempDir;

const PREFIX: &str = "dfs-verify-";
/// Created once the directory is locked. Without it, a missing lock says nothing about the owner.
const LOCKED: &str = "locked";

/// A directory in `$TMPDIR` that is removed when this is dropped.
pub(super) struct PrivateDirectory {
    temp: TempDir,
    _lock: File,
}

impl PrivateDirectory {
    pub(super) fn new() -> Result<PrivateDirectory> {
        let parent = std::env::temp_dir();
        PrivateDirectory::create_in(&parent).map_err(|error| {
            disk::failed(format_args!("create a directory in {}", parent.display()), &error)
        })
    }

    fn create_in(parent: &Path) -> io::Result<PrivateDirectory> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // A failure must not stop this command.
                let _ = remove_if_abandoned(&entry.path());
            }
        }
        let private = Permissions::from_mode(0o700);
        let temp =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        let lock = File::open(temp.path())?;
        // Some file systems cannot lock a directory.
        if lock.try_lock().is_ok() {
            File::create(temp.path().join(LOCKED))?;
        }
        Ok(PrivateDirectory { temp, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        self.temp.path()
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    let is_own = found.is_dir() && found.uid() == disk::own_user() && found.mode() & 0o077 == 0;
    if is_own && path.join(LOCKED).is_file() {
        let lock = File::open(path)?;
        lock.try_lock()?;
        fs::remove_dir_all(path)?;
    }
    Ok(())
}

#[test]
fn only_abandoned_directories_are_removed() {
    let parent = tempfile::tempdir().unwrap();
    let create = || PrivateDirectory::create_in(parent.path()).unwrap();
    let (in_use, killed, of_earlier_release) = (create(), create(), create());
    fs::remove_file(of_earlier_release.path().join(LOCKED)).unwrap();
    let [killed, of_earlier_release] = [killed, of_earlier_release].map(|directory| {
        let PrivateDirectory { temp, _lock: lock } = directory;
        lock.unlock().unwrap();
        temp.keep()
    });
    create();
    assert!(in_use.path().exists() && of_earlier_release.exists() && !killed.exists());
}
