//! The old names of renamed methods, and the methods that `NameServer` had before it was split
//! into components.

use crate::nameserver::coherence::holders::WatchGuard;
use crate::nameserver::coherence::promises::Promised;
use crate::nameserver::data::content::{ContentRequest, Found, HeldObjects};
use crate::nameserver::locks::record::RecordLockRequest;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::namespace::preallocation::PreallocatedRange;
use crate::nameserver::op::{MakeFile, Transaction};
use crate::nameserver::resolve::{Context, Page, Xattrs};
use crate::nameserver::session::control::StoresFor;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::snapshot::Snapshot;
use crate::nameserver::{Caller, Message, NameServer};
use crate::paths::{ExpectedEntry, Paths, Place, User};
use crate::storage::metadata::MetaStore;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::grant::Grant;
use dfs_core::lock::{Kind, Owner, RecordLock};
use dfs_core::name::Name;
use dfs_core::page::PageRequest;
use dfs_core::persistent_lock::Holders;
use dfs_core::range::Range;
use dfs_core::{Fence, Ino, Result, Seq, SessionId};
use dfs_proto::v1;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinHandle;

forward! { NameServer:
    fn hold_objects(objects: Vec<ObjectName>) -> HeldObjects = files.hold_objects;
    fn object_name(ino: Ino, born: u64, count: u32, off: u64)
        -> Result<ObjectName> = uploads.object_name;
    fn expect_file(born: u64) -> () = uploads.expect_file;
    fn file_arrived(born: u64) -> () = uploads.file_arrived;
    fn may_upload(caller: &Caller, name: ObjectName) -> Result<()> = uploads.may_upload;
    fn check_object(caller: &Caller, name: ObjectName, ino: Ino, end: u64)
        -> Result<()> = uploads.check_object;
    fn upload_done(ver: u64) -> () = uploads.end_of_any_session;
    fn watching(client: String, root: Ino, recursive: bool) -> WatchGuard = coherence.watching;
    fn release(caller: &Caller, guard: Guard) -> Result<()> = leases.release;
    fn test_lock(caller: &Caller, ino: Ino, lock: &RecordLock)
        -> Result<Option<RecordLock>> = record_locks.test_lock;
    fn standing(caller: &Caller, ino: Ino) -> Result<Holders> = persistent_locks.persistent_holders;
    fn answered(caller: &Caller) -> Result<Option<Applied>> = mutator.stored_reply;
    fn is_roomy() -> bool = mutator.has_ample_space;
    fn may_fetch(caller: &Caller, ino: Ino, name: ObjectName) -> Result<()> = access.may_fetch;
    fn confine(path: &[Name]) -> Result<Ino> = access.confine;
    fn access(caller: &Caller, ino: Ino, mask: u32) -> Result<()> = reader.access;
    fn has_client(sid: SessionId, tag: &[u8]) -> bool = sessions.has_client;
    fn clients(tag: &[u8]) -> usize = sessions.clients;
    fn reclaim(caller: &Caller, req: v1::ReclaimReq) -> Result<v1::ReclaimRep> = sessions.reclaim;
    fn reclaim_done(caller: &Caller, leader_epoch: u32) -> Result<()> = sessions.reclaim_done;
    fn attach(attach: &v1::Attach, squashed: bool, stores: StoresFor)
        -> Result<(u64, Receiver<Message>)> = sessions.attach;
    fn from_client(sid: SessionId, epoch: Seq, kind: v1::from_client::Kind)
        -> Result<()> = sessions.handle_message;
    fn detached(sid: SessionId, stream: u64) -> () = sessions.detached;
    fn farewell() -> () = sessions.close_streams;
    fn session_list() -> Vec<v1::SessionInfo> = sessions.session_list;
}

