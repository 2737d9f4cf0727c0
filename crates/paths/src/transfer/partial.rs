//! Writes a downloaded file under a temporary name, and renames it once it is complete.

use super::attributes::Attributes;
use super::reading;
use crate::client::{DELTA_MIN, Piece};
use crate::copy_access;
use dfs_core::sync::SyncedAttrs;
use dfs_core::time::Timestamp;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{File, FileTimes, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// The start of the names of temporary files.
const PREFIX: &str = ".dfs-get-";

/// Sets the mode and modification time of a copy.
pub fn set_attrs(file: &File, kept: SyncedAttrs) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(kept.mode))?;
    set_mtime(file, kept.mtime)
}

pub(super) fn set_mtime(file: &File, mtime: Timestamp) -> io::Result<()> {
    file.set_times(FileTimes::new().set_modified(system_time(mtime)?))
}

fn system_time(t: Timestamp) -> io::Result<SystemTime> {
    let seconds = Duration::from_secs(t.seconds.unsigned_abs());
    let whole = match t.seconds < 0 {
        true => SystemTime::UNIX_EPOCH.checked_sub(seconds),
        false => SystemTime::UNIX_EPOCH.checked_add(seconds),
    };
    let time = whole.and_then(|whole| whole.checked_add(Duration::from_nanos(t.nanos.into())));
    time.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the timestamp is out of range"))
}

/// A download under a temporary name in its target directory. It is removed if dropped unfinished.
/// From `DELTA_MIN` bytes on, a lock distinguishes it from the file of a process that was killed.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    temporary: PathBuf,
    size: u64,
    is_locked: bool,
}

impl PartialFile {
    fn create_for(target: &Path) -> io::Result<PartialFile> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}{}-{number}", prefix(target), std::process::id());
        let temporary = target.with_file_name(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        Ok(PartialFile { file, temporary, size: 0, is_locked: false })
    }

    fn append(&mut self, data: &[u8]) -> io::Result<()> {
        let end = self.size.saturating_add(data.len() as u64);
        // Small files go without, because a lock costs a round trip on a network file system.
        if end >= DELTA_MIN && !std::mem::replace(&mut self.is_locked, true) {
            // On a file system without locks, `AbandonedFiles` cannot get one either.
            let _ = self.file.try_lock();
        }
        self.file.write_all_at(data, self.size)?;
        self.size = end;
        Ok(())
    }

    /// Leaves the data for the next download of `target`, if there is enough of it.
    pub(crate) fn keep_for(self, target: &Path) {
        if self.size >= DELTA_MIN {
            // Otherwise the next download starts over.
            let _ = std::fs::rename(&self.temporary, leftover(target));
        }
    }

    fn end(self, target: &Path, kept: SyncedAttrs, others: &Attributes) -> io::Result<()> {
        self.file.set_len(self.size)?;
        copy_access::set_first_group(&self.temporary, target)?;
        let given = others.apply_local(&self.file);
        set_mtime(&self.file, kept.mtime)?;
        let mode = (&others.source, others.mode(kept.mode));
        copy_access::set_first_mode(&self.temporary, mode, target)?;
        super::origin::record(&self.temporary, mode.0, mode.1);
        // After a power loss, the name must not lead to data that is missing.
        self.file.sync_all()?;
        std::fs::rename(&self.temporary, target)?;
        given
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After `end` the temporary name no longer exists.
        let _ = std::fs::remove_file(&self.temporary);
    }
}

/// The start of the names of all temporary files of `target`.
fn prefix(target: &Path) -> String {
    let name = crc32c::crc32c(target.file_name().unwrap_or_default().as_encoded_bytes());
    format!("{PREFIX}{name:08x}.")
}

/// The file with the data of an interrupted download of `target`.
pub(crate) fn leftover(target: &Path) -> PathBuf {
    target.with_file_name(prefix(target) + "part")
}

/// The temporary files in target directories, each of which is listed once.
#[derive(Default)]
pub(crate) struct AbandonedFiles(HashMap<PathBuf, Vec<OsString>>);

