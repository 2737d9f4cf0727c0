//! Layout and locking of the cache directory.
//!
//! ```text
//! lock                  held while a daemon uses the directory
//! uuid                  of this mount, 32 hexadecimal digits
//! continuity            extends a boot ID over a reboot (continuity.rs)
//! index.db              versions and checksums of clean data
//! data/XX/<ino>         working files; XX are the last two digits
//! unsaved/<ino>         journals of unsaved work; an empty one means none
//! mapped/<ino>          earlier releases: marks a working file with a writable mapping
//! slots                 writes that are acknowledged but not yet applied (slots.rs)
//! pins                  pinned files: inode and size of each
//! operations            changes that the server has not confirmed (pending/journal.rs)
//! checkpoint            how far `operations` is on disk (pending/checkpoint.rs)
//! deferred              earlier releases: creates not yet sent to the server (pending/compat.rs)
//! fresh/                files about to replace working files; emptied at start
//! overwritten/          earlier releases: bytes that such a mapping overwrote (compat.rs)
//! recovered/            the recovery area
//! ```

use super::disk::{self, format_id, io_error, parse_id};
use super::{continuity, descriptors};
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use rand::TryRng;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The subdirectories that always exist.
const DIRECTORIES: [&str; 5] = ["data", "fresh", "unsaved", "mapped", "recovered"];
/// The other entries of a client or its daemon, of any release.
const OTHER_ENTRIES: [&str; 13] = [
    "checkpoint",
    continuity::FILE,
    "deferred",
    "index.db",
    "lock",
    "log",
    "operations",
    "overwritten",
    "pins",
    "slots",
    "small",
    "uuid",
    dfs_core::holder::FILE,
];
/// Number of subdirectories of `data`.
pub const DATA_DIRS: u64 = 256;
/// The kernel's boot ID (random(4)).
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Timeout and poll interval for waiting on an exiting daemon.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// A cache directory that this process has locked.
#[derive(Debug)]
pub struct CacheDir {
    root: PathBuf,
    uuid: [u8; 16],
    verifier: [u8; 16],
    boot: [u8; 16],
    /// Unlocks when dropped.
    lock: Mutex<File>,
    /// The directory was removed, and another daemon uses the one that took its place.
    displaced: AtomicBool,
}

/// Locks the directory. Waits briefly, because an exiting or killed daemon stops being visible as
/// running before it releases this lock.
fn wait_for(lock: &File, root: &Path, path: &Path) -> Result<()> {
    let until = Instant::now() + EXIT_TIMEOUT;
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if Instant::now() < until => std::thread::sleep(POLL),
            Err(TryLockError::WouldBlock) => {
                let text = format!("another daemon uses the cache directory {}", root.display());
                return Err(FsError::new(Code::Busy, text));
            }
            Err(TryLockError::Error(e)) => return Err(io_error("lock", path, &e)),
        }
    }
}

