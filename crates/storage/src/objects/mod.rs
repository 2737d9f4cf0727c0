//! Objects on disk: written once, verified on every read, never changed (PROTOCOL 6.3).
//!
//! ```text
//! DIR/tmp/N              an object being written; N is of no meaning; emptied at start
//! DIR/aa/bb/INO.BORN.N   a sealed object; numbers in decimal
//! ```
//!
//! `aa` and `bb` are two hexadecimal digits each, 00 to 3f: the top and the next 6 bits of the
//! CRC-32C of the inode number (8 bytes, little-endian). The objects of a file therefore share a
//! directory, and the 4096 directories, created on demand, hold several million objects. [`format`]
//! defines the layout of an object.
//!
//! A sealed object is durable: its data is synced before the name appears, and the name before
//! `finish` returns. The store does not batch these syncs, because concurrent syncs already share
//! one journal commit in the underlying file system.
//!
//! Large objects use direct I/O for the write and for the first read: they must reach the disk
//! before the reply, and clients cache what they read ([`direct`],
//! docs/internals/design/data-path.md).
//!
//! Every method may block on the disk. Each read verifies the footer, the checksum table and every
//! block it touches, so a corrupt object fails with `BadChecksum` and is never served.
//! [`ObjectStore::check`] detects corruption before a reader does.
//!
//! Lock order: `sealing`, `durable_leaves` and `unsynced` are never held together; `flushing` is
//! taken before `unsynced`.

mod access;
mod admission;
mod bucket;
mod compat;
mod direct;
mod list;
mod probe;
mod quarantine;
mod read;
mod recent_reads;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub use access::{Objects, Replicated};
pub use admission::Admission;
pub use bucket::{BucketLimits, BucketObjects};
pub use list::{Entry, Listing};
pub use quarantine::{QuarantineEntry, Totals};
pub use verify::{Checked, Depth, Health};
pub use writer::{Temp, Writer};

use crate::Durability;
use crate::disk::{self, Space};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::object_file::{self as format, name};
use parking_lot::Mutex;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Maximum object size in bytes: 16 default stripe units. A read may buffer this much.
pub const OBJECT_MAX: u64 = 16 * dfs_core::limits::STRIPE_UNIT;
/// Default disk space, in bytes, that objects leave free. The metadata store shares the disk and
/// needs space even for commits that remove files.
pub const RESERVE: u64 = 64 * 1024 * 1024;
/// The inode numbers of the objects that hold a copy of the metadata. They may use half the reserve.
pub const METADATA_INODES: std::ops::Range<u64> = 1 << 61..1 << 62;
/// Maximum number of unsynced objects in `Relaxed` mode; each holds a file descriptor.
pub const UNSYNCED_MAX: usize = 256;

const TEMP: &str = "tmp";

/// Object store settings.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// `Strict`: a sealed object survives a power loss. `Relaxed`: only after `flush`.
    pub durability: Durability,
    /// A create that would leave fewer bytes than this available is refused.
    pub reserve: u64,
}

/// The temporary files that were removed when the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// Objects that were being written when the last process ended.
    pub temps_removed: u64,
    /// Their total size in bytes.
    pub bytes_freed: u64,
}

/// A directory of objects. Clones refer to the same store.
#[derive(Clone)]
pub struct ObjectStore {
    inner: Arc<Inner>,
}

struct Inner {
    dir: PathBuf,
    options: Options,
    next_temp: AtomicU64,
    bytes_read: AtomicU64,
    bytes_written: AtomicU64,
    /// Buffers for direct I/O.
    buffers: direct::Pool,
    recent_reads: recent_reads::RecentReads,
    /// The name and length of each [`Admission`].
    admitted: Mutex<Vec<(ObjectName, u64)>>,
    admission_ended: tokio::sync::Notify,
    /// Held from the check that a name is free until the rename that creates it.
    sealing: Mutex<()>,
    /// Leaf directories known to be durable.
    durable_leaves: Mutex<Vec<bool>>,
    /// Serializes flushes: a second one must not return before the first.
    flushing: Mutex<()>,
    /// Sealed but unsynced objects, with their leaf directory.
    unsynced: Mutex<Vec<(File, u16)>>,
    /// Whether a flush has failed, which leaves the on-disk state unknown.
    broken: AtomicBool,
    /// The cached size of the quarantine. Held while the quarantine changes.
    quarantine: Mutex<Option<Totals>>,
    disk_fault: Mutex<Option<probe::DiskFault>>,
    /// The name and length of an object that the disk has refused. Checks repeat that write.
    failed_write: Mutex<Option<(ObjectName, u64)>>,
}

