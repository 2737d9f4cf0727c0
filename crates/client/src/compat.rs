//! Deprecated names and signatures of earlier releases.

use crate::cache::{Cache, RoomOutcome, WorkingFile};
use crate::config::Wire;
use crate::locks::HeldLocks;
use crate::metadata::{LinkOrRename, Metadata, ReleasedPromises, RequestStamp, Stale, Target};
use crate::recovered::RecoveryArea;
use crate::rpc::Rpc;
use crate::transport::{reach, secured};
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::extent::ObjectName;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Ino, Result};
use dfs_proto::v1;
use hyper_util::rt::TokioIo;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;
use tonic::transport::Uri;
use tower::{Service, service_fn};

/// Declares the old names of one module's items. It is a macro so that the module need not import
/// this one, which would be an import cycle.
macro_rules! deprecated_names {
    (root) => {
        #[doc(hidden)]
        pub use self::direct_send as sending;
    };
    (cache) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::{CachedFile as Cached, SweepReport as Swept, UploadedRange as Sent};
    };
    (home) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::UnusedCache as Unused;
    };
    (client) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::{BoxFuture as Later, ReclaimState as Restated};
    };
    (config) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::RetryPolicy as Patience;
    };
    (metadata) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::{
            LinkOrRename as Naming, NameChange as Renamed, ReleasedPromises as GivenUp,
            RequestStamp as Asked,
        };
    };
    (rpc) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::Requester as Asker;
    };
    (transport) => {
        #[deprecated]
        #[doc(hidden)]
        pub use {self::TicketAuthenticator as Introducer, $crate::compat::tcp};
    };
    (vfs) => {
        #[deprecated]
        #[doc(hidden)]
        pub use self::Requester as Asker;
    };
}

/// A connector that connects to `server`, whatever the URI says.
pub fn tcp(
    server: &str,
) -> impl Service<Uri, Response = TokioIo<Box<dyn Wire>>, Error = io::Error, Future: Send> + Send + use<>
{
    let server = server.to_owned();
    service_fn(move |_: Uri| {
        let server = server.clone();
        async move {
            let stream = reach(&server).await?;
            Ok(TokioIo::new(secured(&server, stream).await?))
        }
    })
}

#[doc(hidden)]
impl Metadata {
    #[deprecated(note = "use `begin_removal`")]
    pub fn remove_early(
        &self,
        (dir, name): (Ino, &Name),
        victim: Ino,
        (at, open): (Timestamp, bool),
        may: impl FnOnce(&Attr, &Attr) -> bool,
    ) -> Option<u64> {
        self.begin_removal(dir, name, victim, at, open, may)
    }

    #[deprecated(note = "use `confirm_removal`")]
    pub fn removed_early(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        (gone, number): (Attr, u64),
    ) {
        self.confirm_removal(stamp, mark, dir, name, gone, number);
    }

    #[deprecated(note = "use `undo_removal`")]
    pub fn not_removed(&self, dir: Ino, name: &Name, (victim, number): (Ino, u64)) {
        self.undo_removal(dir, name, victim, number);
    }

    #[deprecated(note = "use `confirm_link`")]
    pub fn named_early(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        naming: &LinkOrRename,
        dir: Attr,
        (attr, number): (Attr, u64),
    ) {
        self.confirm_link(stamp, mark, naming, dir, attr, number);
    }

