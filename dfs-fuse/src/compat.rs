//! Deprecated names and signatures of earlier releases, for programs and for log filters.

use crate::attr::IdMap;
use crate::busy_poll::{BusyPoll, RequestGuard};
use crate::driver::{Diagnostics, Driver, EntryBuilder};
use crate::notifier::{Device, Notifier, RecentInodes};
use crate::registry::CacheLock;
use crate::shutdown::Shutdown;
use dfs_client::vfs::Vfs;
use dfs_core::Ino;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The modules that were renamed.
pub(crate) mod modules {
    #[doc(hidden)]
    #[deprecated(note = "use `control`")]
    pub mod asked {
        pub use crate::control::{ControlServer as Asked, ListenerGuard as Listening, *};
    }

    #[doc(hidden)]
    #[deprecated(note = "use `shutdown`")]
    pub mod ending {
        pub use crate::shutdown::{Shutdown as Ending, *};
    }

    #[doc(hidden)]
    #[deprecated(note = "use `utab`")]
    pub mod note {
        pub use crate::utab::{add as leave, *};
    }

    #[doc(hidden)]
    #[deprecated(note = "use `location`")]
    pub mod place {
        pub use crate::location::{CacheLocation as Place, *};
    }
}

/// Declares the old names of one module's items. It is a macro so that the module need not import
/// this one, which would be an import cycle.
macro_rules! deprecated_names {
    (attr) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::IdMap as Numbers;
    };
    (busy_poll) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::RequestGuard as Turn;
    };
    (driver) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::{Diagnostics as Insight, EntryBuilder as Entering};
    };
    (mounting) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::OwnMount as Own;
    };
    (notifier) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::RecentInodes as Arriving;
    };
    (waitlist) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::{CHECK_AFTER as PATIENCE, Registration as Place, WaitingRequest as Waiting};
    };
}

#[doc(hidden)]
impl Shutdown {
    #[deprecated(note = "use `for_mount`")]
    pub fn new(
        (vfs, notifier, runtime): (Arc<Vfs>, Arc<Notifier>, Handle),
        lock: CacheLock,
        mountpoint: PathBuf,
    ) -> Shutdown {
        Shutdown::for_mount(vfs, notifier, runtime, lock, mountpoint)
    }
}

#[doc(hidden)]
impl Device {
    #[deprecated(note = "use `for_session`")]
    pub fn new(
        notifier: fuser::Notifier,
        device: OwnedFd,
        (numbers, recent_inodes): (IdMap, Arc<RecentInodes>),
        mountpoint: PathBuf,
    ) -> Device {
        Device::for_session(notifier, device, numbers, recent_inodes, mountpoint)
    }
}

#[doc(hidden)]
impl BusyPoll {
    #[deprecated(note = "use `request_read`")]
    pub fn asked(&self, tid: u32, op: &str) -> RequestGuard<'_> {
        self.request_read(tid, op)
    }
}

#[doc(hidden)]
impl Driver {
    #[deprecated(note = "use `diagnostics`")]
    pub fn insight(&self) -> Diagnostics {
        self.diagnostics()
    }

    #[deprecated(note = "use `entry_builder`")]
    pub fn entering(&self) -> EntryBuilder {
        self.entry_builder()
    }
}

#[doc(hidden)]
impl RecentInodes {
    #[deprecated(note = "use `record_sent`")]
    pub fn told(&self, ino: Ino) {
        self.record_sent(ino);
    }
}

/// Old paths of modules that log, and their current ones.
const MOVED: &[(&str, &str)] = &[
    ("dfs_client::content::commit::create", "dfs_client::content::commit::sender"),
    ("dfs_client::content::file::closed", "dfs_client::content::orphans"),
    ("dfs_client::content::read::advance", "dfs_client::content::read::revalidate"),
    ("dfs_client::content::write::early_upload", "dfs_client::content::commit::upload::early"),
    ("dfs_client::vfs::outside", "dfs_client::vfs::mount_point"),
    ("dfs_fuse::asked", "dfs_fuse::control"),
    ("dfs_fuse::ending", "dfs_fuse::shutdown"),
    ("dfs_fuse::note", "dfs_fuse::utab"),
];

/// A `log=` filter with current module paths in place of old ones.
pub(crate) fn current_log_filter(filter: &str) -> String {
    let current = |directive: &str| {
        let target = directive.split(['=', '[']).next().unwrap_or_default().trim();
        match MOVED.iter().find(|(old, _)| *old == target) {
            Some((old, new)) => directive.replacen(old, new, 1),
            None => directive.to_owned(),
        }
    };
    filter.split(',').map(current).collect::<Vec<_>>().join(",")
}

#[test]
fn log_filters_of_earlier_releases_select_the_same_code() {
    let old = "warn, dfs_fuse::asked=debug,dfs_fuse::note,dfs_fuse::notifier=off";
    let new = "warn, dfs_fuse::control=debug,dfs_fuse::utab,dfs_fuse::notifier=off";
    assert_eq!(current_log_filter(old), new);
    assert_eq!(current_log_filter("info"), "info");
}