impl ObjectStore {
    /// Opens the store in `dir`, which must exist and be locked by the caller, and removes what an
    /// earlier process left half-written. Fails with `NoSpace` or `Io`.
    pub fn open(dir: &Path, options: Options) -> Result<(ObjectStore, Repair)> {
        if matches!(dir.try_exists(), Ok(false)) {
            let text = format!(
                "{} is missing: mount it or move it back. If its data is lost, create it empty",
                dir.display()
            );
            return Err(FsError::new(Code::Io, text));
        }
        let temp = dir.join(TEMP);
        create_directory(&temp)?;
        let repair = remove_temps(&temp)?;
        disk::sync_directory(dir)?;
        let inner = Inner {
            dir: dir.to_path_buf(),
            options,
            next_temp: AtomicU64::new(0),
            bytes_read: AtomicU64::new(0),
            bytes_written: AtomicU64::new(0),
            buffers: direct::Pool::default(),
            recent_reads: recent_reads::RecentReads::new(),
            admitted: Mutex::new(Vec::new()),
            admission_ended: Default::default(),
            sealing: Mutex::new(()),
            durable_leaves: Mutex::new(vec![false; usize::from(name::LEAVES)]),
            flushing: Mutex::new(()),
            unsynced: Mutex::new(Vec::new()),
            broken: AtomicBool::new(false),
            quarantine: Mutex::new(None),
            disk_fault: Mutex::new(None),
            failed_write: Mutex::new(None),
        };
        Ok((ObjectStore { inner: Arc::new(inner) }, repair))
    }

    /// Starts an object of `len` bytes, 1 to [`OBJECT_MAX`]. Fails with `Invalid` (length),
    /// `NoSpace` (it has no [`Admission`] and would use the reserve) or `Io`.
    pub fn create(&self, name: ObjectName, len: u64) -> Result<Writer> {
        Writer::new(self.clone(), name, len)
    }

    /// Allocates a path for a temporary file. Leftovers are removed at the next start.
    pub fn temp(&self) -> Temp {
        let number = self.inner.next_temp.fetch_add(1, Ordering::Relaxed);
        Temp::new(self.inner.dir.join(TEMP).join(number.to_string()))
    }

    /// Lists all entries, one directory at a time. Objects sealed or removed concurrently may or
    /// may not appear. Items fail with `Io`.
    pub fn list(&self) -> Listing {
        Listing::new(self.clone())
    }

    /// Opens an object's file unverified, with its length; `None` if missing. Fails with `Io`.
    pub fn file(&self, name: ObjectName) -> Result<Option<(File, u64)>> {
        let path = self.path_of(name);
        let opened = File::open(&path).and_then(|file| file.metadata().map(|m| (file, m.len())));
        if_exists(opened).map_err(|e| disk::failed(format_args!("open {}", path.display()), &e))
    }

    /// The size of an object's file; `None` if it does not exist. Fails with `Io`.
    pub fn file_len(&self, name: ObjectName) -> Result<Option<u64>> {
        let path = self.path_of(name);
        let len = fs::metadata(&path).map(|metadata| metadata.len());
        if_exists(len).map_err(|e| disk::failed(format_args!("stat {}", path.display()), &e))
    }

    /// Removes an object and returns whether it existed. Not synced: if a power loss restores it,
    /// it is collected again. Fails with `Io`.
    pub fn remove(&self, name: ObjectName) -> Result<bool> {
        found(fs::remove_file(self.path_of(name)), "remove", name)
    }

    /// Makes every sealed object durable; a no-op in `Strict` mode. In `Relaxed` mode, flush
    /// objects before the metadata that refers to them. An `Io` failure is permanent, because the
    /// extent of the loss is unknown.
    pub fn flush(&self) -> Result<()> {
        let _one = self.inner.flushing.lock();
        if self.inner.broken.load(Ordering::Acquire) {
            return Err(FsError::new(Code::Io, "file store stopped after a failed sync"));
        }
        let unsynced = std::mem::take(&mut *self.inner.unsynced.lock());
        let result = self.sync_all(&unsynced);
        if result.is_err() {
            self.inner.broken.store(true, Ordering::Release);
        }
        result
    }