impl AbandonedFiles {
    /// Makes the longest download of `target` that a killed process has left the [`leftover`], and
    /// removes the other large ones. Errors are ignored, because they only cost a longer download.
    pub fn adopt(&mut self, target: &Path) {
        let names = self.0.entry(target.with_file_name(".")).or_insert_with_key(|dir| {
            let names = dir.read_dir().into_iter().flatten().flatten().map(|it| it.file_name());
            names.filter(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes())).collect()
        });
        let (prefix, leftover) = (prefix(target), leftover(target));
        let is_temporary = |name: &&OsString| {
            let suffix = name.as_encoded_bytes().strip_prefix(prefix.as_bytes());
            suffix.is_some_and(|suffix| suffix.iter().all(|byte| b"-0123456789".contains(byte)))
        };
        let length = |path: &Path| path.symlink_metadata().map_or(0, |status| status.len());
        for path in names.iter().filter(is_temporary).map(|name| target.with_file_name(name)) {
            let Ok(file) = reading::open(&path) else { continue };
            if length(&path) >= DELTA_MIN && file.try_lock_shared().is_ok() {
                let _ = match length(&path) > length(&leftover) {
                    true => std::fs::rename(&path, &leftover),
                    false => std::fs::remove_file(&path),
                };
            }
        }
    }
}

/// Writes a file from its pieces, replacing `target`. If they end before [`Piece::End`], nothing
/// changes and the unfinished file is returned. After an error of `Attributes::apply_local`, the
/// file exists without those attributes.
pub fn write(
    target: &Path,
    kept: SyncedAttrs,
    others: &Attributes,
    mut next: impl FnMut() -> Option<Piece>,
) -> io::Result<Option<PartialFile>> {
    let mut partial = PartialFile::create_for(target)?;
    while let Some(piece) = next() {
        match piece {
            Piece::Data(data) => partial.append(&data)?,
            Piece::Hole(len) => partial.size = partial.size.saturating_add(len),
            Piece::End => return partial.end(target, kept, others).map(|()| None),
        }
    }
    Ok(Some(partial))
}

/// Writes pieces into a device, a pipe or a file descriptor. A redirection with `>>` keeps its data.
pub(crate) fn write_stream(
    target: &Path,
    mut next: impl FnMut() -> Option<Piece>,
) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).append(target.is_file()).open(target)?;
    while let Some(piece) = next() {
        match piece {
            Piece::Data(data) => file.write_all(&data)?,
            Piece::Hole(len) => drop(io::copy(&mut io::repeat(0).take(len), &mut file)?),
            Piece::End => break,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    const KEPT: SyncedAttrs =
        SyncedAttrs { mode: 0o640, mtime: Timestamp { seconds: -2, nanos: 5 }, xattrs: 0 };

    #[test]
    fn download_keeps_holes_mode_and_time() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a");
        std::fs::write(&target, "old").unwrap();
        let pieces =
            [Piece::Data("ab".into()), Piece::Hole(3), Piece::Data("c".into()), Piece::Hole(2)];
        let mut pieces = pieces.into_iter().chain([Piece::End]);
        write(&target, KEPT, &Attributes::default(), || pieces.next()).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"ab\0\0\0c\0\0");
        let meta = std::fs::metadata(&target).unwrap();
        assert_eq!((meta.mode() & 0o7777, meta.mtime(), meta.mtime_nsec()), (0o640, -2, 5));
    }

    #[test]
    fn download_without_its_attributes_is_kept_and_reported() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a");
        let others = Attributes::of_users(vec![(b"user.".into(), b"no name".into())]);
        let mut pieces = [Piece::Data("ab".into()), Piece::End].into_iter();
        let error = write(&target, KEPT, &others, || pieces.next()).unwrap_err();
        assert!(error.to_string().starts_with("copied without its extended attributes: "));
        assert_eq!(std::fs::read(&target).unwrap(), b"ab");
        assert_eq!(std::fs::metadata(&target).unwrap().mode() & 0o7777, 0o640);
    }

    #[test]
    fn regression_download_whose_acl_is_unknown_stays_private() {
        let dir = tempfile::tempdir().unwrap();
        let (target, mut end) = (dir.path().join("a"), Some(Piece::End));
        let others = Attributes::unknown(Some((crate::local::user(), crate::local::group())));
        write(&target, KEPT, &others, || end.take()).unwrap();
        assert_eq!(target.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn only_the_longest_abandoned_download_is_adopted() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a");
        let data = |extra: usize| vec![1; DELTA_MIN as usize + extra];
        let mut running = PartialFile::create_for(&target).unwrap();
        running.append(&data(9)).unwrap();
        for (suffix, extra) in [("1-0", 1), ("2-0", 3), ("3-0", 2), ("mine", 4)] {
            std::fs::write(target.with_file_name(prefix(&target) + suffix), data(extra)).unwrap();
        }
        AbandonedFiles::default().adopt(&target);
        assert!(std::fs::read(leftover(&target)).unwrap() == data(3));
        assert!(running.temporary.exists());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn interrupted_download_leaves_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a");
        std::fs::write(&target, "old").unwrap();
        let mut pieces = [Piece::Data("new".into())].into_iter();
        write(&target, KEPT, &Attributes::default(), || pieces.next()).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"old");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
