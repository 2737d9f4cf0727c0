//! The old names of renamed methods.

use crate::auth::{Acceptor, Connection, Member, Peer, Security, UnauthenticatedSlot};
use crate::cluster::{Cluster, Replicas};
use crate::coordination::LeaderLease;
use crate::nameserver::coherence::holders::WatchGuard;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::{Caller, NameServer};
use crate::paths::{ExpectedEntry, Paths, Place, User};
use crate::storeserver::{FileStore, Guard, Reporter};
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::persistent_lock::Holders;
use dfs_core::{Ino, Result};
use dfs_proto::v1;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};

forward! { Acceptor:
    fn asks() -> bool = authenticates;
    fn stranger(address: IpAddr) -> Option<UnauthenticatedSlot> = unauthenticated;
}

forward! { Acceptor:
    async fn meet(stream: TcpStream, address: IpAddr) -> Option<Connection> = accept;
    async fn meet_local(stream: UnixStream) -> Option<Connection> = accept_local;
}

forward! { Security: fn look_again() -> () = reload_members; }
forward! { Member: fn is_vouched_for() -> bool = is_external; }
forward! { Peer: fn is_to_be_noted() -> bool = should_audit; }
forward! { LeaderLease: fn is_sure() -> bool = is_valid; }
forward! { FileStore: fn take_stock() -> Result<()> = load_index; }
forward! { Replicas: fn has(own: Arc<FileStore>) -> () = set_own_store; }
forward! { Guard: fn told(trust: Option<v1::Trust>) -> () = update; }
forward! { Reporter: fn tell(copy: v1::Copy) -> () = report; }
forward! { Reporter: async fn where_is(path: &str) -> Result<v1::DoReadRep> = locate; }

forward! { Paths:
    async fn stand(user: &User, ino: Ino, write: bool, wait: Duration)
        -> Result<()> = lock_persistent;
    async fn unstand(user: &User, ino: Ino) -> Result<()> = unlock_persistent;
    async fn standing(user: &User, ino: Ino) -> Result<Holders> = persistent_holders;
    async fn remove_seen(user: &User, place: &Place, seen: ExpectedEntry)
        -> Result<()> = remove_expected;
}

#[doc(hidden)]
impl Peer {
    #[deprecated]
    pub fn call(&self, server: &NameServer, caller: Caller) -> Caller {
        crate::api::caller::authorize(self, server, caller)
    }

    dfs_core::renamed! { fn stranger(binding: Option<[u8; 32]>) -> Peer = unauthenticated; }
}

#[doc(hidden)]
impl FileStore {
    #[deprecated]
    pub async fn beside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&FileStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.spawn_blocking(work).await
    }

    #[deprecated = "use `entries`"]
    #[doc(hidden)]
    pub async fn some(self: &Arc<Self>, names: Vec<String>) -> Result<Vec<v1::Copy>> {
        self.entries(names).await
    }
}

#[doc(hidden)]
impl Cluster {
    #[deprecated]
    pub async fn got(self: &Arc<Self>, store: &str, copy: v1::Copy, is_new: bool) -> Result<()> {
        self.record_replica(store, copy, is_new).await
    }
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

impl Peer {
    dfs_core::renamed! {
        fn anybody() -> Peer = trusted;
    }
}
