//! The data directory, which holds all durable state of a server.
//!
//! ```text
//! DIR/lock      held with flock(2) by the process that uses the directory; contains its PID
//! DIR/format    "dfs 1\n": the layout version; 2 with `security`, 3 with a bucket, 4 with both
//! DIR/meta.db   metadata (metastore/sqlite), with meta.db-wal and the log (metastore/logged)
//! DIR/delegations  left by earlier releases (nameserver/coherence/delegations.rs)
//! DIR/objects/  file data (filestore)
//! DIR/bucket.db the objects that are known to be in the bucket (objects/bucket)
//! DIR/security/ the CA and members (security); absent if authentication is disabled
//! DIR/copies.db the replica index of a file store (stores/copies.rs)
//! DIR/store-id  identifies the directory of a file store (storeserver/store_id.rs)
//! DIR/minver, DIR/maxver  the range of valid replica versions (oracle)
//! DIR/free-space.reserve  released when the disk is full (server/ballast.rs)
//! DIR/import    the source of an import, if any (import/note.rs)
//! DIR/unfinished-restore  the source of a restore that is in progress (datadir/unfinished.rs)
//! DIR/restored  the member list may lack revocations (auth/members/restored.rs)
//! DIR/backup/   only in a backup: staging for the next one
//! ```
//!
//! `format` is written last, so a directory without it was never in use. A newer format is refused,
//! as is a new directory with foreign files.

mod private;
mod unfinished;

use crate::disk::{self, Space};
use dfs_core::data_dir::{BACKUP, LOCK, LOST_FOUND};
use dfs_core::{Code, FsError, Result};
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The layout version that this program writes.
pub const FORMAT: u32 = 1;
/// The same layout with authentication enabled. The higher number keeps a release without
/// authentication from serving the files to everyone.
const SECURED: u32 = 2;
/// Added to either if file data is in a bucket, which an earlier release would report as lost.
const WITH_BUCKET: u32 = 2;
const NEWEST: u32 = SECURED + WITH_BUCKET;
/// A new data directory needs this many available bytes.
pub const FREE_MIN: u64 = 4 * 1024 * 1024;

/// The file that holds the layout version; written last.
pub const FORMAT_FILE: &str = "format";
/// The suffix of a file that is being written.
#[doc(hidden)]
pub const NEW: &str = ".new";
const FORMAT_TEMP: &str = "format.new";
/// The file of the metadata store.
pub const META: &str = "meta.db";
const COPIES: &str = "copies.db";
const DELEGATIONS: &str = "delegations";
/// The directory of the file store.
pub const OBJECTS: &str = "objects";
/// The inventory of the bucket.
pub const BUCKET_INVENTORY: &str = "bucket.db";
/// A copy of the descriptor of the bucket, without which nothing in it can be read.
pub const BUCKET_VOLUME: &str = "bucket-volume";
/// The file that identifies the directory of a file store in a cluster.
pub const STORE_ID: &str = "store-id";
const IMPORT: &str = "import";
/// The directory of the CA and the member list.
pub const SECURITY: &str = "security";
/// The file that makes the next start suspend all members.
pub const RESTORED: &str = "restored";

/// A data directory, locked by this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Flock<File>,
}

impl DataDir {
    /// Locks the directory at `path`, creating it and its layout if missing (its parent must
    /// exist), and makes the server's files in it private. Error messages name the directory.
    ///
    /// Fails with `Busy` (in use by another process), `NotFound` (no parent), `NotDirectory`,
    /// `AccessDenied`, `ReadOnly`, `NoSpace` (less than [`FREE_MIN`]), `NotSupported` (a newer
    /// format), `Invalid` (foreign files) or `Io`.
    pub fn open(path: &Path) -> Result<DataDir> {
        create_directory(path)?;
        let lock = lock(path)?;
        let space = Space::of(path)?;
        // An existing directory must open on a full disk: only a running server can delete files.
        if space.available < FREE_MIN && !path.join(FORMAT_FILE).exists() {
            let text = format!(
                "data directory {} has {} bytes free; at least {FREE_MIN} are required",
                path.display(),
                space.available
            );
            return Err(FsError::new(Code::NoSpace, text));
        }
        if !has_format(path)? {
            create_layout(path)?;
        }
        private::restrict(path);
        if path.join(BACKUP).is_dir() {
            // A backup omits empty directories.
            create_objects(path)?;
            let has_members = is_secured(path)? || path.join(SECURITY).is_dir();
            if has_members && !path.join(RESTORED).exists() {
                mark_restored(path)?;
            }
            fs::remove_dir_all(path.join(BACKUP))
                .map_err(|e| startup_error(path, "remove its directory 'backup'", &e))?;
        }
        let data = DataDir { path: path.to_path_buf(), _lock: lock };
        if data.security().is_dir() {
            // A copy of a directory with authentication enabled.
            data.set_secured()?;
        }
        Ok(data)
    }

