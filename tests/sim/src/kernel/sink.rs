//! How the kernel handles notifications.

use super::Kernel;
use dfs_client::client::BoxFuture;
use dfs_client::kernel::StaleEntry;
use dfs_core::Ino;
use dfs_core::range::Range;
use dfs_fuse::notifier::{Epoch, Sink};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The notifier's handle to the kernel, valid while its machine runs.
pub struct KernelHandle(Weak<Kernel>);

impl KernelHandle {
    /// A handle to this kernel.
    pub fn new(kernel: &Arc<Kernel>) -> KernelHandle {
        KernelHandle(Arc::downgrade(kernel))
    }
}

impl Sink for KernelHandle {
    fn attr(&self, ino: Ino) -> bool {
        let Some(kernel) = self.0.upgrade() else { return true };
        let has = kernel.cache().forget_attr(ino);
        has || !kernel.arriving.has(ino)
    }

    fn epoch(&self) -> Epoch {
        if let Some(kernel) = self.0.upgrade() {
            kernel.cache().epoch += 1;
        }
        Epoch::Raised
    }

    fn moment(&self) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_micros(50)))
    }

    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(kernel) = self.0.upgrade() else { return };
            if !kernel.cache().has(entry.dir) {
                return;
            }
            let locks = kernel.locks(entry.dir);
            let _names = locks.inode.write().await;
            if let Some(deleted) = entry.deleted {
                let locks = kernel.locks(deleted);
                let _inode = locks.inode.write().await;
            }
            kernel.cache().forget_name(entry.dir, &entry.name);
        })
    }

    fn pages(&self, ino: Ino, range: Range) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(kernel) = self.0.upgrade() else { return };
            kernel.cache().forget_attr(ino);
            let locks = kernel.locks(ino);
            let _pages = locks.pages.write().await;
            // There is no caller to report a failed writeback to.
            let _ = kernel.write_back(ino).await;
            kernel.cache().forget_pages(ino, range);
        })
    }

    fn give(&self, _: Ino, _: &[u8]) -> bool {
        false
    }

    fn look_up<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}