    dfs_core::renamed! {
        fn told_name(self: &Self, dir: Ino, name: &Name) -> Option<Attr> = reported_name;
        fn told_directories(self: &Self, push: &v1::Inval)
            -> (Vec<Ino>, Vec<(Ino, Name)>) = reported_directories;
        fn asked(self: &Self) -> RequestStamp = stamp;
        fn lend_listing(self: &Self, dir: Ino, id: u64) -> bool = share_listing;
        fn lend_attr(self: &Self, ino: Ino, ttl: Duration) -> Option<Attr> = share_attr;
        fn lend_acls(self: &Self, ino: Ino) -> bool = share_acls;
        fn lend_name(self: &Self, dir: Ino, name: &Name, target: Target, ttl: Duration)
            -> bool = share_name;
        fn saw(self: &Self, dir: Ino, name: &Name, target: Target) = record_location;
        fn cheap(self: &Self, ino: Ino) = demote;
        fn believed(self: &Self, since: BootTime) -> Stale = kernel_view;
        fn give_up(self: &Self, count: usize) -> ReleasedPromises = release_promises;
        fn heard_all(self: &Self) = forget_releases;
        fn heard(self: &Self, attrs: &[Ino], dirs: &[Ino]) = release_confirmed;
        fn told_directory(self: &Self, stamp: RequestStamp, mark: &v1::Mark, dir: Attr,
            name: &Name, attr: Attr) -> Stale = confirm_mkdir;
        fn unmade_directory(self: &Self, dir: Ino, name: &Name, ino: Ino) -> Stale = undo_mkdir;
        fn changed_early(self: &Self, stamp: RequestStamp, mark: &v1::Mark, attr: Attr, number: u64)
            = confirm_set_attr;
        fn not_changed(self: &Self, dir: Ino, number: u64) = undo_set_attr;
        fn not_named(self: &Self, naming: &LinkOrRename, number: u64) = undo_link;
        fn leaves_home(self: &Self, ino: Ino) = mark_shared;
        fn is_leaving(self: &Self, dir: Ino, name: &Name) -> bool = is_being_removed;
        fn told(self: &Self, stamp: RequestStamp, mark: &v1::Mark, dir: Attr, name: &Name,
            attr: Attr) = confirm_create;
        fn unmade(self: &Self, dir: Ino, name: &Name, ino: Ino) = undo_create;
    }
}

impl HeldLocks {
    dfs_core::renamed! {
        fn restate(self: &Self) -> Vec<v1::ReclaimLock> = reclaim_state;
    }
}

#[doc(hidden)]
impl Rpc {
    #[deprecated(note = "use `read_object_range`")]
    pub async fn read_object(
        &self,
        creds: &Credentials,
        (file, name): (Ino, ObjectName),
        off: u64,
        len: u64,
    ) -> Result<Bytes> {
        self.read_object_range(creds, file, name, off, len).await
    }

    #[deprecated(note = "use `read_object_pieces`")]
    pub async fn read_object_in_pieces(
        &self,
        creds: &Credentials,
        (file, name): (Ino, ObjectName),
        off: u64,
        len: u64,
    ) -> Result<Vec<Bytes>> {
        self.read_object_pieces(creds, file, name, off, len).await
    }
}

impl Cache {
    dfs_core::renamed! {
        fn squeeze(self: &Self, bytes: u64) -> Result<RoomOutcome> = force_room;
        fn give_up_clean(self: &Self, ino: Ino) -> Result<u64> = evict_clean;
    }
}

impl WorkingFile {
    dfs_core::renamed! {
        fn lend(self: &Self) -> Result<bool> = enter_passthrough;
        fn take_back(self: &Self) = leave_passthrough;
        fn is_lent(self: &Self) -> bool = is_passthrough;
        fn write_soon(self: &Self, off: u64, data: &[u8]) -> Result<()> = write_buffered;
        fn settle_soon(self: &Self) -> Result<()> = apply_buffered;
    }
}

// The standard mutexes of release aa3fa6a implied these.
impl RefUnwindSafe for Cache {}
impl RefUnwindSafe for RecoveryArea {}
impl RefUnwindSafe for WorkingFile {}
impl UnwindSafe for Cache {}
impl UnwindSafe for WorkingFile {}

impl crate::vfs::Vfs {
    dfs_core::renamed! {
        fn is_away(self: &Self) -> bool = is_unreachable;
    }

    #[deprecated = "use `refresh_root`"]
    #[doc(hidden)]
    pub async fn look_from_outside(&self) {
        self.refresh_root().await
    }
}
