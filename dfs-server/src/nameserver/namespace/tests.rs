//! Denials while the delegate of an inode has a pending `chmod`.

use crate::clock::{Clock, SystemClock};
use crate::nameserver::data::content::ContentRequest;
use crate::nameserver::locks::record::RecordLockRequest;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{self, Op};
use crate::nameserver::{Caller, Message, NameServer, Settings, StoresFor, resolve};
use crate::storage::metadata::{Durability, MemoryStore};
use crate::storage::objects::{ObjectStore, Options};
use dfs_core::access::{Credentials, Openers, READ};
use dfs_core::attr::SetAttr;
use dfs_core::lock::{Kind, Owner, RecordLock};
use dfs_core::name::Name;
use dfs_core::negotiate::DELEGATION;
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, Ino, OpId, Result};
use dfs_proto::v1::{self, from_client, from_server, inval_item::What};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// No session lapses, however slowly a test runs.
struct StoppedClock(BootTime);

impl Clock for StoppedClock {
    fn now(&self) -> BootTime {
        self.0
    }

    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }
}

/// A session of one user.
struct Client {
    server: Arc<NameServer>,
    caller: Caller,
    last_op: Cell<u64>,
}

impl Client {
    async fn attach(server: &Arc<NameServer>, who: Credentials) -> (Client, Receiver<Message>) {
        let (id, features) = (vec![who.uid as u8 + 1; 16], vec![DELEGATION.into()]);
        let hello = v1::EstablishReq {
            uuid: id.clone().into(),
            verifier: id.into(),
            min_protocol: 1,
            max_protocol: 1,
            ..Default::default()
        };
        let v1::EstablishRep { sid, epoch, .. } = server.sessions.establish(hello).await.unwrap();
        let attach = v1::Attach { sid, epoch, features };
        let (_, pushes) = server.sessions.attach(&attach, false, StoresFor::All).unwrap();
        let caller =
            Caller { who, ..server.caller(&v1::Caller { sid, epoch, ..Default::default() }) };
        (Client { server: server.clone(), caller, last_op: Cell::new(0) }, pushes)
    }

    /// Executes a change and returns its inode.
    async fn mutate(&self, op: impl Op + 'static) -> Result<Ino> {
        self.last_op.set(self.last_op.get() + 1);
        let caller = Caller { op: OpId(self.last_op.get()), ..self.caller.clone() };
        let applied = self.server.mutator.mutate(caller, Mutation::new(op)).await?;
        Ok(applied.outcome.object.unwrap().ino)
    }

    /// Acknowledges all pushes. A pending change of mode is sent when its inode is recalled.
    async fn acknowledge(&self, mut pushes: Receiver<Message>, pending: Option<(Ino, u32)>) {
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

/// The calls of the other client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Lookup,
    LookupPath,
    List,
    Attributes,
    Xattrs,
    Access,
    Content,
    Acquire,
    Change,
    PathOfNumber,
    /// The only call for which the file has the pending change, instead of its directory.
    Lock,
}

fn name() -> Name {
    Name::new(b"name").unwrap()
}

async fn call(client: &Client, call: Call, dir: Ino, ino: Ino) -> Result<()> {
    let Client { server, caller, .. } = client;
    let reader = &server.reader;
    match call {
        Call::Lookup => reader.lookup(caller, dir, &name()).await.map(drop),
        Call::LookupPath => reader.lookup_path(caller, dir, &[name()]).await.map(drop),
        Call::List => {
            let prefetched = reader.list_undelegated(caller, dir, 0, 9, true);
            assert_eq!(prefetched.unwrap_err().code, Code::WouldBlock);
            reader.list(caller, dir, 0, 9, true).await.map(drop)
        }
        Call::Attributes => reader.attributes(caller, ino).await.map(drop),
        Call::Xattrs => reader.extended_attributes(caller, ino).await.map(drop),
        Call::Access => reader.access_undelegated(caller, ino, READ).await,
        Call::Content => {
            let all = ContentRequest { have_ver: 0, data_max: 0, range: Range::ALL, opened: false };
            server.files.content(caller, ino, all).await.map(drop)
        }
        Call::Acquire => server.leases.acquire(caller, LeaseRequest::read(ino)).await.map(drop),
        Call::Change => {
            let (name, mode) = (b"user.a".to_vec(), op::XattrMode::Any);
            client.mutate(op::SetXattr { ino, name, value: Vec::new(), mode }).await.map(drop)
        }
        Call::PathOfNumber => {
            server.access.demand_path(caller, &resolve::attr(&*server.store, ino)?).await
        }
        Call::Lock => {
            let lock = RecordLock {
                owner: Owner { session: caller.sid, owner: 1 },
                kind: Kind::default(),
                pid: 1,
                exclusive: false,
                one_client: false,
                range: Range::ALL,
            };
            server
                .record_locks
                .lock_range(caller, RecordLockRequest { ino, lock, wait: false })
                .await
        }
    }
}

fn start(dir: &std::path::Path) -> Arc<NameServer> {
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
    let clock = Arc::new(StoppedClock(SystemClock.now()));
    NameServer::start(Arc::new(MemoryStore::new()), Arc::new(objects), clock, settings).unwrap()
}

/// The result of a call by another user, while root has a pending change from mode 0700 to `mode`.
async fn result_of(wanted: Call, mode: u32) -> Result<()> {
    let objects = tempfile::tempdir().unwrap();
    let server = start(objects.path());
    let (holder, recalls) = Client::attach(&server, Credentials::root()).await;
    let (dir_mode, file_mode) = if wanted == Call::Lock { (0o777, 0o700) } else { (0o700, 0o777) };
    let mkdir = op::Mkdir { dir: Ino::ROOT, name: name(), mode: dir_mode.into(), made: None };
    let dir = holder.mutate(mkdir).await.unwrap();
    let create = op::Create { dir, name: name(), mode: file_mode.into(), exclusive: true };
    let file = holder.mutate(create).await.unwrap();
    let changed = if wanted == Call::Lock { file } else { dir };
    server.mutator.delegate(&holder.caller, vec![changed]).await.unwrap();
    assert_eq!(server.state.inspect().hub.delegate_of(changed), Some(holder.caller.sid));
    let user = Credentials::new(7, 7, Vec::new());
    let who = Credentials { openers: Openers::Among([user.clone()].into()), ..user };
    let (other, pushes) = Client::attach(&server, who).await;
    tokio::select! {
        result = call(&other, wanted, dir, file) => result,
        () = holder.acknowledge(recalls, Some((changed, mode))) => panic!("the stream ended"),
        () = other.acknowledge(pushes, None) => panic!("the stream ended"),
    }
}

#[tokio::test]
async fn regression_denial_waits_for_the_pending_chmod_of_a_delegate() {
    use Call::*;
    let by_name = [Lookup, LookupPath, List];
    let by_number = [Attributes, Xattrs, Access, Content, Acquire, Change, PathOfNumber, Lock];
    for call in by_name.into_iter().chain(by_number) {
        for (mode, expected) in [(0o777, Ok(())), (0o770, Err(Code::AccessDenied))] {
            let result =
                tokio::time::timeout(Duration::from_secs(120), Box::pin(result_of(call, mode)));
            let result = result.await.unwrap_or_else(|_| panic!("{call:?} hangs"));
            assert_eq!(result.map_err(|error| error.code), expected, "{call:?}, mode {mode:o}");
        }
    }
}
