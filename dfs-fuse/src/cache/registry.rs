//! Ensures one daemon per cache, and lets helpers find it. A locked file in the cache directory
//! describes the daemon, and a record maps the mount point to that directory.

use crate::cache::holder::Holder;
use crate::cache::{holder, location, query};
use crate::exit::{Failure, Result};
use dfs_core::holder::FILE;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a new mount waits for the previous daemon to finish saving.
pub const TAKE_OVER: Duration = Duration::from_secs(10);
/// How often a lock that another process holds is tried again.
const AGAIN: Duration = Duration::from_millis(20);

/// The first line of the lock file, until its holder has saved everything or named what is left.
const UNFINISHED: &[u8] = b"finished=no\n";
const DIED: &str = "its daemon has ended unexpectedly; any unsaved data stays in the cache \
                    directory, and the next mount saves it";

/// The lock on a cache, released on drop or process exit.
pub struct CacheLock {
    file: File,
    cache: PathBuf,
    record: Option<PathBuf>,
    /// Keeps a mount in another namespace, which may not see the cache, from sweeping the record.
    record_lock: Option<File>,
    holder: Holder,
    is_finished: bool,
}

impl CacheLock {
    /// Locks a cache. Waits up to `wait` for a daemon that is shutting down, but fails immediately
    /// if the holder still serves a mount.
    pub fn take(cache: &Path, wait: Duration) -> Result<CacheLock> {
        let path = cache.join(FILE);
        let fail = |e: std::io::Error| {
            Failure::system(format!("cannot lock cache directory: {}: {e}", path.display()))
        };
        let mut options = dfs_private::options();
        let options = options.read(true).write(true).create(true).truncate(false);
        let file = options.open(&path).map_err(fail)?;
        let hopeless = || holder::is_serving(&holder::read(&file));
        if !lock_within(&file, wait, hopeless).map_err(fail)? {
            let holder = holder::read(&file);
            return Err(Failure::mount(in_use(cache, &holder, holder::is_serving(&holder))));
        }
        Ok(CacheLock::of(cache, file))
    }

    fn of(cache: &Path, file: File) -> CacheLock {
        let (cache, holder) = (cache.to_owned(), Holder::default());
        CacheLock { file, cache, record: None, record_lock: None, holder, is_finished: false }
    }

    /// The lock that another process has taken and passed on.
    pub(crate) fn shared(cache: &Path, file: File) -> CacheLock {
        let mut lock = CacheLock::of(cache, file);
        lock.restore();
        lock
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Updates the holder's status in the lock file. If the write fails, umount and the next mount
    /// of this cache may wait too long or not at all.
    pub fn announce(&mut self, change: impl FnOnce(&mut Holder)) {
        change(&mut self.holder);
        let text =
            [if self.is_finished { &[] } else { UNFINISHED }, &self.holder.to_bytes()].concat();
        let emptied = self.file.set_len(0).and_then(|()| self.file.seek(SeekFrom::Start(0)));
        if let Err(error) = emptied.and_then(|_| self.file.write_all(&text)) {
            tracing::warn!(%error, "cannot write the cache lock file");
        }
    }

    /// Records that everything is saved except what is `left`, and releases the lock.
    pub(crate) fn finish(mut self, left: Option<String>) {
        self.is_finished = true;
        self.announce(|holder| holder.left = left);
    }

    /// Creates and locks the file again after the cache directory was recreated.
    pub fn restore(&mut self) {
        match CacheLock::take(&self.cache, Duration::ZERO) {
            Ok(mut new) => std::mem::swap(&mut self.file, &mut new.file),
            // The file was not lost, and this process holds its lock.
            Err(failure) => tracing::debug!(%failure, "the lock file of the cache is unchanged"),
        }
        self.announce(|_| {});
    }

    /// Writes the record that maps the mount point to this cache.
    pub fn record(&mut self, mountpoint: &Path) -> std::io::Result<()> {
        let record = location::record(mountpoint);
        if let Some(dir) = record.parent() {
            location::make_private(dir)?;
            sweep(dir)?;
        }
        let file = OpenOptions::new().read(true).append(true).create(true).open(&record)?;
        self.record_lock.insert(file).lock_shared()?;
        // A successor finds its record, and `umount` may be reading it.
        if cache_of(&record).as_ref() != Some(&self.cache) {
            std::fs::write(&record, self.cache.as_os_str().as_bytes())?;
        }
        self.record = Some(record);
        Ok(())
    }
}

/// The error message for a cache that another process holds.
fn in_use(cache: &Path, holder: &Holder, serving: bool) -> String {
    let (cache, pid) = (cache.display(), holder.pid);
    match &holder.mountpoint {
        Some(mountpoint) if serving => format!(
            "cache directory {cache} is in use by the mount on {} (process {pid}): give this \
             mount another one with cache=DIR",
            mountpoint.display()
        ),
        Some(mountpoint) => format!(
            "cache directory {cache} is still in use by process {pid}, which served {}: if a \
             container, a bind mount or a program still uses that mount, end it and try again",
            mountpoint.display()
        ),
        None => format!(
            "cache directory {cache} is still in use by process {pid}, which is starting or \
             saving its last changes: try again later"
        ),
    }
}

impl Drop for CacheLock {
    fn drop(&mut self) {
        let ours = |record: &&PathBuf| {
            // The mount point may have got another mount by now, with another cache.
            std::fs::read(record).is_ok_and(|cache| cache == self.cache.as_os_str().as_bytes())
        };
        if let Some(record) = self.record.as_ref().filter(ours) {
            // A leftover record points to an unlocked cache, which is harmless.
            let _ = std::fs::remove_file(record);
        }
    }
}

/// The state of a daemon after its mount has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// It has saved everything.
    Saved,
    /// Some data is unsaved, as the message describes.
    Left(String),
    /// It is still saving.
    Saving,
}

