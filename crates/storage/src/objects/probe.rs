//! Checks that the disk of an object store still works.

use super::{ObjectStore, TEMP};
use crate::disk;
use dfs_core::{Code, Result};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::Write;
use std::pin::pin;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// A disk that takes longer to sync one block counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);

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
        let error = self.probe_writing().and_then(|()| self.probe_directories()).err()?;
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

    /// Writes and syncs one block. A full disk passes. Fails with `Io`.
    fn probe_writing(&self) -> Result<()> {
        let (directory, named) = (self.inner.dir.join(TEMP), self.temp());
        let file = disk::open_unnamed(&directory).or_else(|_| File::create(named.path()));
        let written = file.and_then(|mut file| {
            file.write_all(&[0; disk::BLOCK])?;
            file.sync_data()
        });
        match written
            .map_err(|e| disk::failed(format_args!("write in {}", directory.display()), &e))
        {
            Err(error) if error.code == Code::NoSpace => Ok(()),
            written => written,
        }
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
