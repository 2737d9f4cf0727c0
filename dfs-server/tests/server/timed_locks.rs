//! Timed locks: a client locks a file with one call and stores it with another.

use crate::harness::clock::StoppedClock;
use crate::harness::program::{Program, at, header, pieces, rest, root};
use crate::harness::{Client, Running, run};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use std::time::Duration;
use tokio::time::timeout;

/// A fetch request that also locks the file for writing.
fn to_write(path: &str) -> FetchReq {
    let mode = FetchMode::Write.into();
    FetchReq { user: root(), place: at(path), mode, ..FetchReq::default() }
}

/// Fetches a file, and returns its data and its lock.
async fn fetch(a: &mut Program, request: FetchReq) -> dfs_core::Result<(Vec<u8>, FileLock)> {
    let mut stream = a.paths.fetch(request).await.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap().into_result()?;
    Ok((rest(&mut stream).await?, first.lock.expect("a file that is locked has a lock")))
}

/// Stores with a lock.
async fn store(a: &mut Program, path: &str, lock: &str, bytes: &[u8]) -> dfs_core::Result<Node> {
    a.store(pieces(StoreHeader { lock: lock.into(), ..header(path) }, bytes, 0)).await
}

async fn unlock(a: &mut Program, user: Option<User>, lock: &str) -> dfs_core::Result<()> {
    let request = UnlockFileReq { user, lock: lock.into() };
    a.paths.unlock(request).await.unwrap().into_inner().into_result().map(drop)
}

#[test]
fn locked_file_excludes_other_writers_until_it_is_unlocked() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        let ino = a.put("f", b"1").await.attr.unwrap().ino;
        let (bytes, lock) = fetch(&mut a, to_write("f")).await.unwrap();
        assert_eq!((&bytes[..], lock.term_ms), (&b"1"[..], 45_000));
        let holder = &a.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants[0];
        let sessions =
            a.admin.sessions(SessionsReq::default()).await.unwrap().into_inner().sessions;
        let described = sessions.iter().find(|session| session.sid == holder.sid).unwrap();
        assert_eq!((holder.ino, &described.description[..]), (ino, "test"));

        let mut mount = Client::connect(&server, 1).await;
        let wish = AcquireReq { ino, write: true, nonblock: true, ..AcquireReq::default() };
        let wish = mount.ask(wish);
        let refused = mount.coherence.acquire(wish).await.unwrap().into_inner().into_result();
        assert_eq!(refused.unwrap_err().code, Code::WouldBlock, "a mount is excluded too");

        let other = tokio::spawn(async move { b.put("f", b"3").await });
        while a.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants[0].waiters
            == 0
        {}
        store(&mut a, "f", &lock.token, b"2").await.unwrap();
        let again = FetchReq { lock: lock.token.clone(), ..to_write("f") };
        assert_eq!(fetch(&mut a, again).await.unwrap(), (b"2".to_vec(), lock.clone()));
        assert!(!other.is_finished());
        unlock(&mut a, root(), &lock.token).await.unwrap();
        other.await.unwrap();
        assert_eq!(a.get("f", None).await.unwrap(), b"3");
        let late = store(&mut a, "f", &lock.token, b"4").await.unwrap_err();
        assert_eq!(late.code, Code::Fenced, "{late}");
        assert_eq!(a.get("f", None).await.unwrap(), b"3");
    });
}

#[test]
fn lock_of_a_disconnected_client_expires_after_its_term() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let clock = StoppedClock::new();
        let server = Running::start_at(dir.path(), clock.clone(), |settings| settings).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        a.put("f", b"old").await;
        let request = FetchReq { term_ms: 400, ..to_write("f") };
        let (_, lock) = fetch(&mut a, request).await.unwrap();
        assert_eq!(lock.term_ms, 400);
        drop(a);
        clock.advance(Duration::from_millis(399));
        let mut put = Box::pin(b.put("f", b"new"));
        assert!(timeout(Duration::from_secs(1), &mut put).await.is_err(), "the lock is valid");
        clock.advance(Duration::from_millis(2));
        put.await;
        let late = store(&mut b, "f", &lock.token, b"late").await.unwrap_err();
        assert_eq!(late.code, Code::Fenced, "{late}");
        assert_eq!(b.get("f", None).await.unwrap(), b"new");
    });
}

#[test]
fn waiter_that_cancels_gets_no_lock() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        a.put("f", b"old").await;
        let (_, lock) = fetch(&mut a, to_write("f")).await.unwrap();
        let waiters = async |a: &mut Program| {
            a.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants[0].waiters
        };
        let waiting = tokio::spawn(async move { fetch(&mut b, to_write("f")).await });
        while waiters(&mut a).await == 0 {}
        waiting.abort();
        while waiters(&mut a).await != 0 {}
        unlock(&mut a, root(), &lock.token).await.unwrap();
        a.put("f", b"new").await;
    });
}

#[test]
fn lock_is_bound_to_one_user_one_file_and_one_server_start() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let mut a = Program::new(&server).await;
        a.put("f", b"old").await;
        a.put("g", b"old").await;
        let (_, lock) = fetch(&mut a, to_write("f")).await.unwrap();
        for path in ["g", "new"] {
            let wrong = store(&mut a, path, &lock.token, b"x").await.unwrap_err();
            assert_eq!(wrong.code, Code::Invalid, "{path}: {wrong}");
        }
        assert_eq!(store(&mut a, "f", "none", b"x").await.unwrap_err().code, Code::Invalid);
        let other_user = Some(User { uid: 1000, gid: 1000, ..User::default() });
        let foreign = unlock(&mut a, other_user.clone(), &lock.token).await.unwrap_err();
        assert_eq!(foreign.code, Code::NotPermitted);
        // A user without write permission cannot lock either.
        let refused = fetch(&mut a, FetchReq { user: other_user, ..to_write("g") }).await;
        assert_eq!(refused.unwrap_err().code, Code::AccessDenied);
        assert_eq!(
            a.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants.len(),
            1
        );
        server.kill().await;
        let mut a = Program::new(&Running::start_without_expiry(dir.path()).await).await;
        let gone = store(&mut a, "f", &lock.token, b"x").await.unwrap_err();
        assert_eq!(gone.code, Code::Fenced);
        assert!(gone.to_string().contains("server restart"), "{gone}");
        a.put("f", b"new").await;
        assert_eq!(a.get("g", None).await.unwrap(), b"old");
    });
}
