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

    #[deprecated(note = "use `reported_name`")]
    pub fn told_name(&self, dir: Ino, name: &Name) -> Option<Attr> {
        self.reported_name(dir, name)
    }

    #[deprecated(note = "use `reported_directories`")]
    pub fn told_directories(&self, push: &v1::Inval) -> (Vec<Ino>, Vec<(Ino, Name)>) {
        self.reported_directories(push)
    }

    #[deprecated(note = "use `stamp`")]
    pub fn asked(&self) -> RequestStamp {
        self.stamp()
    }

    #[deprecated(note = "use `share_listing`")]
    pub fn lend_listing(&self, dir: Ino, id: u64) -> bool {
        self.share_listing(dir, id)
    }

    #[deprecated(note = "use `share_attr`")]
    pub fn lend_attr(&self, ino: Ino, ttl: Duration) -> Option<Attr> {
        self.share_attr(ino, ttl)
    }

    #[deprecated(note = "use `share_acls`")]
    pub fn lend_acls(&self, ino: Ino) -> bool {
        self.share_acls(ino)
    }

    #[deprecated(note = "use `share_name`")]
    pub fn lend_name(&self, dir: Ino, name: &Name, target: Target, ttl: Duration) -> bool {
        self.share_name(dir, name, target, ttl)
    }

    #[deprecated(note = "use `record_location`")]
    pub fn saw(&self, dir: Ino, name: &Name, target: Target) {
        self.record_location(dir, name, target);
    }

    #[deprecated(note = "use `demote`")]
    pub fn cheap(&self, ino: Ino) {
        self.demote(ino);
    }

    #[deprecated(note = "use `kernel_view`")]
    pub fn believed(&self, since: BootTime) -> Stale {
        self.kernel_view(since)
    }

    #[deprecated(note = "use `release_promises`")]
    pub fn give_up(&self, count: usize) -> ReleasedPromises {
        self.release_promises(count)
    }

    #[deprecated(note = "use `forget_releases`")]
    pub fn heard_all(&self) {
        self.forget_releases();
    }

    #[deprecated(note = "use `release_confirmed`")]
    pub fn heard(&self, attrs: &[Ino], dirs: &[Ino]) {
        self.release_confirmed(attrs, dirs);
    }

    #[deprecated(note = "use `confirm_mkdir`")]
    pub fn told_directory(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        attr: Attr,
    ) -> Stale {
        self.confirm_mkdir(stamp, mark, dir, name, attr)
    }

    #[deprecated(note = "use `undo_mkdir`")]
    pub fn unmade_directory(&self, dir: Ino, name: &Name, ino: Ino) -> Stale {
        self.undo_mkdir(dir, name, ino)
    }

    #[deprecated(note = "use `confirm_set_attr`")]
    pub fn changed_early(&self, stamp: RequestStamp, mark: &v1::Mark, attr: Attr, number: u64) {
        self.confirm_set_attr(stamp, mark, attr, number);
    }

    #[deprecated(note = "use `undo_set_attr`")]
    pub fn not_changed(&self, dir: Ino, number: u64) {
        self.undo_set_attr(dir, number);
    }

    #[deprecated(note = "use `undo_link`")]
    pub fn not_named(&self, naming: &LinkOrRename, number: u64) {
        self.undo_link(naming, number);
    }

    #[deprecated(note = "use `mark_shared`")]
    pub fn leaves_home(&self, ino: Ino) {
        self.mark_shared(ino);
    }

    #[deprecated(note = "use `is_being_removed`")]
    pub fn is_leaving(&self, dir: Ino, name: &Name) -> bool {
        self.is_being_removed(dir, name)
    }

    #[deprecated(note = "use `confirm_create`")]
    pub fn told(&self, stamp: RequestStamp, mark: &v1::Mark, dir: Attr, name: &Name, attr: Attr) {
        self.confirm_create(stamp, mark, dir, name, attr);
    }

    #[deprecated(note = "use `undo_create`")]
    pub fn unmade(&self, dir: Ino, name: &Name, ino: Ino) {
        self.undo_create(dir, name, ino);
    }
}

#[doc(hidden)]
impl HeldLocks {
    #[deprecated(note = "use `reclaim_state`")]
    pub fn restate(&self) -> Vec<v1::ReclaimLock> {
        self.reclaim_state()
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

#[doc(hidden)]
impl Cache {
    #[deprecated(note = "use `force_room`")]
    pub fn squeeze(&self, bytes: u64) -> Result<RoomOutcome> {
        self.force_room(bytes)
    }

    #[deprecated(note = "use `evict_clean`")]
    pub fn give_up_clean(&self, ino: Ino) -> Result<u64> {
        self.evict_clean(ino)
    }
}

#[doc(hidden)]
impl WorkingFile {
    #[deprecated(note = "use `enter_passthrough`")]
    pub fn lend(&self) -> Result<bool> {
        self.enter_passthrough()
    }

    #[deprecated(note = "use `leave_passthrough`")]
    pub fn take_back(&self) {
        self.leave_passthrough();
    }

    #[deprecated(note = "use `is_passthrough`")]
    pub fn is_lent(&self) -> bool {
        self.is_passthrough()
    }

    #[deprecated(note = "use `write_buffered`")]
    pub fn write_soon(&self, off: u64, data: &[u8]) -> Result<()> {
        self.write_buffered(off, data)
    }

    #[deprecated(note = "use `apply_buffered`")]
    pub fn settle_soon(&self) -> Result<()> {
        self.apply_buffered()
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
        async fn look_from_outside(self: &Self) = refresh_root;
    }
}
