//! Finds the working directories on a mount, which the kernel does not report, so that they keep
//! following the renames of other clients (`docs/internals/design/kernel.md`).

use crate::attr::IdMap;
use dfs_client::vfs::Vfs;
use fuser::INodeNo;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time from a loss of promises to the search. It bounds the cost while the cache evicts.
const DELAY: Duration = Duration::from_millis(500);

/// Runs until the process ends. `device` is the mount's number as `MAJOR:MINOR`.
pub(crate) async fn follow(vfs: Arc<Vfs>, numbers: IdMap, device: String) {
    loop {
        vfs.client().until_promises_are_lost().await;
        tokio::time::sleep(DELAY).await;
        let device = device.clone();
        for dir in dfs_threads::spawn_blocking(move || find(&device)).await.unwrap_or_default() {
            vfs.client().follow_directory(numbers.from_kernel(INodeNo(dir))).await;
        }
    }
}

/// The inode numbers of the working directories that visible processes have on a device.
fn find(device: &str) -> BTreeSet<u64> {
    // No file system is asked, neither this one nor one that hangs.
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
    super::directories()
        .filter_map(|process| statx(CWD, process.join("cwd"), flags, StatxFlags::INO).ok())
        .filter(|dir| format!("{}:{}", dir.stx_dev_major, dir.stx_dev_minor) == device)
        .map(|dir| dir.stx_ino)
        .collect()
}
