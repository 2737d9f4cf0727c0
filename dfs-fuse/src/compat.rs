//! Deprecated names and signatures of earlier releases.

use crate::attr::Numbers;
use crate::ending::Ending;
use crate::notifier::{Arriving, Device, Notifier};
use crate::registry::CacheLock;
use dfs_client::vfs::Vfs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;

#[doc(hidden)]
impl Ending {
    #[deprecated(note = "use `for_mount`")]
    pub fn new(
        (vfs, notifier, runtime): (Arc<Vfs>, Arc<Notifier>, Handle),
        lock: CacheLock,
        mountpoint: PathBuf,
    ) -> Ending {
        Ending::for_mount(vfs, notifier, runtime, lock, mountpoint)
    }
}

#[doc(hidden)]
impl Device {
    #[deprecated(note = "use `for_session`")]
    pub fn new(
        notifier: fuser::Notifier,
        device: OwnedFd,
        (numbers, arriving): (Numbers, Arc<Arriving>),
        mountpoint: PathBuf,
    ) -> Device {
        Device::for_session(notifier, device, numbers, arriving, mountpoint)
    }
}
