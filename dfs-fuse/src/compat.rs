//! Deprecated names and signatures of earlier releases.

use crate::attr::IdMap;
use crate::cache::registry::CacheLock;
use crate::driver::{Diagnostics, Driver, EntryBuilder};
use crate::lifecycle::shutdown::Shutdown;
use crate::notifier::{Device, Notifier, RecentInodes};
use crate::requests::busy_poll::{BusyPoll, RequestGuard};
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
        pub use crate::lifecycle::control::{
            ControlServer as Asked, ListenerGuard as Listening, *,
        };
    }

    #[doc(hidden)]
    #[deprecated(note = "use `shutdown`")]
    pub mod ending {
        pub use crate::lifecycle::shutdown::{Shutdown as Ending, *};
    }

    #[doc(hidden)]
    #[deprecated(note = "use `utab`")]
    pub mod note {
        pub use crate::mount::utab::{add as leave, *};
    }

    #[doc(hidden)]
    #[deprecated(note = "use `location`")]
    pub mod place {
        pub use crate::cache::location::{CacheLocation as Place, *};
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

impl BusyPoll {
    dfs_core::renamed! {
        fn asked(self: &Self, tid: u32, op: &str) -> RequestGuard<'_> = request_read;
    }
}

impl Driver {
    dfs_core::renamed! {
        fn insight(self: &Self) -> Diagnostics = diagnostics;
        fn entering(self: &Self) -> EntryBuilder = entry_builder;
    }
}

impl RecentInodes {
    dfs_core::renamed! {
        fn told(self: &Self, ino: Ino) = record_sent;
    }
}
