//! Denials while the delegate of an inode has a pending `chmod`.

use crate::nameserver::data::content::ContentRequest;
use crate::nameserver::fixture::{Client, start};
use crate::nameserver::locks::record::RecordLockRequest;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::{op, resolve};
use dfs_core::access::{Credentials, Openers, READ};
use dfs_core::lock::{Kind, Owner, RecordLock};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use std::time::Duration;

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

/// The result of a call by another user, while root has a pending change from mode 0700 to `mode`.
async fn result_of(wanted: Call, mode: u32) -> Result<()> {
    let objects = tempfile::tempdir().unwrap();
    let (server, _) = start(objects.path());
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
