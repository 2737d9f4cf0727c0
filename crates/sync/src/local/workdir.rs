//! The work directory `.dfs-sync`, and the probe of the file system that holds it.
//!
//! Its `mark` identifies the synced directory. Its `generation` rises whenever the journal has
//! changed, so a directory that was restored from a backup has a lower one than the journal.

use super::fs::{Root, exchange, now, set_mtime};
use dfs_core::sync::Direction;
use dfs_core::time::Timestamp;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::text::shown;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::sync::atomic::{AtomicU64, Ordering};

/// The file that identifies the directory, and its key in the journal.
pub const MARK: &str = "mark";
/// The file with the generation, and its key in the journal.
pub const GENERATION: &str = "generation";
/// The file with the remote directory of the last run.
const REMOTE: &str = "remote";
/// The file with the direction of the last run, and its key in the journal.
pub const DIRECTION: &str = "direction";
/// The prefix of the data of interrupted downloads, which stays until the sync is idle.
pub const RESUMABLE: &str = "resume-";
/// The subdirectory with deleted and replaced files.
pub const KEPT: &str = "kept";
/// The prefix of temporary files, which the next start removes.
pub const TEMPORARY: &str = "part-";
/// The coarsest timestamps that reveal every write after the quiet period.
const GRANULARITY_MAX_NS: i64 = 100_000_000;

/// The numbers in the names of temporary files.
pub struct UniqueNumbers(AtomicU64);

impl UniqueNumbers {
    /// Starts from the clock, so that leftovers of an earlier run have lower numbers.
    pub fn new() -> UniqueNumbers {
        UniqueNumbers(AtomicU64::new(now().as_nanos() as u64))
    }

    pub fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Creates the parts that are missing.
pub fn create(root: &Root) -> io::Result<()> {
    let kept = root.work_path(KEPT);
    DirBuilder::new().recursive(true).mode(0o700).create(&kept)?;
    // A copy of the synced directory can have any modes. On a disk without modes, the synced files
    // are no better protected.
    let _ = kept.parent().map(dfs_private::restrict);
    if std::fs::read(root.work_path(".gitignore")).is_ok_and(|text| text == b"*\n") {
        return Ok(());
    }
    std::fs::write(root.work_path(".gitignore"), "*\n")
}

/// The mark, if there is one.
pub fn mark(root: &Root) -> Option<Vec<u8>> {
    std::fs::read(root.work_path(MARK)).ok().filter(|mark| !mark.is_empty())
}

/// Writes a new random mark durably.
pub fn write_mark(root: &Root) -> io::Result<Vec<u8>> {
    let mark = std::fs::read("/proc/sys/kernel/random/uuid")?.trim_ascii().to_vec();
    overwrite(root, MARK, &mark)?;
    Ok(mark)
}

/// The generation, if it can be read.
pub fn generation(root: &Root) -> Option<u64> {
    let text = std::fs::read_to_string(root.work_path(GENERATION)).ok()?;
    text.split_whitespace().next()?.parse().ok()
}

/// Writes the generation durably.
pub fn write_generation(root: &Root, generation: u64) -> io::Result<()> {
    // Backup tools skip a file with the same size and the same second, so the size varies.
    let width = 20 + (generation % 1000) as usize;
    overwrite(root, GENERATION, format!("{generation:<width$}\n").as_bytes())
}

/// The remote directory of the last run. Unlike the journal, this record moves with the directory.
pub fn remote(root: &Root) -> Option<TreePath> {
    let path = std::fs::read(root.work_path(REMOTE)).ok().filter(|path| path.starts_with(b"/"))?;
    Some(TreePath::new(b"", &path))
}

/// Records the remote directory durably.
pub fn write_remote(root: &Root, path: &TreePath) -> io::Result<()> {
    match remote(root) {
        Some(recorded) if recorded.absolute() == path.absolute() => Ok(()),
        _ => overwrite(root, REMOTE, &path.absolute()),
    }
}

/// The direction of the last run. An unreadable record must not turn into both directions.
pub fn direction(root: &Root) -> Result<Direction> {
    let text = match std::fs::read_to_string(root.work_path(DIRECTION)) {
        Err(error) if super::fs::is_absent(&error) => return Ok(Direction::Both),
        text => text.unwrap_or_default(),
    };
    Direction::named(text.trim()).ok_or_else(|| {
        Failure::new(shown(&root.path), "the direction of the last run is unreadable")
            .hint("give it with --direction")
    })
}

/// Records the direction durably.
pub fn write_direction(root: &Root, new: Direction) -> io::Result<()> {
    match direction(root) {
        Ok(recorded) if recorded == new => Ok(()),
        _ => overwrite(root, DIRECTION, new.name().as_bytes()),
    }
}

/// Removes the data of interrupted downloads. No download may be in flight.
pub fn remove_resumable(root: &Root) {
    let entries = root.work_path("").read_dir().into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(RESUMABLE))
    {
        // The next idle period tries again.
        let _ = std::fs::remove_file(entry.path());
    }
}

/// Writes in place, which needs no free space once the file exists.
fn overwrite(root: &Root, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file =
        OpenOptions::new().write(true).create(true).truncate(false).open(root.work_path(name))?;
    let old_len = file.metadata()?.len();
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    if old_len == 0 {
        File::open(root.work_path(""))?.sync_all()?;
        File::open(root.work_path(".."))?.sync_all()?;
    }
    Ok(())
}

/// Refuses a file system on which sync could miss changes or confuse two names.
pub fn probe(root: &Root) -> Result<()> {
    let path = |name: &str| root.work_path(&format!("{TEMPORARY}probe-{name}"));
    let (one, other) = (path("a"), path("\u{e9}"));
    let defect = || -> io::Result<Option<&str>> {
        File::create(&one)?;
        if path("A").try_exists()? {
            return Ok(Some("it does not distinguish upper and lower case in names"));
        }
        File::create(&other)?;
        if path("e\u{301}").try_exists()? {
            return Ok(Some("it normalizes Unicode names"));
        }
        let time = Timestamp { seconds: 1_000_000_001, nanos: 987_654_321 };
        set_mtime(&one, time)?;
        let meta = one.metadata()?;
        let error_ns = i64::from(time.nanos) - meta.mtime_nsec();
        if meta.mtime() != time.seconds || error_ns.abs() >= GRANULARITY_MAX_NS {
            return Ok(Some("its timestamps are too coarse to reveal every change"));
        }
        Ok(exchange(&one, &other).err().map(|_| "it cannot exchange two names atomically"))
    };
    let defect = defect();
    for file in [one, other] {
        // The next start removes a leftover.
        let _ = std::fs::remove_file(file);
    }
    match defect.map_err(|error| failure(root, &error))? {
        None => Ok(()),
        Some(defect) => {
            let text = format!("cannot sync on this file system: {defect}");
            Err(Failure::new(shown(&root.path), text)
                .hint("use a directory on ext4, XFS, Btrfs or tmpfs with the default options"))
        }
    }
}

/// An error of an operation in the work directory.
pub fn failure(root: &Root, error: &io::Error) -> Failure {
    Failure::of_local(&root.path.join(super::fs::WORK_DIR), error)
}
