//! Deprecated names of earlier releases.
//!
//! A renamed item of a module that kept its name is re-exported at the end of that module.

use crate::access::{Credentials, OwnerMap, Privilege};
use crate::attr::Attr;
use crate::callback::Item;
use crate::file_lock::{FileLocks, Token};
use crate::fsck::{Inconsistency, ObjectUse};
use crate::inode_state::InodeState;
use crate::open_mode::OpenMode;
use crate::persistent_lock::{Holders, Owner};
use crate::range::Range;
use crate::session::SessionTable;
use crate::stores::{Allocation, Clock, MemberReport, Members};
use crate::sync::RemoteState;
use crate::{BootTime, Fence, Result};
use std::time::Duration;

#[deprecated = "use `early_upload`"]
#[doc(hidden)]
pub mod ahead {
    pub use crate::early_upload::EarlyUploads as Ahead;
    pub use crate::early_upload::*;
}

#[deprecated = "use `new_inode`"]
#[doc(hidden)]
pub mod birth {
    pub use crate::new_inode::*;
}

#[deprecated = "use `data_dir`"]
#[doc(hidden)]
pub mod data_folder {
    pub use crate::data_dir::*;
}

#[deprecated = "use `persistent_lock`"]
#[doc(hidden)]
pub mod standing {
    pub use crate::persistent_lock::*;
}

#[deprecated = "use `callback`"]
#[doc(hidden)]
pub mod hub {
    pub use crate::callback::CallbackManager as Hub;
    pub use crate::callback::*;
}

impl OwnerMap {
    crate::renamed! {
        fn to_here(self: &Self, uid: u32, gid: u32) -> (u32, u32) = to_local;
        fn user_to_there(self: &Self, uid: u32) -> u32 = user_to_server;
        fn group_to_there(self: &Self, gid: u32) -> u32 = group_to_server;
    }
}

impl<T> FileLocks<T> {
    crate::renamed! {
        fn give_back(self: &mut Self, now: BootTime, token: Token, uid: u32) -> Result<T> = release;
    }
}

impl Holders {
    crate::renamed! {
        fn give_back(self: &mut Self, owner: &Owner) -> bool = release;
    }
}

impl ObjectUse {
    crate::renamed! {
        fn hurt_by(self: &Self, bad: Range, what: &'static str)
            -> Option<Inconsistency> = affected_by;
    }
}

impl Clock {
    crate::renamed! {
        fn draw(self: &mut Self) -> Allocation = allocate;
    }
}

impl Members {
    crate::renamed! {
        fn tell(self: &mut Self, now: BootTime) -> Vec<MemberReport> = gossip;
    }
}

impl InodeState {
    crate::renamed! {
        fn adrift(commit_every: Duration, fence: Fence) -> InodeState = recovered_dirty;
    }
}

impl Credentials {
    crate::renamed! {
        fn may_to(self: &Self, privilege: Privilege, attr: &Attr) -> bool = has_privilege_on;
    }
}

impl Item {
    crate::renamed! {
        fn uses_up(self: &Self) -> bool = ends_promise;
    }
}

impl OpenMode {
    crate::renamed! {
        fn lasts(self: &mut Self) = close_wait_expired;
    }
}

impl SessionTable {
    crate::renamed! {
        fn heard_until(self: &Self, now: BootTime) -> Option<BootTime> = oldest_contact;
    }
}

impl RemoteState {
    crate::renamed! {
        fn is_still(self: &Self, there: &RemoteState) -> Option<bool> = matches_baseline;
    }
}

/// Defines the deprecated old names of synchronous methods in an `impl` block.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed {
    ($(fn $old:ident($($arg:ident: $kind:ty),*) $(-> $result:ty)? = $new:ident;)+) => {$(
        #[deprecated = concat!("use `", stringify!($new), "`")]
        #[doc(hidden)]
        pub fn $old($($arg: $kind),*) $(-> $result)? {
            Self::$new($($arg),*)
        }
    )+};
}