/// A running daemon, as seen by another process.
pub struct Found {
    /// Its status from the lock file.
    pub holder: Holder,
    lock: File,
}

/// Finds the daemon of a mount point, which must be canonical. `None` if its daemon is gone.
pub fn find(mountpoint: &Path) -> Option<Found> {
    // The path of a user's record depends on the environment, and umount(8) removes `HOME`.
    follow(&location::record(mountpoint))
        .or_else(|| holder_of(&query::cache_of_mount(mountpoint)?))
        .or_else(|| location::usual_records(mountpoint).iter().find_map(|record| follow(record)))
}

/// What the dead daemon of a mount point has left unsaved, if anything.
pub(crate) fn abandoned(mountpoint: &Path) -> Option<&'static str> {
    let mut records = location::usual_records(mountpoint);
    records.push(location::record(mountpoint));
    records.iter().any(|record| has_unsaved_files(record)).then_some(DIED)
}

fn has_unsaved_files(record: &Path) -> bool {
    let files = cache_of(record).and_then(|cache| std::fs::read_dir(cache.join("unsaved")).ok());
    files.is_some_and(|mut files| files.next().is_some())
}

fn cache_of(record: &Path) -> Option<PathBuf> {
    Some(std::ffi::OsString::from_vec(std::fs::read(record).ok()?).into())
}

/// Removes the records of daemons that died without doing so themselves.
fn sweep(dir: &Path) -> std::io::Result<()> {
    for record in std::fs::read_dir(dir)? {
        let record = record?.path();
        let is_held = |file: File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // `umount` of a dead mount still needs its record. Earlier releases do not lock theirs.
        if follow(&record).is_none()
            && !has_unsaved_files(&record)
            && !File::open(&record).is_ok_and(is_held)
        {
            let _ = std::fs::remove_file(record); // Another mount may have been faster.
        }
    }
    Ok(())
}

fn follow(record: &Path) -> Option<Found> {
    holder_of(&cache_of(record)?)
}

fn holder_of(cache: &Path) -> Option<Found> {
    let lock = OpenOptions::new().read(true).write(true).open(cache.join(FILE)).ok()?;
    if lock_within(&lock, Duration::ZERO, || false).unwrap_or(true) {
        return None;
    }
    Some(Found { holder: holder::read(&lock), lock })
}

impl Found {
    /// Whether the daemon still considers itself mounted.
    pub fn is_mounted(&self) -> bool {
        holder::read(&self.lock).mountpoint.is_some()
    }

    /// Waits at most `wait` for the daemon to exit or to report unsaved data.
    pub fn wait(&self, wait: Duration) -> End {
        let now = || holder::read(&self.lock);
        // A different PID means that the daemon has exited and the next mount has the cache. The
        // PID is 0 while the file is being rewritten.
        let is_next =
            |now: &Holder| now.pid != self.holder.pid && now.pid.min(self.holder.pid) != 0;
        let is_over = || {
            let now = now();
            is_next(&now) || now.left.is_some()
        };
        let gone = lock_within(&self.lock, wait, is_over).unwrap_or(true);
        let text = holder::read_bytes(&self.lock);
        let (now, has_died) =
            (Holder::from_bytes(&text), text.is_empty() || text.starts_with(UNFINISHED));
        if gone {
            // If unlocking fails, closing the file releases the lock shortly after.
            let _ = self.lock.unlock();
        }
        match now.left {
            Some(left) if !is_next(&now) => End::Left(left),
            None if !gone && !is_next(&now) => End::Saving,
            None if has_died && !is_next(&now) => End::Left(DIED.to_owned()),
            _ => End::Saved,
        }
    }
}