    fn sync_all(&self, unsynced: &[(File, u16)]) -> Result<()> {
        let mut leaves = Vec::with_capacity(unsynced.len());
        for (file, leaf) in unsynced {
            file.sync_data().map_err(|e| disk::failed("sync an object", &e))?;
            leaves.push(*leaf);
        }
        leaves.sort_unstable();
        leaves.dedup();
        leaves.into_iter().try_for_each(|leaf| disk::sync_directory(&self.leaf_path(leaf)))
    }

    /// The file data that was read and written since the store was opened, excluding scrubs.
    pub fn transferred(&self) -> (u64, u64) {
        let Inner { bytes_read, bytes_written, .. } = &*self.inner;
        (bytes_read.load(Ordering::Relaxed), bytes_written.load(Ordering::Relaxed))
    }

    /// Bytes available for new objects. Fails with `Io`.
    pub fn room(&self) -> Result<u64> {
        Ok(self.statfs()?.available.saturating_sub(self.inner.options.reserve))
    }

    /// The bytes that must be freed for `len` more to fit beside the reserve. This is 0 for a disk
    /// that fails: freeing space does not help it, and the write reports the error.
    pub fn shortfall(&self, len: u64) -> u64 {
        let needed = len.saturating_add(self.inner.options.reserve);
        self.statfs().map_or(0, |space| needed.saturating_sub(space.available))
    }

    fn is_admitted(&self, name: ObjectName, len: u64) -> bool {
        self.inner.admitted.lock().contains(&(name, len))
    }

    /// The capacity of the underlying file system. Fails with `Io`.
    pub fn statfs(&self) -> Result<Space> {
        Space::of(&self.inner.dir)
    }

    /// The object directory.
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Formats an object name as `INO.BORN.N`.
    pub fn text(name: ObjectName) -> String {
        name::text(name)
    }

    /// Parses an object name of the form `INO.BORN.N`.
    pub fn named(text: &str) -> Option<ObjectName> {
        name::parse(text)
    }

    /// The path of an object's file, relative to the store directory.
    pub fn place(name: ObjectName) -> String {
        format!("{}/{}", name::leaf_dir(name::leaf(name.ino)), name::text(name))
    }

    fn leaf_path(&self, leaf: u16) -> PathBuf {
        self.inner.dir.join(name::leaf_dir(leaf))
    }

    fn path_of(&self, name: ObjectName) -> PathBuf {
        self.leaf_path(name::leaf(name.ino)).join(name::text(name))
    }

    /// Ensures that a leaf directory exists and is durable. Checked once per process, because the
    /// process that created an existing directory may not have synced it.
    fn ensure_leaf(&self, leaf: u16) -> Result<()> {
        let mut durable_leaves = self.inner.durable_leaves.lock();
        if durable_leaves[usize::from(leaf)] {
            return Ok(());
        }
        let path = self.leaf_path(leaf);
        let above = path.parent().expect("a leaf is two levels down");
        if !durable_leaves[name::sibling_leaves(leaf)].contains(&true) {
            create_directory(above)?;
            disk::sync_directory(&self.inner.dir)?;
        }
        create_directory(&path)?;
        disk::sync_directory(above)?;
        durable_leaves[usize::from(leaf)] = true;
        Ok(())
    }
}

/// Turns the error for a missing file into `None`.
fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether an operation found the file of an object.
fn found(done: io::Result<()>, operation: &str, name: ObjectName) -> Result<bool> {
    let fail = |error| disk::failed(format_args!("{operation} {}", name::text(name)), &error);
    Ok(if_exists(done).map_err(fail)?.is_some())
}

fn create_directory(path: &Path) -> Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(err) if err.kind() != io::ErrorKind::AlreadyExists => {
            Err(disk::failed(format_args!("create {}", path.display()), &err))
        }
        _ => Ok(()),
    }
}

fn remove_temps(temp: &Path) -> Result<Repair> {
    let fail = |err| disk::failed(format_args!("empty {}", temp.display()), &err);
    let mut repair = Repair::default();
    for entry in fs::read_dir(temp).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        let len = entry.metadata().map_err(fail)?.len();
        fs::remove_file(entry.path()).map_err(fail)?;
        repair.temps_removed += 1;
        repair.bytes_freed += len;
    }
    Ok(repair)
}

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::Elsewhere;
