//! Deprecated names of earlier releases.
//!
//! A renamed item of a module that kept its name is re-exported at the end of that module.

use crate::access::OwnerMap;
use crate::file_lock::{FileLocks, Token};
use crate::fsck::{Inconsistency, ObjectUse};
use crate::persistent_lock::{Holders, Owner};
use crate::range::Range;
use crate::stores::{Allocation, Clock, MemberReport, Members};
use crate::{BootTime, Result};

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
    #[deprecated = "use `to_local`"]
    #[doc(hidden)]
    pub fn to_here(&self, uid: u32, gid: u32) -> (u32, u32) {
        self.to_local(uid, gid)
    }

    #[deprecated = "use `user_to_server`"]
    #[doc(hidden)]
    pub fn user_to_there(&self, uid: u32) -> u32 {
        self.user_to_server(uid)
    }

    #[deprecated = "use `group_to_server`"]
    #[doc(hidden)]
    pub fn group_to_there(&self, gid: u32) -> u32 {
        self.group_to_server(gid)
    }
}

impl<T> FileLocks<T> {
    #[deprecated = "use `release`"]
    #[doc(hidden)]
    pub fn give_back(&mut self, now: BootTime, token: Token, uid: u32) -> Result<T> {
        self.release(now, token, uid)
    }
}

impl Holders {
    #[deprecated = "use `release`"]
    #[doc(hidden)]
    pub fn give_back(&mut self, owner: &Owner) -> bool {
        self.release(owner)
    }
}

impl ObjectUse {
    #[deprecated = "use `affected_by`"]
    #[doc(hidden)]
    pub fn hurt_by(&self, bad: Range, what: &'static str) -> Option<Inconsistency> {
        self.affected_by(bad, what)
    }
}

impl Clock {
    #[deprecated = "use `allocate`"]
    #[doc(hidden)]
    pub fn draw(&mut self) -> Allocation {
        self.allocate()
    }
}

impl Members {
    #[deprecated = "use `gossip`"]
    #[doc(hidden)]
    pub fn tell(&mut self, now: BootTime) -> Vec<MemberReport> {
        self.gossip(now)
    }
}
