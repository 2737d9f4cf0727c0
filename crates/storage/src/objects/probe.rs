//! Checks that the disk of an object store still works.

use super::{ObjectStore, TEMP};
use crate::disk;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// A disk that takes longer to sync one block counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// With less room to spare, concurrent writes may explain a lack of space.
const ROOM_MARGIN: u64 = 2 * dfs_core::limits::STRIPE_UNIT;

/// Why a disk takes no writes.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct DiskFault {
    pub cause: String,
    pub is_readable: bool,
}

impl ObjectStore {
    /// The result of the last check, if the disk is being checked.
    #[doc(hidden)]
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.inner.disk_fault.lock().clone()
    }

    /// Checks the disk until the process ends.
    #[doc(hidden)]
    pub async fn run_disk_checks(self, threads: Threads, interval: Duration) {
        loop {
            let (store, runtime) = (self.clone(), Handle::current());
            let mut check =
                pin!(threads.spawn_blocking_on(&runtime, async move { store.check_disk() }));
            let checked = match timeout(HUNG_AFTER, &mut check).await {
                Ok(checked) => checked,
                Err(_) => {
                    let cause = "its disk hangs".into();
                    self.set_disk_fault(Some(DiskFault { cause, is_readable: false }));
                    check.await
                }
            };
            checked.into_iter().for_each(|fault| self.set_disk_fault(fault));
            sleep(interval).await;
        }
    }

    fn check_disk(&self) -> Option<DiskFault> {
        let error = self.probe_disk().err()?;
        Some(match self.probe_reading() {
            Ok(()) => DiskFault { cause: error.message, is_readable: true },
            Err(error) => DiskFault { cause: error.message, is_readable: false },
        })
    }

    fn set_disk_fault(&self, new: Option<DiskFault>) {
        let mut fault = self.inner.disk_fault.lock();
        match (&*fault, &new) {
            (None, Some(new)) => tracing::error!(cause = new.cause, "the disk has failed"),
            (Some(_), None) => tracing::info!("the disk works again"),
            _ => {}
        }
        *fault = new;
    }

    /// Checks once that the disk takes writes. Fails with `Io`, or with `NoSpace` if it refuses
    /// data although it reports free space.
    #[doc(hidden)]
    pub fn probe_disk(&self) -> Result<()> {
        let written = self.probe_writing(&self.inner.dir.join(TEMP), disk::BLOCK as u64);
        self.unless_full(written, disk::BLOCK as u64)?;
        self.probe_directories()?;
        // A fault may affect only large files, or one directory.
        let Some((object, len)) = *self.inner.failed_write.lock() else { return Ok(()) };
        if self.has_room_for(len) {
            let leaf = name::leaf(object.ino);
            self.inner.durable_leaves.lock()[usize::from(leaf)] = false;
            let written = self.ensure_leaf(leaf).and_then(|()| {
                let path = self.leaf_path(leaf);
                require_writable(&path)?;
                self.probe_writing(&path, len)
            });
            self.unless_full(written, len)?;
        }
        self.inner.failed_write.lock().take_if(|failed| *failed == (object, len));
        Ok(())
    }

    /// Has the checks repeat a write that the disk has refused, until it succeeds.
    pub(super) fn note_failed_write(&self, object: ObjectName, len: u64, error: &FsError) {
        if matches!(error.code, Code::Io | Code::NoSpace) {
            *self.inner.failed_write.lock() = Some((object, len));
        }
    }

    fn has_room_for(&self, len: u64) -> bool {
        self.room().is_ok_and(|room| room >= len + ROOM_MARGIN)
    }

    /// A full disk is not a faulty one: its free space already keeps new data away.
    fn unless_full(&self, written: Result<()>, len: u64) -> Result<()> {
        match written {
            Err(error) if error.code == Code::NoSpace && !self.has_room_for(len) => Ok(()),
            written => written,
        }
    }

    /// Writes and syncs a temporary file.
    fn probe_writing(&self, directory: &Path, len: u64) -> Result<()> {
        let named = self.temp();
        let file = disk::open_unnamed(directory).or_else(|_| File::create(named.path()));
        let written = file.and_then(|mut file| {
            io::copy(&mut io::repeat(0).take(len), &mut file)?;
            file.sync_data()
        });
        written.map_err(|e| disk::failed(format_args!("write in {}", directory.display()), &e))
    }

    /// Checks that the directories above the leaves take new entries, and has missing ones created
    /// again. Fails with `Io`.
    fn probe_directories(&self) -> Result<()> {
        let mut known = self.inner.durable_leaves.lock();
        let mut leaf = 0;
        while leaf < name::LEAVES {
            let (path, siblings) = (self.leaf_path(leaf), name::sibling_leaves(leaf));
            let above = path.parent().expect("a leaf is two levels down");
            leaf += siblings.len() as u16;
            match access(above, Access::WRITE_OK) {
                Ok(()) => {}
                Err(Errno::NOENT) => known[siblings].fill(false),
                Err(errno) => {
                    let action = format_args!("write in {}", above.display());
                    return Err(disk::failed(action, &errno.into()));
                }
            }
        }
        Ok(())
    }

    /// Lists the top directory and reads the files in it. Fails with `Io`.
    fn probe_reading(&self) -> Result<()> {
        let read = fs::read_dir(&self.inner.dir).and_then(|mut entries| {
            entries.try_for_each(|entry| match entry? {
                file if file.file_type()?.is_file() => fs::read(file.path()).map(drop),
                _ => Ok(()),
            })
        });
        read.map_err(|e| disk::failed(format_args!("read {}", self.inner.dir.display()), &e))
    }
}

fn require_writable(directory: &Path) -> Result<()> {
    // With the dot, a file in place of the directory fails too.
    access(directory.join("."), Access::WRITE_OK).map_err(|errno| {
        disk::failed(format_args!("write in {}", directory.display()), &errno.into())
    })
}

#[test]
fn regression_check_repeats_a_failed_write_until_it_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let options = super::Options { durability: crate::Durability::Strict, reserve: 0 };
    let (store, _) = ObjectStore::open(dir.path(), options).unwrap();
    let object = ObjectName { ino: dfs_core::Ino(7), born: 1, n: 0 };
    let leaf = store.leaf_path(name::leaf(object.ino));
    fs::create_dir_all(leaf.parent().unwrap()).unwrap();
    fs::write(&leaf, b"").unwrap();
    let mut writer = store.create(object, 1).unwrap();
    writer.write(b"x", crc32c::crc32c(b"x")).unwrap();
    writer.finish().unwrap_err();
    assert!(store.check_disk().is_some() && store.check_disk().is_some());
    fs::remove_file(&leaf).unwrap();
    assert!(store.check_disk().is_none());
    assert_eq!(fs::read_dir(leaf).unwrap().count(), 0);
}

#[test]
fn regression_check_finds_a_directory_that_is_unusable_or_missing() {
    let dir = tempfile::tempdir().unwrap();
    let options = super::Options { durability: crate::Durability::Strict, reserve: 0 };
    let (store, _) = ObjectStore::open(dir.path(), options).unwrap();
    let leaf = store.leaf_path(name::LEAVES - 1);
    let above = leaf.parent().unwrap();
    store.ensure_leaf(name::LEAVES - 1).unwrap();
    fs::remove_dir_all(above).unwrap();
    std::os::unix::fs::symlink(above, above).unwrap();
    assert!(store.check_disk().is_some());
    fs::remove_file(above).unwrap();
    assert!(store.check_disk().is_none());
    store.ensure_leaf(name::LEAVES - 1).unwrap();
    assert!(leaf.is_dir());
}
