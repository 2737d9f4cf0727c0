//! The directory that `rebuild` fills. It becomes a data directory only when it is complete, and
//! the next run removes what a failed or killed run has left.

use crate::cluster::other_stores;
use crate::storage::datadir::{self, DataDir, FORMAT_FILE, META, OBJECTS};
use crate::storage::disk::{failed, sync_directory};
use dfs_core::data_dir::LOCK;
use dfs_core::{Code, FsError, Result};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The evidence that the metadata files in a directory are those of an unfinished run.
const MARKER: &str = "rebuild.incomplete";
/// The copy of the security directory until it is complete.
const SECURITY_COPY: &str = "security.new";

/// A locked directory with an unfinished result.
pub struct Target(DataDir);

impl Target {
    /// Fails with `NotEmpty` if the directory holds anything but leftovers of a run, or `Busy`.
    pub fn begin(path: &Path) -> Result<Target> {
        if let Ok(lock) = File::open(path.join(LOCK))
            && !path.join(FORMAT_FILE).exists()
        {
            let busy = format!("{} is in use by another process", path.display());
            lock.try_lock().map_err(|_| FsError::new(Code::Busy, busy))?;
            remove_leftovers(path).map_err(|e| failed(format!("clean {}", path.display()), &e))?;
        }
        let data = DataDir::begin(path)?;
        datadir::replace(path, MARKER, b"")?;
        Ok(Target(data))
    }

    pub fn meta_db(&self) -> PathBuf {
        self.0.meta_db()
    }

    /// Leaves the directory empty.
    pub fn abandon(self) {
        // The next run removes what remains.
        let _ = remove_leftovers(self.0.path());
    }

    /// Makes it a data directory. With `security` it requires authentication from its first start.
    pub fn complete(self, security: Option<&Path>) -> Result<()> {
        let path = self.0.path();
        if let Some(from) = security {
            let copy = path.join(SECURITY_COPY);
            let copied = copy_tree(from, &copy).and_then(|()| fs::rename(&copy, self.0.security()));
            copied.map_err(|e| failed(format!("copy {}", from.display()), &e))?;
        }
        self.0.complete()?;
        other_stores::record_unknown(path)?;
        if security.is_some() {
            self.0.set_secured()?;
        }
        fs::remove_file(path.join(MARKER)).map_err(|e| failed(format!("remove {MARKER}"), &e))?;
        sync_directory(path)
    }
}

/// Removes the files of an unfinished run, and nothing unless all entries are such files.
fn remove_leftovers(path: &Path) -> io::Result<()> {
    let is_marked = path.join(MARKER).exists();
    let mut leftovers = Vec::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_ours = match name.trim_end_matches(datadir::NEW) {
            dfs_core::data_dir::LOST_FOUND => continue,
            OBJECTS => fs::read_dir(path.join(OBJECTS))?.next().is_none(),
            LOCK | MARKER => true,
            _ if name == SECURITY_COPY || name == "format.new" => is_marked,
            name => is_marked && (name.starts_with(META) || name == "maxver"),
        };
        if !is_ours {
            return Ok(());
        }
        leftovers.push(name);
    }
    // The marker and the lock go last, so that an interrupted removal can be continued.
    leftovers.sort_by_key(|name| (name == LOCK, name == MARKER));
    leftovers.iter().try_for_each(|name| match name.as_str() {
        OBJECTS => fs::remove_dir(path.join(name)),
        SECURITY_COPY => fs::remove_dir_all(path.join(name)),
        _ => fs::remove_file(path.join(name)),
    })
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_tree(&from, &to)?;
        } else {
            fs::copy(&from, &to)?;
            File::open(&to)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn killed_run_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let target = Target::begin(dir.path()).unwrap();
        fs::write(target.meta_db(), "half").unwrap();
        assert_eq!(Target::begin(dir.path()).err().unwrap().code, Code::Busy);
        drop(target);
        assert!(DataDir::open(dir.path()).is_err(), "no server starts on an unfinished result");
        let target = Target::begin(dir.path()).unwrap();
        assert!(!target.meta_db().exists());
        target.abandon();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn files_that_no_run_wrote_are_never_removed() {
        for names in [
            &[LOCK, META][..],
            &[LOCK, MARKER, META, FORMAT_FILE],
            &[LOCK, MARKER, META, "notes"],
            &[LOCK, MARKER, META, "objects/1.2.3"],
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join(OBJECTS)).unwrap();
            names.iter().for_each(|name| fs::write(dir.path().join(name), "data").unwrap());
            assert_eq!(Target::begin(dir.path()).err().unwrap().code, Code::NotEmpty);
            assert!(names.iter().all(|name| dir.path().join(name).exists()), "{names:?}");
        }
    }
}