impl CacheDir {
    /// Locks the directory, creating it with mode 0700 if necessary. An existing one keeps its
    /// mode, and the entries of the cache become private.
    ///
    /// Errors: `Busy` if another daemon holds the lock and does not release it in time.
    pub fn open(root: &Path) -> Result<CacheDir> {
        make_dir(root)?;
        let path = root.join("lock");
        let lock = open_lock(&path)?;
        wait_for(&lock, root, &path)?;
        if let Err(error) = dfs_private::restrict_entries(root, is_own) {
            tracing::warn!(%error, "other users may be able to read the cache");
        }
        let fresh = root.join("fresh");
        match std::fs::remove_dir_all(&fresh) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(io_error("empty", &fresh, &e));
            }
            _ => {}
        }
        for name in DIRECTORIES {
            make_dir(&root.join(name))?;
        }
        let uuid = read_or_create_uuid(&root.join("uuid"))?;
        Ok(CacheDir {
            root: root.to_owned(),
            uuid,
            verifier: random_id()?,
            boot: continuity::open(root, boot_id()?)?,
            lock: Mutex::new(lock),
            displaced: AtomicBool::new(false),
        })
    }

    /// The mount's ID, stable across restarts.
    pub fn uuid(&self) -> [u8; 16] {
        self.uuid
    }

    /// This daemon's ID, which changes with every restart.
    pub fn verifier(&self) -> [u8; 16] {
        self.verifier
    }

    /// The boot ID in the journals; see [`continuity`].
    pub fn boot(&self) -> [u8; 16] {
        self.boot
    }

    /// The cache directory. If another daemon has taken it, a path below which every operation
    /// fails.
    pub fn root(&self) -> &Path {
        if self.displaced.load(Ordering::Relaxed) { Path::new("/dev/null") } else { &self.root }
    }

    /// The index file.
    pub fn index(&self) -> PathBuf {
        self.root().join("index.db")
    }

    /// The file in which earlier versions stored the data of small files.
    pub fn small(&self) -> PathBuf {
        self.root().join("small")
    }

    /// Subdirectory `n` (below [`DATA_DIRS`]) for working files; created on demand.
    pub fn data_dir(&self, n: u64) -> PathBuf {
        self.root().join("data").join(format!("{n:02x}"))
    }

    /// The working file of an inode.
    pub fn data(&self, ino: Ino) -> PathBuf {
        self.data_dir(ino.0 % DATA_DIRS).join(format!("{:016x}", ino.0))
    }

    /// The directory of journals.
    pub fn unsaved_dir(&self) -> PathBuf {
        self.root().join("unsaved")
    }

    /// The journal of an inode.
    pub fn unsaved(&self, ino: Ino) -> PathBuf {
        self.unsaved_dir().join(format!("{:016x}", ino.0))
    }

    /// The directory of markers for files that a passthrough mapping may modify.
    pub fn mapped_dir(&self) -> PathBuf {
        self.root().join("mapped")
    }

    /// The passthrough marker of an inode.
    pub fn mapped(&self, ino: Ino) -> PathBuf {
        self.mapped_dir().join(format!("{:016x}", ino.0))
    }

    /// A file that will replace the working file of an inode.
    pub fn fresh(&self, ino: Ino) -> PathBuf {
        self.root().join("fresh").join(format!("{:016x}", ino.0))
    }

    /// Path of this daemon's `number`th temporary file, which is unlinked right after creation.
    pub fn nameless(&self, number: usize) -> PathBuf {
        self.root().join("fresh").join(format!("nameless-{number}"))
    }

    /// The file of writes that are acknowledged but not yet applied.
    pub fn slots(&self) -> PathBuf {
        self.root().join("slots")
    }

    /// The list of pinned files.
    pub fn pins(&self) -> PathBuf {
        self.root().join("pins")
    }

    /// The journal of creates not yet sent to the server.
    pub fn deferred(&self) -> PathBuf {
        self.root().join("deferred")
    }

    /// Earlier bytes of files with passthrough mappings; created when it is needed.
    pub fn overwritten(&self) -> PathBuf {
        self.root().join("overwritten")
    }

    /// The recovery area.
    pub fn recovered(&self) -> PathBuf {
        self.root().join("recovered")
    }
}

/// Recovery from the loss of the directory.
impl CacheDir {
    /// Whether the lock file and the subdirectories are still there.
    pub fn is_intact(&self) -> bool {
        self.has_lock() && DIRECTORIES.iter().all(|name| self.root().join(name).is_dir())
    }

    fn has_lock(&self) -> bool {
        let lock = self.lock.lock().metadata();
        lock.is_ok_and(|lock| descriptors::leads_to(&self.root().join("lock"), &lock))
    }

    /// Creates the subdirectories that are missing.
    pub fn make_directories(&self) -> Result<()> {
        DIRECTORIES.iter().try_for_each(|name| make_dir(&self.root().join(name)))
    }

    /// Recreates the directory, its lock and the client ID as far as they are missing.
    ///
    /// Errors: `Busy`, from then on, if another daemon has taken the directory meanwhile.
    pub fn recreate(&self) -> Result<()> {
        let busy = || {
            let text = format!("another daemon uses the cache directory {}", self.root.display());
            FsError::new(Code::Busy, text)
        };
        if self.displaced.load(Ordering::Relaxed) {
            return Err(busy());
        }
        self.make_directories()?;
        if self.has_lock() {
            return Ok(());
        }
        let path = self.root.join("lock");
        let lock = open_lock(&path)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                self.displaced.store(true, Ordering::Relaxed);
                return Err(busy());
            }
            Err(TryLockError::Error(e)) => return Err(io_error("lock", &path, &e)),
        }
        write_uuid(&self.root.join("uuid"), self.uuid())?;
        *self.lock.lock() = lock;
        Ok(())
    }

    /// Fails unless a file can be created in the directory.
    pub fn probe(&self) -> Result<()> {
        let path = self.root().join("fresh/probe");
        disk::replace(&path, b"probe").and_then(|()| disk::remove(&path))
    }
}

