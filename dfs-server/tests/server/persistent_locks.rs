//! Listing and breaking persistent locks, and their protection of a file's name.

use crate::harness::process::{Process, until_it_listens};
use crate::harness::program::{Program, at, root};
use crate::harness::site::Site;
use crate::harness::{Client, Running, run};
use dfs_core::access::Credentials;
use dfs_core::{Code, Result};
use dfs_proto::call::Reply;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::*;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// A request that does not wait for a lock normally finishes within this time.
const PENDING: Duration = Duration::from_millis(200);

fn user(client: &str) -> Option<User> {
    Some(User { client: client.into(), ..User::default() })
}

async fn lock(server: &Running, client: &str, file_id: u64, write: bool) -> Result<LockIdRep> {
    let request = LockIdReq { user: user(client), file_id, write, wait_ms: 20_000 };
    let mut locks = LocksClient::new(until_it_listens(server).await);
    locks.lock(request).await.unwrap().into_inner().into_result()
}

async fn break_locks(server: &Running, path: &str) -> Result<Vec<LockHolder>> {
    let request = BreakLocksReq { user: root(), place: at(path) };
    let reply = Program::new(server).await.admin.break_locks(request).await.unwrap();
    reply.into_inner().into_result().map(|reply| reply.broken)
}

/// Creates a file with a write lock of the client `owner`.
async fn locked_file(server: &Running, path: &str) -> u64 {
    let ino = Program::new(server).await.put(path, b"old").await.attr.unwrap().ino;
    lock(server, "owner", ino, true).await.unwrap();
    ino
}

async fn list(server: &Running, request: LocksReq) -> Vec<(u64, &'static str)> {
    let reply = Program::new(server).await.admin.locks(request).await.unwrap().into_inner();
    reply.into_result().unwrap().locks.iter().map(|lock| (lock.ino, lock.kind_name())).collect()
}

#[test]
fn listing_includes_the_requested_lock_types() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let server = &site.running;
        let (f, g) = (locked_file(server, "f").await, locked_file(server, "g").await);
        let leased = Program::new(server).await.put("h", b"x").await.attr.unwrap().ino;
        assert_eq!(site.ask("GET /v1/files/h?mode=w").await.status, 200);
        assert_eq!(list(server, LocksReq::default()).await, [], "earlier clients");
        let persistent = LocksReq { persistent: true, ..LocksReq::default() };
        assert_eq!(list(server, persistent).await, [(f, "persistent"), (g, "persistent")]);
        let all = LocksReq { leases: true, ..persistent };
        assert!(list(server, all).await.contains(&(leased, "lease")));
        assert_eq!(list(server, LocksReq { ino: g, ..all }).await, [(g, "persistent")]);
        let listed = site.ask("GET /v1/locks").await.json();
        assert_eq!(listed.as_array().unwrap().len(), 2);
        let fields = ["path", "client", "access", "kind"].map(|key| listed[0][key].as_str());
        assert_eq!(fields, ["/f", "owner", "write", "persistent"].map(Some));
        assert_eq!(site.ask("GET /v1/locks?all=true").await.json().as_array().unwrap().len(), 3);
    });
}

#[test]
fn break_wakes_waiters_and_survives_a_restart() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (process, server) = Process::start(dir.path());
        until_it_listens(&server).await;
        let file_id = locked_file(&server, "f").await;
        let mut waiter = pin!(lock(&server, "next", file_id, false));
        assert!(timeout(PENDING, &mut waiter).await.is_err());
        assert_eq!(break_locks(&server, "f").await.unwrap()[0].client, "owner");
        waiter.await.unwrap();
        lock(&server, "reader", file_id, false).await.unwrap();
        assert_eq!(break_locks(&server, "f").await.unwrap().len(), 2);
        assert!(process.kill());
        let (_process, server) = Process::start(dir.path());
        let mut locks = LocksClient::new(until_it_listens(&server).await);
        let unlock = locks.unlock(UnlockIdReq { user: user("owner"), file_id }).await.unwrap();
        let error = unlock.into_inner().into_result().unwrap_err();
        assert!(error.code == Code::Fenced && error.message.contains("broken"), "{error}");
        assert_eq!(break_locks(&server, "f").await.unwrap_err().code, Code::Invalid);
        assert_eq!(break_locks(&server, "missing").await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn mount_cannot_replace_or_remove_a_locked_file() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let ino = locked_file(&server, "f").await;
        let mut program = Program::new(&server).await;
        program.put("new", b"new").await;
        let mut mount = Client::connect(&server, 1).await;
        let rename = |from: &'static str, to: &'static str, exchange| RenameReq {
            from_dir: 1,
            from_name: from.into(),
            to_dir: 1,
            to_name: to.into(),
            exchange,
            ..RenameReq::default()
        };
        for (from, to, exchange) in [("new", "f", false), ("new", "f", true), ("f", "new", true)] {
            assert_eq!(mount.ask_code(rename(from, to, exchange)).await, Some(Code::Busy));
        }
        let unlink = UnlinkReq { dir: 1, name: "f".into(), ..UnlinkReq::default() };
        assert_eq!(mount.ask_code(unlink).await, Some(Code::Busy));
        assert_eq!(program.stat("f").await.unwrap().ino, ino);
        assert_eq!(mount.ask_code(rename("f", "moved", false)).await, None, "the lock follows");
    });
}

#[test]
fn requests_that_replace_or_remove_a_locked_file_wait_for_the_lock() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        for (request, body) in [
            ("POST /v1/move", r#"{"from": "new", "to": "f"}"#),
            ("POST /v1/transactions", r#"{"changes": [{"do": "move", "from": "new", "to": "f"}]}"#),
            ("POST /v1/transactions", r#"{"changes": [{"do": "remove", "path": "f"}]}"#),
            ("DELETE /v1/files/f", ""),
        ] {
            site.put("new", b"new").await;
            locked_file(&site.running, "f").await;
            let mut pending = pin!(site.with(request, "", body.as_bytes()));
            assert!(timeout(PENDING, &mut pending).await.is_err(), "{request} {body}");
            assert_eq!(site.ask("GET /v1/files/f").await.body, b"old");
            break_locks(&site.running, "f").await.unwrap();
            assert!(matches!(pending.await.status, 200 | 204), "{request} {body}");
            assert_ne!(site.ask("GET /v1/files/f").await.body, b"old");
        }
    });
}

#[test]
fn copy_onto_a_locked_file_waits_for_the_lock() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        locked_file(&server, "f").await;
        let mut program = Program::new(&server).await;
        program.put("new", b"new").await;
        let request = CopyReq { user: root(), from: at("new"), to: at("f"), noreplace: false };
        let mut copy = pin!(program.paths.copy(request));
        assert!(timeout(PENDING, &mut copy).await.is_err());
        break_locks(&server, "f").await.unwrap();
        copy.await.unwrap().into_inner().into_result().unwrap();
    });
}

#[test]
fn owner_may_replace_its_locked_file() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.put("f", b"old").await;
        let ino = site.ask("GET /v1/stat/f").await.json()["inode"].clone();
        site.put("new", b"new").await;
        assert_eq!(site.ask(&format!("PUT /v1/locks/{ino}?mode=w&client=a")).await.status, 204);
        let moved = site.with("POST /v1/move?client=a", "", br#"{"from": "new", "to": "f"}"#).await;
        assert_eq!(moved.status, 200);
    });
}
