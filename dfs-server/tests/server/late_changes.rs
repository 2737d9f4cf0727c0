//! Changes that a client acknowledged before its session lapsed, and that arrive afterwards
//! (`docs/internals/design/delegated-directories.md`).

use crate::harness::{Client, Running, run_within};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use std::time::{Duration, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

type At = Option<Timestamp>;

fn now() -> At {
    let since = UNIX_EPOCH.elapsed().unwrap();
    Some(Timestamp { seconds: since.as_secs() as i64, nanos: since.subsec_nanos() })
}

fn unlink(name: &'static str, at: At) -> UnlinkReq {
    UnlinkReq { dir: 1, name: name.into(), at, ..Default::default() }
}

fn rename(from: &'static str, to: &'static str, at: At) -> RenameReq {
    let (from_name, to_name) = (from.into(), to.into());
    RenameReq { from_dir: 1, from_name, to_dir: 1, to_name, at, ..Default::default() }
}

fn link(ino: u64, name: &'static str, at: At) -> LinkReq {
    LinkReq { ino, dir: 1, name: name.into(), at, ..Default::default() }
}

fn chmod(ino: u64, mode: u32, at: At) -> SetAttrReq {
    let set = Some(SetAttr { mode: Some(mode), ..Default::default() });
    SetAttrReq { ino, set, at, ..Default::default() }
}

/// Creates a file in the root, without a lease.
async fn create(client: &mut Client, name: &'static str) -> u64 {
    let request = CreateReq { dir: 1, name: name.into(), mode: 0o644, ..Default::default() };
    let request = client.ask(request);
    let made = client.meta.create(request).await.unwrap().into_inner().into_result().unwrap();
    made.attr.unwrap().ino
}

/// Waits until the session of a client that does not renew it has lapsed.
async fn lapse(client: &mut Client) {
    let mut ticks = tokio::time::interval(POLL);
    let read = || GetAttrReq { caller: None, ino: 1 };
    while !matches!(client.ask_code(read()).await, Some(Code::Retry(_))) {
        ticks.tick().await;
    }
}

#[test]
fn regression_late_changes_do_not_overwrite_newer_work() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        for name in ["replaced", "source", "written"] {
            create(&mut a, name).await;
        }
        let (secret, temporary) = (create(&mut a, "secret").await, create(&mut a, "temp").await);
        let untouched = create(&mut a, "untouched").await;
        let at = now();
        lapse(&mut a).await;

        let mut b = Client::connect(&server, 2).await;
        create(&mut b, "new").await;
        assert_eq!(b.ask_code(rename("new", "replaced", None)).await, None);
        assert_eq!(b.ask_code(chmod(secret, 0o600, None)).await, None);
        let taken = create(&mut b, "taken").await;
        let written = b.lookup("written").await.attr.unwrap().ino;
        let lease = AcquireReq { ino: written, write: true, ..Default::default() };
        assert_eq!(b.ask_code(lease).await, None);

        let _control = a.attach().await;
        assert_eq!(a.ask_code(unlink("written", at)).await, Some(Code::Stale));
        assert_eq!(b.ask_code(CloseReq::default()).await, None);
        assert_eq!(a.ask_code(unlink("replaced", at)).await, Some(Code::Stale));
        assert_eq!(a.ask_code(chmod(secret, 0o666, at)).await, Some(Code::Stale));
        assert_eq!(a.ask_code(rename("source", "taken", at)).await, Some(Code::Stale));
        assert_eq!(a.ask_code(link(temporary, "taken", at)).await, Some(Code::Exists));
        assert_eq!(a.ask_code(unlink("temp", at)).await, Some(Code::Stale), "its only name");
        assert_eq!(a.lookup("taken").await.attr.unwrap().ino, taken);
        assert_eq!(a.lookup("secret").await.attr.unwrap().mode & 0o777, 0o600);

        // The session's own late changes do not conflict with each other.
        assert_eq!(a.ask_code(chmod(untouched, 0o600, at)).await, None);
        assert_eq!(a.ask_code(rename("untouched", "moved", at)).await, None);
        assert_eq!(a.ask_code(unlink("moved", at)).await, None);
        assert_eq!(a.ask_code(unlink("replaced", now())).await, None, "a new change");
    });
}