fn is_own(name: &str) -> bool {
    let name = dfs_private::database_of(name.strip_suffix(".tmp").unwrap_or(name));
    DIRECTORIES.contains(&name) || OTHER_ENTRIES.contains(&name)
}

fn open_lock(path: &Path) -> Result<File> {
    let options = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).clone();
    options.open(path).map_err(|e| io_error("open", path, &e))
}

/// The inode a file of `data` or `unsaved` belongs to.
pub fn ino_of(name: &std::ffi::OsStr) -> Option<Ino> {
    let name = name.to_str().filter(|name| name.len() == 16)?;
    u64::from_str_radix(name, 16).ok().map(Ino)
}

/// Creates a directory with mode 0700 unless it exists.
pub fn make_dir(path: &Path) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|e| io_error("create directory", path, &e))
}

pub(super) fn write_uuid(path: &Path, uuid: [u8; 16]) -> Result<()> {
    disk::replace(path, (format_id(uuid) + "\n").as_bytes())
}

fn read_or_create_uuid(path: &Path) -> Result<[u8; 16]> {
    if let Ok(text) = std::fs::read_to_string(path)
        && let Some(uuid) = parse_id(text.trim())
    {
        return Ok(uuid);
    }
    let uuid = random_id()?;
    write_uuid(path, uuid)?;
    // After a power loss, the next mount needs it to end this one's session without a wait.
    disk::sync_with_name(path)?;
    Ok(uuid)
}

fn boot_id() -> Result<[u8; 16]> {
    let path = Path::new(BOOT_ID);
    let text = std::fs::read_to_string(path).map_err(|e| io_error("read", path, &e))?;
    parse_id(&text.trim().replace('-', "")).ok_or_else(|| {
        FsError::new(Code::Io, format!("{BOOT_ID} does not contain a valid boot ID"))
    })
}

fn random_id() -> Result<[u8; 16]> {
    let mut id = [0; 16];
    rand::rngs::SysRng
        .try_fill_bytes(&mut id)
        .map_err(|e| FsError::new(Code::Io, format!("cannot generate a random ID: {e}")))?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_directory_in_use_is_refused_to_a_second_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let first = CacheDir::open(dir.path()).unwrap();
        let refused = CacheDir::open(dir.path()).unwrap_err();
        assert_eq!(refused.code, Code::Busy);
        assert!(refused.message.contains("another daemon"), "{refused}");
        let (uuid, verifier) = (first.uuid(), first.verifier());
        drop(first);
        let second = CacheDir::open(dir.path()).unwrap();
        assert_eq!(second.uuid(), uuid);
        assert_ne!(second.verifier(), verifier);
    }

    #[test]
    fn regression_open_waits_for_an_exiting_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let first = CacheDir::open(dir.path()).unwrap();
        let second = std::thread::spawn({
            let root = dir.path().to_owned();
            move || CacheDir::open(&root).map(drop)
        });
        // There is no event to wait for: the other thread must keep retrying during this time.
        std::thread::sleep(POLL * 10);
        drop(first);
        second.join().unwrap().unwrap();
    }

    #[test]
    fn regression_entries_in_an_existing_directory_become_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        drop(CacheDir::open(dir.path()).unwrap());
        for name in ["index.db", "index.db-wal", "notes"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let entries = || dir.path().read_dir().unwrap().map(|entry| entry.unwrap());
        for entry in entries() {
            std::fs::set_permissions(entry.path(), PermissionsExt::from_mode(0o755)).unwrap();
        }
        CacheDir::open(dir.path()).unwrap();
        let shared = entries().filter(|it| it.metadata().unwrap().permissions().mode() & 0o77 != 0);
        assert_eq!(Vec::from_iter(shared.map(|it| it.file_name())), ["notes"]);
    }

    #[test]
    fn inode_file_names_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let path = directory.data(Ino(0x1234));
        assert!(path.ends_with("data/34/0000000000001234"));
        assert_eq!(ino_of(path.file_name().unwrap()), Some(Ino(0x1234)));
        assert_eq!(ino_of("0000000000001234.tmp".as_ref()), None);
    }
}