    /// The directory of the CA and the member list.
    pub fn security(&self) -> PathBuf {
        self.path.join(SECURITY)
    }

    /// Whether authentication is enabled.
    pub fn is_secured(&self) -> Result<bool> {
        is_secured(&self.path)
    }

    /// Marks authentication as enabled, so that a release without it refuses the directory.
    pub fn set_secured(&self) -> Result<()> {
        self.raise_format(true, uses_bucket(&self.path))
    }

    /// Marks the file data as being in a bucket, so that a release without them refuses it.
    pub fn set_uses_bucket(&self) -> Result<()> {
        self.raise_format(self.is_secured()?, true)
    }

    fn raise_format(&self, is_secured: bool, has_bucket: bool) -> Result<()> {
        let format =
            if is_secured { SECURED } else { FORMAT } + WITH_BUCKET * u32::from(has_bucket);
        match read_format(&self.path)? == Some(format) {
            true => Ok(()),
            false => replace(&self.path, FORMAT_FILE, format!("dfs {format}\n").as_bytes()),
        }
    }

    /// A number that survives a restart and a rename, but differs in a copy of the directory.
    pub fn fingerprint(&self) -> Result<u64> {
        DataDir::fingerprint_of(&self.path)
    }

    /// The same for the metadata, which can be replaced within the directory.
    pub fn metadata_fingerprint(&self) -> Result<u64> {
        DataDir::fingerprint_of(&self.meta_db())
    }

    fn fingerprint_of(path: &Path) -> Result<u64> {
        let found = fs::metadata(path).map_err(|e| startup_error(path, "stat it", &e))?;
        // Not every file system records when a file was created.
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok((found.ino() ^ created.unwrap_or_default().as_nanos() as u64) | 1 << 62)
    }

    /// Locks an empty directory, which the caller fills and then [completes](DataDir::complete).
    /// Fails as [`open`](DataDir::open), and with `NotEmpty`.
    pub fn begin(path: &Path) -> Result<DataDir> {
        create_directory(path)?;
        require_empty(path, LOST_FOUND)?;
        let lock = lock(path)?;
        create_objects(path)?;
        Ok(DataDir { path: path.to_path_buf(), _lock: lock })
    }

    /// Writes the format file, which turns a filled directory into a data directory.
    pub fn complete(&self) -> Result<()> {
        create_layout(&self.path)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file of the metadata store.
    pub fn meta_db(&self) -> PathBuf {
        self.path.join(META)
    }

    /// The file of the replica index.
    pub fn copies(&self) -> PathBuf {
        self.path.join(COPIES)
    }

    /// The file of the inventory of the bucket.
    pub fn bucket_inventory(&self) -> PathBuf {
        self.path.join(BUCKET_INVENTORY)
    }

    /// The file in which earlier releases recorded delegations.
    pub fn delegations(&self) -> PathBuf {
        self.path.join(DELEGATIONS)
    }

    /// The directory of the file store.
    pub fn objects(&self) -> PathBuf {
        self.path.join(OBJECTS)
    }

    /// The import record, if there was an import.
    pub fn import(&self) -> Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(IMPORT)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(err) => Err(startup_error(&self.path, "read its file 'import'", &err)),
        }
    }

    /// Writes the import record durably.
    pub fn note_import(&self, bytes: &[u8]) -> Result<()> {
        replace(&self.path, IMPORT, bytes)
    }

    /// The space of the underlying file system.
    pub fn space(&self) -> Result<Space> {
        Space::of(&self.path)
    }
}

/// A startup failure. Only the operator sees its code, so the errno is passed through.
fn startup_error(path: &Path, attempt: &str, err: &io::Error) -> FsError {
    let code = err.raw_os_error().map_or(Code::Io, dfs_core::errno::code_of);
    FsError::new(code, format!("data directory {}: cannot {attempt}: {err}", path.display()))
}

