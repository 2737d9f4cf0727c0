//! Persistent locks: locks by inode number that last until they are released.

use crate::harness::process::{Process, until_it_listens};
use crate::harness::site::Site;
use crate::harness::{Client, Running, program, run};
use dfs_core::Code;
use dfs_core::access::Credentials;
use dfs_proto::call::Reply;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::*;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;

/// A client that locks files.
struct Program {
    locks: LocksClient<Channel>,
    user: Option<User>,
}

impl Program {
    async fn new(server: &Running, client: &str) -> Program {
        let user = Some(User { client: client.into(), ..User::default() });
        Program { locks: LocksClient::new(until_it_listens(server).await), user }
    }

    /// Returns `None` if the lock was granted.
    async fn lock(&mut self, file_id: u64, write: bool, wait_ms: u32) -> Option<Code> {
        let request = LockIdReq { user: self.user.clone(), file_id, write, wait_ms };
        let locked = self.locks.lock(request).await.unwrap().into_inner().into_result();
        locked.err().map(|error| error.code)
    }

    async fn unlock(&mut self, file_id: u64) -> Option<Code> {
        let request = UnlockIdReq { user: self.user.clone(), file_id };
        let unlocked = self.locks.unlock(request).await.unwrap().into_inner().into_result();
        unlocked.err().map(|error| error.code)
    }
}

/// Creates a file that no client has open.
async fn file(server: &Running) -> u64 {
    program::Program::new(server).await.put("f", b"x").await.attr.unwrap().ino
}

/// Opens a file for writing, as a mount does.
async fn open(mount: &mut Client, ino: u64, wait_ms: u32) -> Result<Grant, Code> {
    let caller = Some(mount.next_caller());
    let wish = AcquireReq { caller, ino, write: true, wait_ms, opened: true, ..Default::default() };
    let reply = mount.coherence.acquire(wish).await.unwrap().into_inner().into_result();
    reply.map(|reply| reply.grant.unwrap()).map_err(|error| error.code)
}

#[test]
fn lock_keeps_mounts_and_programs_from_writing_until_it_is_released() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut mount = Client::connect(&server, 1).await;
        let ino = file(&server).await;
        let (mut a, mut b) = (Program::new(&server, "a").await, Program::new(&server, "b").await);
        assert_eq!(a.lock(ino, false, 0).await, None);
        assert_eq!(b.lock(ino, false, 0).await, None, "read locks are shared");
        assert_eq!(b.lock(ino, true, 0).await, Some(Code::WouldBlock));
        assert_eq!(open(&mut mount, ino, 10).await.err(), Some(Code::Busy));
        assert_eq!(b.unlock(ino).await, None);
        assert_eq!(a.lock(ino, true, 0).await, None, "the only reader can upgrade");
        assert_eq!(b.lock(ino, false, 0).await, Some(Code::WouldBlock));
        let mut opening = pin!(open(&mut mount, ino, 20_000));
        for _ in 0..2 {
            assert!(
                timeout(Duration::from_millis(200), &mut opening).await.is_err(),
                "the open waits"
            );
            assert_eq!(a.unlock(ino).await, None);
        }
        assert!(opening.await.unwrap().write);
        assert_eq!(a.unlock(ino).await, Some(Code::Fenced));
    });
}

/// A mount returns after a long outage with data that it could not save.
#[test]
fn lost_lease_is_not_granted_again_while_the_file_is_locked() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut mount = Client::connect(&server, 1).await;
        let ino = file(&server).await;
        let Grant { id, fence, .. } = open(&mut mount, ino, 0).await.unwrap();
        let released =
            mount.ask_code(ReleaseReq { ino, grant: id, fence, ..Default::default() }).await;
        let mut a = Program::new(&server, "a").await;
        assert_eq!((released, a.lock(ino, true, 0).await), (None, None));
        let get = GetAttrReq { caller: Some(mount.next_caller()), ino };
        let base_ver =
            mount.meta.get_attr(get).await.unwrap().into_inner().attr.unwrap().content_ver;
        for wanted in [Some(Code::Fenced), None] {
            let rescue = RescueReq { caller: Some(mount.next_caller()), ino, base_ver, fence };
            let answer = mount.coherence.rescue(rescue).await.unwrap().into_inner();
            assert_eq!(answer.into_result().err().map(|error| error.code), wanted);
            a.unlock(ino).await;
        }
    });
}

#[test]
fn lock_outlives_the_server() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (process, server) = Process::start(dir.path());
        until_it_listens(&server).await;
        let ino = file(&server).await;
        assert_eq!(Program::new(&server, "a").await.lock(ino, true, 0).await, None);
        assert!(process.kill());
        let (_process, server) = Process::start(dir.path());
        let mut b = Program::new(&server, "b").await;
        assert_eq!(b.lock(ino, false, 0).await, Some(Code::WouldBlock));
        let mut a = Program::new(&server, "a").await;
        assert_eq!((a.unlock(ino).await, b.lock(ino, true, 0).await), (None, None));
    });
}

#[test]
fn file_is_locked_over_http_by_named_clients() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.put("f", b"x").await;
        let ino = site.ask("GET /v1/stat/f").await.json()["inode"].clone();
        let status = async |request: String| site.ask(&request).await.status;
        let locks = format!("/v1/locks/{ino}");
        assert_eq!(status(format!("PUT {locks}?mode=w&client=a")).await, 204);
        assert_eq!(status(format!("PUT {locks}?mode=w&client=a")).await, 204);
        let other = site.ask(&format!("PUT {locks}?mode=r&client=b&wait=0")).await;
        assert_eq!((other.status, other.code().as_str()), (409, "WouldBlock"));
        let held = site.ask(&format!("GET {locks}")).await.json();
        assert_eq!((&held[0]["client"], &held[0]["count"]), (&"HTTP a".into(), &2.into()));
        assert_eq!(site.with("PUT /v1/files/f?client=a", "", b"y").await.status, 204);
        for left in [204, 204, 409] {
            assert_eq!(status(format!("DELETE {locks}?client=a")).await, left);
        }
        assert_eq!(status(format!("PUT {locks}?mode=r&client=b&wait=0")).await, 204);
        assert_eq!(status("PUT /v1/locks/4711?mode=r".into()).await, 404);
        assert_eq!(status(format!("PUT {locks}?mode=x")).await, 400);
    });
}
