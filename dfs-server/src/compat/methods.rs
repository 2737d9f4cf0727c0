//! The old names of renamed methods.

use crate::auth::{Acceptor, Connection, Member, Peer, Security, UnauthenticatedSlot};
use crate::cluster::{Cluster, Replicas};
use crate::coordination::LeaderLease;
use crate::nameserver::{Caller, NameServer};
use crate::storeserver::{FileStore, Guard, Reporter};
use dfs_core::Result;
use dfs_proto::v1;
use std::net::IpAddr;
use std::sync::Arc;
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

impl Peer {
    dfs_core::renamed! {
        fn anybody() -> Peer = trusted;
    }
}