/// Tries to lock until `wait` has elapsed or `hopeless` returns true.
fn lock_within(file: &File, wait: Duration, hopeless: impl Fn() -> bool) -> std::io::Result<bool> {
    let deadline = Instant::now() + wait;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::Error(e)) => return Err(e),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline || hopeless() => {
                return Ok(false);
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(AGAIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timeout for waits that should end immediately.
    const LONG: Duration = Duration::from_secs(600);

    #[test]
    fn regression_successor_does_not_rewrite_the_record() {
        let dir = tempfile::tempdir().unwrap();
        let mountpoint = dir.path().join("mnt");
        let mut lock = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        lock.record(&mountpoint).unwrap();
        let record = File::open(location::record(&mountpoint)).unwrap();
        record.set_modified(std::time::UNIX_EPOCH).unwrap();
        lock.record(&mountpoint).unwrap();
        assert_eq!(record.metadata().unwrap().modified().unwrap(), std::time::UNIX_EPOCH);
    }

    #[test]
    fn regression_record_of_a_running_daemon_survives_a_sweep_that_cannot_see_its_cache() {
        let dir = tempfile::tempdir().unwrap();
        let [mountpoint, visible, hidden] = ["mnt", FILE, "hidden"].map(|it| dir.path().join(it));
        let mut lock = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        lock.record(&mountpoint).unwrap();
        std::fs::rename(&visible, &hidden).unwrap();
        sweep(location::record(&mountpoint).parent().unwrap()).unwrap();
        std::fs::rename(&hidden, &visible).unwrap();
        assert!(find(&mountpoint).is_some());
    }

    #[test]
    fn cache_lock_is_exclusive_and_leads_from_the_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let mountpoint = dir.path().join("mnt");
        assert!(find(&mountpoint).is_none());
        let mut lock = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        let holder = Holder { pid: 77, source: "h:1/a=b".to_owned(), ..Holder::default() };
        lock.announce(|now| *now = holder.clone());
        lock.record(&mountpoint).unwrap();

        let busy = CacheLock::take(dir.path(), Duration::ZERO).err().unwrap();
        assert_eq!(busy.status, crate::exit::MOUNT);
        assert!(busy.message.contains("still in use by process 77"), "{busy}");
        let found = find(&mountpoint).unwrap();
        assert_eq!(found.holder, holder);
        assert_eq!(found.wait(Duration::ZERO), End::Saving);
        lock.announce(|holder| holder.left = Some("/f".to_owned()));
        assert_eq!(found.wait(LONG), End::Left("/f".to_owned()));
        drop(lock);
        assert_eq!(found.wait(LONG), End::Left("/f".to_owned()));
        let mut next = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        next.announce(|holder| holder.pid = 78);
        assert_eq!(found.wait(LONG), End::Saved);
        drop(next);
        assert_eq!(found.wait(LONG), End::Saved);
        assert!(find(&mountpoint).is_none());
    }

    #[test]
    fn regression_daemon_that_dies_has_not_saved_everything() {
        let dir = tempfile::tempdir().unwrap();
        let mountpoint = dir.path().join("mnt");
        for (dies, end) in [(true, End::Left(DIED.into())), (false, End::Saved)] {
            let mut lock = CacheLock::take(dir.path(), LONG).unwrap();
            lock.announce(|holder| holder.pid = 77);
            lock.record(&mountpoint).unwrap();
            let found = find(&mountpoint).unwrap();
            if dies {
                drop(lock)
            } else {
                lock.finish(None)
            }
            assert_eq!(found.wait(LONG), end);
        }
    }

    #[test]
    fn cache_of_a_live_mount_is_refused_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut lock = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        let pid = std::process::id();
        // The mount table shows no dfs there, so this one is as good as unmounted.
        let mountpoint = Some(dir.path().to_owned());
        lock.announce(|holder| (holder.pid, holder.mountpoint) = (pid, mountpoint));
        let began = Instant::now();
        let wait = Duration::from_millis(100);
        let busy = CacheLock::take(dir.path(), wait).err().unwrap();
        assert!(began.elapsed() >= wait && busy.message.contains("a bind mount"), "{busy}");

        let serving = Holder { pid, mountpoint: Some("/mnt".into()), ..Holder::default() };
        let text = in_use(Path::new("/c"), &serving, true);
        assert!(text.starts_with("cache directory /c is in use by the mount on /mnt (process "));
    }

    #[test]
    fn sweep_removes_records_of_dead_daemons_only() {
        let dir = tempfile::tempdir().unwrap();
        let (alive, dead) = (dir.path().join("alive"), dir.path().join("dead"));
        let records = dir.path().join("records");
        std::fs::create_dir(&records).unwrap();
        for cache in [&alive, &dead] {
            std::fs::create_dir(cache).unwrap();
            let record = records.join(cache.file_name().unwrap());
            std::fs::write(record, cache.as_os_str().as_bytes()).unwrap();
        }
        let _lock = CacheLock::take(&alive, Duration::ZERO).unwrap();
        drop(CacheLock::take(&dead, Duration::ZERO).unwrap());
        sweep(&records).unwrap();
        assert!(records.join("alive").exists());
        assert!(!records.join("dead").exists());
    }
}