forward! { NameServer:
    async fn is_forgotten(ino: Ino) -> Result<bool> = references.is_forgotten;
    async fn content(caller: &Caller, ino: Ino, wanted: ContentRequest)
        -> Result<Found> = files.content;
    async fn acquire_with_content(caller: &Caller, lease: LeaseRequest, wanted: ContentRequest)
        -> Result<(Grant, Found)> = files.acquire_with_content;
    async fn acquire(caller: &Caller, request: LeaseRequest) -> Result<Grant> = leases.acquire;
    async fn rescue(caller: &Caller, ino: Ino, base_ver: u64, old_fence: Fence)
        -> Result<Grant> = leases.rescue;
    async fn lease_of_new(caller: &Caller, ino: Ino)
        -> Result<Option<v1::Grant>> = leases.lease_of_new;
    async fn new_upload(caller: &Caller, guard: Guard, bytes: u64)
        -> Result<u64> = uploads.new_upload;
    async fn reserve_version(sid: SessionId, fence: Option<Fence>)
        -> Result<u64> = uploads.reserve_version;
    async fn mutate_under_lease(caller: Caller, ino: Ino, mutation: Mutation)
        -> Result<Applied> = writer.mutate_under_lease;
    async fn lock_range(caller: &Caller, request: RecordLockRequest)
        -> Result<()> = record_locks.lock_range;
    async fn unlock_range(caller: &Caller, ino: Ino, owner: (Owner, Kind), range: Range)
        -> Result<()> = record_locks.unlock_range;
    async fn stand(session: &EphemeralSession, ino: Ino, write: bool, wait: Duration)
        -> Result<()> = persistent_locks.lock_persistent;
    async fn unstand(session: &EphemeralSession, ino: Ino)
        -> Result<()> = persistent_locks.unlock_persistent;
    async fn hear_all() -> Result<()> = coherence.recall_delegations;
    async fn mutate(caller: Caller, mutation: Mutation) -> Result<Applied> = mutator.mutate;
    async fn reserve(caller: &Caller, count: u32) -> Result<PreallocatedRange> = mutator.reserve;
    async fn make_file(caller: &Caller, guard: Guard, make: MakeFile, left_over: bool)
        -> Result<Applied> = mutator.make_file;
    async fn make_received(caller: &Caller, guard: Guard, make: MakeFile, left_over: bool)
        -> Result<Applied> = mutator.make_file;
    async fn lookup(caller: &Caller, dir: Ino, name: &Name)
        -> Result<(Option<Attr>, Promised)> = reader.lookup;
    async fn lookup_path(caller: &Caller, dir: Ino, path: &[Name])
        -> Result<Option<Attr>> = reader.lookup_path;
    async fn attributes(caller: &Caller, ino: Ino) -> Result<(Attr, Promised)> = reader.attributes;
    async fn extended_attributes(caller: &Caller, ino: Ino)
        -> Result<((Attr, Xattrs), Promised)> = reader.extended_attributes;
    async fn list(caller: &Caller, dir: Ino, cookie: u64, limit: usize, want_attrs: bool)
        -> Result<(Page, Promised)> = reader.list;
    async fn establish(req: v1::EstablishReq) -> Result<v1::EstablishRep> = sessions.establish;
    async fn close(caller: &Caller) -> Result<()> = sessions.close;
}

/// A whole list as one page.
const ALL: PageRequest = PageRequest { start: (0, 0), max_bytes: usize::MAX };

#[doc(hidden)]
impl NameServer {
    #[deprecated]
    pub fn beside<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.spawn_blocking(work)
    }

    #[deprecated]
    pub async fn moment<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&dyn MetaStore) -> Result<T> + Send + 'static,
    ) -> Result<(Snapshot, T)> {
        self.snapshot(read).await
    }

    dfs_core::renamed! {
        fn keep_time(self: Arc<Self>) -> impl Future<Output = ()> + Send = run_timers;
        fn keep_compact(self: Arc<Self>) -> impl Future<Output = ()> + Send = run_compaction;
    }

    #[deprecated]
    pub fn written_by(&self, caller: &Caller, transaction: &Transaction) -> BTreeSet<Ino> {
        transaction
            .written(&Context { who: &caller.who, cookie_key: &self.cookie_key() }, &*self.store)
    }

    #[deprecated]
    pub fn who_has(&self, ino: Ino, dir: Ino) -> Result<v1::WhoHasRep> {
        let (ver, holders) = self.coherence.who_has(ino, dir, ALL)?;
        Ok(v1::WhoHasRep { ver, holders: holders.entries, ..v1::WhoHasRep::default() })
    }

    #[deprecated]
    pub fn touched(&self, ino: Ino, extents: &[Extent]) {
        self.compactor.note_written(ino, extents.iter().map(|extent| extent.range));
    }

    #[deprecated]
    pub fn grant_list(&self) -> Vec<v1::GrantInfo> {
        self.lock_list.grant_page(ALL).entries
    }

    #[deprecated]
    pub fn lock_list(&self) -> Vec<v1::LockInfo> {
        self.lock_list.lock_page(ALL).entries
    }
}

forward! { Paths:
    async fn stand(user: &User, ino: Ino, write: bool, wait: Duration)
        -> Result<()> = lock_persistent;
    async fn unstand(user: &User, ino: Ino) -> Result<()> = unlock_persistent;
    async fn standing(user: &User, ino: Ino) -> Result<Holders> = persistent_holders;
    async fn remove_seen(user: &User, place: &Place, seen: ExpectedEntry)
        -> Result<()> = remove_expected;
}

#[doc(hidden)]
impl WatchGuard {
    #[deprecated]
    pub fn told<'a>(&self, attrs: impl Iterator<Item = &'a Attr>) {
        self.record_sent(attrs);
    }
}

#[doc(hidden)]
impl EphemeralSession {
    dfs_core::renamed! {
        fn enter(server: &Arc<NameServer>, who: Credentials, name: &str) -> Result<Self> = open;
        fn enter_as_is(server: &Arc<NameServer>, who: Credentials, name: &str)
            -> Result<Self> = open_unsquashed;
    }

    #[deprecated]
    pub async fn ask<T, Reply: Future<Output = Result<T>>>(
        &self,
        call: impl FnMut(Caller) -> Reply,
    ) -> Result<T> {
        self.retry(call).await
    }
}
