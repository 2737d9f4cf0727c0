//! `dfs-server salvage`: makes corrupt metadata usable again by giving up what cannot be read.
//!
//! Nothing is deleted: the files as they were are kept in a directory `corrupt.N` next to them.

use super::files::{directory_of, with_suffix};
use super::sqlite::salvage::{check, copy_intact};
use super::{Batch, Durability, MetaStore, Row, SqliteStore, logged};
use crate::disk;
use dfs_core::{Code, FsError, Result, Seq};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Salvages the database at `path` and its log, and returns a report. `numbers` are committed if
/// anything is given up. The caller holds the lock of the data directory.
pub fn salvage(path: &Path, numbers: &[(&'static str, u64)]) -> Result<String> {
    if !fs::metadata(path).is_ok_and(|file| file.len() > 0) {
        let text = format!("{} is missing or empty: restore a backup", path.display());
        return Err(FsError::new(Code::NotFound, text));
    }
    let is_corrupt = !check(path)?.is_empty();
    if !is_corrupt && logged::loss(&SqliteStore::open(path)?, path)?.is_none() {
        return Ok(format!("{} and its log are intact; nothing was changed\n", path.display()));
    }
    let kept = keep_copy(path)?;
    let new = with_suffix(path, ".salvaged");
    remove(&[new.clone(), with_suffix(&new, "-wal")])?;
    let mut report = String::new();
    for row in copy_intact(path, &new)? {
        report += &format!("dropped {row}\n");
    }
    {
        let store = SqliteStore::open(&new)?;
        if let Some(loss) = logged::salvage(&store, path)? {
            report += &format!("the latest commits may be lost: {loss}\n");
        }
        let mut has_inodes = false;
        store.each_row(&mut |row| has_inodes |= matches!(row, Ok(Row::Inode(_))))?;
        if !has_inodes && !report.is_empty() {
            let text = format!(
                "no inode in {} can be read, so it was not changed: restore a backup, or rebuild \
                 the metadata from the file stores",
                path.display()
            );
            return Err(FsError::new(Code::Io, text));
        }
        // An epoch that maintained no reference counts makes the next start recompute them.
        let epoch = store.raise_epoch()?;
        let numbers = numbers.iter().map(|(name, number)| ((*name).into(), *number)).collect();
        store.commit(epoch, Seq(0), &Batch { numbers, ..Batch::default() }, Durability::Strict)?;
    }
    // All connections are closed, so both databases are single files.
    remove(&[with_suffix(path, "-wal")])?;
    fs::rename(&new, path).map_err(|e| disk::failed("install the salvaged database", &e))?;
    disk::sync_directory(directory_of(path))?;
    remove(&logged::paths(path))?;
    Ok(format!(
        "{report}the previous files are in {}\nstart the server and run `dfs fsck`; nothing is \
         deleted until you run `dfs gc --accept-history`\n",
        kept.display()
    ))
}

/// Copies the database and its log into a new directory.
fn keep_copy(path: &Path) -> Result<PathBuf> {
    let mut names = (1..u32::MAX).map(|n| directory_of(path).join(format!("corrupt.{n}")));
    let kept = names.find(|name| !name.exists()).expect("no directory has so many entries");
    let [log_a, log_b] = logged::paths(path);
    let copy = || {
        fs::DirBuilder::new().mode(0o700).create(&kept)?;
        let files = [path.to_path_buf(), with_suffix(path, "-wal"), log_a, log_b];
        for file in files.iter().filter(|file| file.exists()) {
            let to = kept.join(file.file_name().unwrap_or_default());
            fs::copy(file, &to)?;
            fs::File::open(&to)?.sync_all()?;
        }
        Ok(())
    };
    copy()
        .map_err(|e| disk::failed(format_args!("copy the metadata to {}", kept.display()), &e))?;
    disk::sync_directory(&kept)?;
    disk::sync_directory(directory_of(path))?;
    Ok(kept)
}

fn remove(paths: &[PathBuf]) -> Result<()> {
    paths.iter().filter(|path| path.exists()).try_for_each(|path| {
        fs::remove_file(path)
            .map_err(|e| disk::failed(format_args!("remove {}", path.display()), &e))
    })
}
