//! A name server and its clients for unit tests, without a network.

use crate::clock::{Clock, SystemClock};
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{self, Op};
use crate::nameserver::{Caller, Message, NameServer, Settings, StoresFor};
use crate::storage::metadata::{Durability, MemoryStore};
use crate::storage::objects::{ObjectStore, Options};
use dfs_core::access::Credentials;
use dfs_core::attr::SetAttr;
use dfs_core::negotiate::DELEGATION;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Ino, OpId, Result};
use dfs_proto::v1::{self, from_client, from_server, inval_item::What};
use std::cell::Cell;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// A clock that only the test advances, so that no session lapses however slowly the test runs.
pub struct ManualClock(Mutex<BootTime>);

impl ManualClock {
    pub fn advance(&self, time: Duration) {
        let mut now = self.0.lock().unwrap();
        *now = *now + time;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> BootTime {
        *self.0.lock().unwrap()
    }

    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }
}

/// A session of one user.
pub struct Client {
    pub server: Arc<NameServer>,
    pub caller: Caller,
    last_op: Cell<u64>,
}

impl Client {
    pub async fn attach(server: &Arc<NameServer>, who: Credentials) -> (Client, Receiver<Message>) {
        let (id, features) = (vec![who.uid as u8 + 1; 16], vec![DELEGATION.into()]);
        let hello = v1::EstablishReq {
            uuid: id.clone().into(),
            verifier: id.into(),
            min_protocol: 1,
            max_protocol: 1,
            ..Default::default()
        };
        let v1::EstablishRep { sid, epoch, .. } = server.sessions.establish(hello).await.unwrap();
        let attach = v1::Attach { sid, epoch, features, ..Default::default() };
        let (_, pushes) = server.sessions.attach(&attach, false, StoresFor::All).unwrap();
        let caller =
            Caller { who, ..server.caller(&v1::Caller { sid, epoch, ..Default::default() }) };
        (Client { server: server.clone(), caller, last_op: Cell::new(0) }, pushes)
    }

    /// Executes a change and returns its inode.
    pub async fn mutate(&self, op: impl Op + 'static) -> Result<Ino> {
        self.last_op.set(self.last_op.get() + 1);
        let caller = Caller { op: OpId(self.last_op.get()), ..self.caller.clone() };
        let applied = self.server.mutator.mutate(caller, Mutation::new(op)).await?;
        Ok(applied.outcome.object.unwrap().ino)
    }

    /// Acknowledges all pushes. A pending change of mode is sent when its inode is recalled.
    pub async fn acknowledge(&self, mut pushes: Receiver<Message>, pending: Option<(Ino, u32)>) {
        while let Some(Message { kind, push: number }) = pushes.recv().await {
            let Some(from_server::Kind::Inval(inval)) = kind else { continue };
            if let Some((ino, mode)) = pending
                && inval.items.iter().any(|item| item.what == Some(What::Undelegate(ino.0)))
            {
                let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
                self.mutate(op::SetAttributes { ino, set, opened: false, at: None }).await.unwrap();
            }
            let ack = from_client::Kind::Ack(v1::Ack { number, ..Default::default() });
            self.server.sessions.handle_message(self.caller.sid, self.caller.epoch, ack).unwrap();
        }
    }
}

/// Starts a server with its metadata in memory and its objects in `dir`.
pub fn start(dir: &Path) -> (Arc<NameServer>, Arc<ManualClock>) {
    let durability = Durability::Relaxed;
    let (objects, _) = ObjectStore::open(dir, Options { durability, reserve: 0 }).unwrap();
    let settings = Settings {
        durability,
        lock_pool: 16,
        root_squash: false,
        reserve_bytes: 0,
        threads: Default::default(),
        root: Default::default(),
        followed: false,
    };
    let clock = Arc::new(ManualClock(Mutex::new(SystemClock.now())));
    let store = Arc::new(MemoryStore::new());
    (NameServer::start(store, Arc::new(objects), clock.clone(), settings).unwrap(), clock)
}
