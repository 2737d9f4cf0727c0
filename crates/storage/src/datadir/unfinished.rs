//! A directory into which a restore is in progress. A repeated restore continues in it.

use super::{
    BUCKET_INVENTORY, DataDir, FORMAT_FILE, META, NEW, create_directory, create_objects, lock,
    replace, require_empty, startup_error,
};
use crate::disk;
use dfs_core::{Code, FsError, Result};
use std::fs;
use std::path::Path;

/// Names the source of the restore. It is written first, so no server takes the directory for new.
pub(super) const MARKER: &str = "unfinished-restore";

impl DataDir {
    /// Like [`begin`](DataDir::begin), but also accepts what an interrupted restore of the same
    /// `source` has left. It keeps the objects of that restore, and removes its databases.
    pub fn begin_restore(path: &Path, source: &str) -> Result<DataDir> {
        create_directory(path)?;
        let (marker, text) = (path.join(MARKER), format!("{source}\n"));
        if path.join(FORMAT_FILE).is_file() {
            let text = format!(
                "{} is not empty (it is a finished restore or another data directory): specify a \
                 new directory, or add --path to get single files",
                path.display()
            );
            return Err(FsError::new(Code::NotEmpty, text));
        }
        if !is_unfinished(path) {
            require_empty(path, &format!("{MARKER}{NEW}"))?;
            replace(path, MARKER, text.as_bytes())?;
        }
        let data = DataDir { _lock: lock(path)?, path: path.to_path_buf() };
        // Another restore may have begun or ended before the lock was taken.
        let found = fs::read_to_string(&marker).ok().filter(|_| is_unfinished(path));
        if found.as_ref() != Some(&text) {
            let other = found.as_deref().map_or("another backup", str::trim_end);
            let text =
                format!("{} holds a restore of {other}: specify a new directory", path.display());
            return Err(FsError::new(Code::NotEmpty, text));
        }
        let failed = |error| startup_error(path, "remove its incomplete metadata", &error);
        for entry in fs::read_dir(path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(META) || name.starts_with(BUCKET_INVENTORY) {
                fs::remove_file(entry.path()).map_err(failed)?;
            }
        }
        create_objects(path).map(|()| data)
    }

    /// Removes the mark of an unfinished restore, after [`complete`](DataDir::complete).
    pub fn end_restore(&self) -> Result<()> {
        fs::remove_file(self.path.join(MARKER))
            .map_err(|error| startup_error(&self.path, &format!("remove '{MARKER}'"), &error))?;
        disk::sync_directory(&self.path)
    }
}

/// A directory with a format file may have been served, whatever else it holds.
pub(super) fn is_unfinished(path: &Path) -> bool {
    path.join(MARKER).is_file() && matches!(path.join(FORMAT_FILE).try_exists(), Ok(false))
}

#[test]
fn only_an_unfinished_restore_of_the_same_source_is_continued() {
    let dir = tempfile::tempdir().unwrap();
    let (path, code) = (dir.path(), |result: Result<DataDir>| result.unwrap_err().code);
    let data = DataDir::begin_restore(path, "a").unwrap();
    assert_eq!(code(DataDir::begin_restore(path, "a")), Code::Busy);
    let object = data.objects().join("object");
    drop(data);
    assert!(DataDir::open(path).unwrap_err().message.contains("unfinished restore"));
    [&object, &path.join(META)].iter().for_each(|file| fs::write(file, "x").unwrap());
    assert_eq!(code(DataDir::begin_restore(path, "b")), Code::NotEmpty);
    let data = DataDir::begin_restore(path, "a").unwrap();
    assert!(object.exists() && !data.meta_db().exists());
    fs::write(data.meta_db(), "x").unwrap();
    data.complete().unwrap();
    drop(data);
    assert_eq!(code(DataDir::begin_restore(path, "a")), Code::NotEmpty);
    assert!(path.join(META).exists());
}