/// Fails with `NotEmpty` if the directory holds anything but `lost+found` and `ignored`.
fn require_empty(path: &Path, ignored: &str) -> Result<()> {
    for entry in fs::read_dir(path).map_err(|e| startup_error(path, "list it", &e))? {
        let name = entry.map_err(|e| startup_error(path, "list it", &e))?.file_name();
        if name != LOST_FOUND && name != ignored {
            let text = format!(
                "{} is not empty (it holds '{}'): specify a new directory",
                path.display(),
                name.display()
            );
            return Err(FsError::new(Code::NotEmpty, text));
        }
    }
    Ok(())
}

fn create_directory(path: &Path) -> Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => {
            let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
            disk::sync_directory(parent.unwrap_or(Path::new(".")))
        }
        Err(err) if err.kind() == io::ErrorKind::AlreadyExists => {
            let meta = fs::metadata(path).map_err(|e| startup_error(path, "stat it", &e))?;
            if meta.is_dir() {
                return Ok(());
            }
            let text = format!("data directory {} is not a directory", path.display());
            Err(FsError::new(Code::NotDirectory, text))
        }
        Err(err) => Err(startup_error(path, "create it", &err)),
    }
}

/// Whether a process has locked a data directory.
#[doc(hidden)]
pub fn is_in_use(path: &Path) -> bool {
    let lock = |file| Flock::lock(file, FlockArg::LockSharedNonblock).is_err();
    File::open(path.join(LOCK)).is_ok_and(lock)
}

fn lock(path: &Path) -> Result<Flock<File>> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.join(LOCK))
        .map_err(|e| startup_error(path, "open its file 'lock'", &e))?;
    let mut lock = try_lock(file, path, FlockArg::LockExclusiveNonblock)?;
    let text = format!("process {}\n", std::process::id());
    lock.set_len(0)
        .and_then(|()| lock.write_all(text.as_bytes()))
        // The PID is only used in an error message.
        .or_else(|e| if e.kind() == io::ErrorKind::StorageFull { Ok(()) } else { Err(e) })
        .map_err(|e| startup_error(path, "write its file 'lock'", &e))?;
    Ok(lock)
}

fn try_lock(file: File, path: &Path, how: FlockArg) -> Result<Flock<File>> {
    match Flock::lock(file, how) {
        Ok(lock) => Ok(lock),
        Err((mut file, nix::Error::EWOULDBLOCK)) => {
            let mut holder = String::new();
            // The holder is only used in the message.
            let _ = file.read_to_string(&mut holder);
            let text = format!(
                "data directory {} is in use by another process ({})",
                path.display(),
                holder.trim()
            );
            Err(FsError::new(Code::Busy, text))
        }
        Err((_, errno)) => Err(startup_error(path, "lock it", &errno.into())),
    }
}

/// The contents of [`FORMAT_FILE`].
pub fn format() -> String {
    format!("dfs {FORMAT}\n")
}

/// Whether the directory is a data directory of a known format; false if it is new.
fn has_format(path: &Path) -> Result<bool> {
    match read_format(path)? {
        None => Ok(false),
        Some(FORMAT..=NEWEST) => Ok(true),
        Some(newer) => {
            let text = format!(
                "data directory {} has format {newer} (at most {NEWEST} is supported): use a newer dfs-server",
                path.display()
            );
            Err(FsError::new(Code::NotSupported, text))
        }
    }
}

/// Takes a shared lock that keeps servers and backups from changing a data directory while it is
/// read. Fails with `Invalid` (not a data directory), `Busy`, `NotSupported` or `Io`.
pub fn hold(path: &Path) -> Result<Option<Flock<File>>> {
    if !has_format(path)? {
        let text = format!("{} is neither a backup nor a data directory", path.display());
        return Err(FsError::new(Code::Invalid, text));
    }
    match File::open(path.join(LOCK)) {
        Ok(file) => try_lock(file, path, FlockArg::LockSharedNonblock).map(Some),
        // A copy made by another tool has no lock file.
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(err) => Err(startup_error(path, "open its file 'lock'", &err)),
    }
}

/// Calls `each` with the relative path of every entry and whether it is a directory, parents first.
/// Skips the lock, the format file, the mark of a restore, `backup` and `lost+found`.
pub fn each_file(path: &Path, each: &mut dyn FnMut(&Path, bool) -> Result<()>) -> Result<()> {
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        let listed =
            fs::read_dir(path.join(&directory)).map_err(|e| startup_error(path, "list it", &e))?;
        for entry in listed {
            let entry = entry.map_err(|e| startup_error(path, "list it", &e))?;
            let place = directory.join(entry.file_name());
            let skipped = [LOCK, FORMAT_FILE, BACKUP, LOST_FOUND, unfinished::MARKER];
            if skipped.iter().any(|own| place == Path::new(own)) {
                continue;
            }
            let is_dir =
                entry.file_type().map_err(|e| startup_error(path, "list it", &e))?.is_dir();
            each(&place, is_dir)?;
            directories.extend(is_dir.then_some(place));
        }
    }
    Ok(())
}

/// Whether a data directory has authentication enabled.
pub fn is_secured(data: &Path) -> Result<bool> {
    Ok(matches!(read_format(data)?, Some(SECURED | NEWEST)))
}

/// Records that the metadata of a data directory is from an earlier time.
pub fn mark_restored(data: &Path) -> Result<()> {
    replace(data, RESTORED, b"")
}

/// Removes that record, if there is one.
pub fn unmark_restored(data: &Path) -> Result<()> {
    match fs::remove_file(data.join(RESTORED)) {
        Ok(()) => disk::sync_directory(data),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(err) => Err(startup_error(data, "remove its file 'restored'", &err)),
    }
}

/// Whether the path is a data directory whose file data is in a bucket.
pub fn uses_bucket(data: &Path) -> bool {
    read_format(data).is_ok_and(|format| format > Some(SECURED))
}

/// The format number; `None` if the directory is new. No format below [`FORMAT`] exists.
fn read_format(path: &Path) -> Result<Option<u32>> {
    match fs::read(path.join(FORMAT_FILE)) {
        Ok(bytes) => {
            let number = std::str::from_utf8(&bytes)
                .ok()
                .and_then(|text| text.strip_prefix("dfs ")?.strip_suffix('\n')?.parse().ok());
            match number {
                Some(number) if number >= FORMAT => Ok(Some(number)),
                _ => {
                    let text = format!(
                        "data directory {}: its file 'format' does not read 'dfs {FORMAT}'",
                        path.display()
                    );
                    Err(FsError::new(Code::Invalid, text))
                }
            }
        }
        Err(err) if err.kind() == io::ErrorKind::NotFound => check_new(path).map(|()| None),
        Err(err) => Err(startup_error(path, "read its file 'format'", &err)),
    }
}

/// Refuses a directory that holds anything but a partial layout or a copied `security` directory.
fn check_new(path: &Path) -> Result<()> {
    if unfinished::is_unfinished(path) {
        let text = "holds an unfinished restore: repeat `dfs restore` to continue it";
        return Err(FsError::new(Code::Invalid, format!("{} {text}", path.display())));
    }
    for entry in fs::read_dir(path).map_err(|e| startup_error(path, "list it", &e))? {
        let name = entry.map_err(|e| startup_error(path, "list it", &e))?.file_name();
        let ours = [LOCK, FORMAT_TEMP, OBJECTS, LOST_FOUND, SECURITY].iter().any(|n| name == *n);
        if !ours {
            let text = format!(
                "{} is not a data directory: it has no file 'format' but holds '{}'",
                path.display(),
                name.display()
            );
            return Err(FsError::new(Code::Invalid, text));
        }
    }
    Ok(())
}

fn create_objects(path: &Path) -> Result<()> {
    let made = DirBuilder::new().mode(0o700).recursive(true).create(path.join(OBJECTS));
    made.map_err(|e| startup_error(path, "create 'objects' in it", &e))
}

fn create_layout(path: &Path) -> Result<()> {
    create_objects(path)?;
    replace(path, FORMAT_FILE, format().as_bytes())
}

/// Writes a private file atomically and durably. One that root writes belongs to the user of the
/// server, who owns the directory or at least its lock.
#[doc(hidden)]
pub fn replace(path: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let temp = path.join(format!("{name}{NEW}"));
    // There is normally none. A link in its place must not be followed.
    let _ = fs::remove_file(&temp);
    let created = dfs_private::options().write(true).create_new(true).open(&temp);
    created
        .and_then(|mut file| {
            let owners = [fs::metadata(path), fs::symlink_metadata(path.join(LOCK))];
            let user = owners.into_iter().flatten().find(|it| it.uid() != 0);
            if let Some(user) = user.filter(|_| disk::own_user() == 0) {
                std::os::unix::fs::fchown(&file, Some(user.uid()), Some(user.gid()))?;
            }
            file.write_all(bytes)?;
            file.sync_all()
        })
        .and_then(|()| fs::rename(&temp, path.join(name)))
        .map_err(|e| startup_error(path, &format!("write its file '{name}'"), &e))?;
    disk::sync_directory(path)
}

#[cfg(test)]
mod tests;
