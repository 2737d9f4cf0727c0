//! Changes that a client acknowledged before its session lapsed, and that arrive afterwards
//! (`docs/internals/design/delegated-directories.md`).

use crate::harness::clock::StoppedClock;
use crate::harness::{Client, Running, run_within};
use crate::protocol::call_stream;
use dfs_core::Code;
use dfs_proto::call::{Reply, refusal_of_change};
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

/// Sends a change that was applied on `version` of its inode before the session's first lapse.
async fn late(client: &mut Client, request: UnlinkReq, version: u64) -> Option<Code> {
    let mut request = client.ask(request);
    request.caller.as_mut().unwrap().expected_version = version;
    let reply = client.meta.unlink(request).await.unwrap().into_inner();
    reply.into_result().err().map(|error| error.code)
}

#[test]
fn regression_late_change_is_checked_by_version_also_after_a_restart() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        for name in ["on time", "untouched"] {
            create(&mut a, name).await;
        }
        let changed = create(&mut a, "changed").await;
        let on_time = a.lookup("on time").await.attr.unwrap().ino;
        assert_eq!(a.ask_code(chmod(on_time, 0o600, None)).await, None);
        assert_eq!(late(&mut a, unlink("on time", now()), 1).await, None, "there was no lapse");
        lapse(&mut a).await;
        let mut b = Client::connect(&server, 2).await;
        assert_eq!(b.ask_code(chmod(changed, 0o600, None)).await, None);
        assert_eq!(b.ask_code(CloseReq::default()).await, None);
        drop(a.attach().await);
        // Waits until the return of the session is stored.
        create(&mut a, "after the return").await;
        let (identity, caller) = (a.identity, a.next_caller());
        drop((a, b));
        server.kill().await;
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect_as(&server, identity).await;
        while a.next_caller().op_id < caller.op_id {}
        let (_control, Attached { leader_epoch, last_lapse, .. }) = a.try_attach().await;
        assert_ne!(last_lapse, 0);
        assert_eq!(a.ask_code(ReclaimDoneReq { caller: None, leader_epoch }).await, None);
        assert_eq!(late(&mut a, unlink("changed", now()), 1).await, Some(Code::Stale));
        assert_eq!(late(&mut a, unlink("untouched", now()), 1).await, None);
    });
}

#[test]
fn guarded_change_is_refused_if_a_lapse_has_overtaken_it() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let ino = a.make("f", b"data").await.ino;
        lapse(&mut a).await;
        let (_control, attached) = a.try_attach().await;
        let caller = Caller { guarded: true, ..a.next_caller() };
        let set = Some(SetAttr { size: Some(1), ..Default::default() });
        for (last_lapse, expected) in [(0, Err(Code::Fenced)), (attached.last_lapse, Ok(1))] {
            let caller = Some(Caller { last_lapse, ..caller.clone() });
            let request = SetAttrReq { caller, ino, set, ..Default::default() };
            let reply = a.meta.set_attr(request).await.unwrap().into_inner().into_result();
            assert_eq!(reply.map(|it| it.attr.unwrap().size).map_err(|it| it.code), expected);
        }
    });
}

#[test]
fn regression_invented_loss_of_a_lock_reveals_no_activity() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let Attr { ino, content_ver: lapse, .. } = a.make("f", b"data").await;
        let lost_locks = vec![LostLock { ino, dir: 1, lapse }];
        let caller = Some(Caller { lost_locks, ..a.next_caller() });
        let request = SetAttrReq { caller, ..chmod(ino, 0o600, None) };
        let reply = a.meta.set_attr(request).await.unwrap().into_inner().into_result();
        let refusal = reply.unwrap_err();
        assert!(refusal.message.contains("loss of a lock on inode"), "{refusal}");
    });
}

/// Requests a lease on the current version in place of a lost one.
async fn rescue(client: &mut Client, name: &str, fence: u64) -> Result<Grant, Code> {
    let Attr { ino, content_ver: base_ver, .. } = client.lookup(name).await.attr.unwrap();
    let request = client.ask(RescueReq { caller: None, ino, base_ver, fence });
    let reply = client.coherence.rescue(request).await.unwrap().into_inner().into_result();
    reply.map(|it| it.grant.unwrap()).map_err(|it| it.code)
}

#[test]
fn regression_only_changes_of_other_clients_refuse_the_journal_of_a_database() {
    let fenced = Some(Code::Fenced);
    // No database has 8 bytes.
    for (author, delay, size, refusal) in [(1, 1, 512, None), (2, 0, 512, fenced), (2, 0, 8, None)]
    {
        run_within(LIMIT, async {
            let (dir, clock) = (tempfile::tempdir().unwrap(), StoppedClock::new());
            let server = Running::start_at(dir.path(), clock.clone(), |it| it).await;
            let mut a = Client::connect(&server, 1).await;
            let ino = create(&mut a, "db").await;
            let fence = a.create("db-journal").await.grant.unwrap().fence;
            assert_eq!(a.ask_code(CloseReq::default()).await, None);
            clock.advance(Duration::from_secs(delay));
            let mut writer = Client::connect_as(&server, ([author; 16], [8; 16])).await;
            let set = Some(SetAttr { size: Some(size), ..Default::default() });
            assert_eq!(writer.ask_code(SetAttrReq { ino, set, ..Default::default() }).await, None);
            assert_eq!(writer.ask_code(CloseReq::default()).await, None);
            let mut a = Client::connect_as(&server, ([1; 16], [9; 16])).await;
            assert_eq!(rescue(&mut a, "db-journal", fence).await.err(), refusal);
        });
    }
}

#[test]
fn regression_rescued_data_is_not_committed_under_a_record_lock_of_another_client() {
    lock_after_a_rescue(false);
}

#[test]
fn regression_later_part_of_rescued_data_is_not_committed_under_a_record_lock_of_another_client() {
    lock_after_a_rescue(true);
}

/// Commits an unrelated file, and repeats the request with another fence.
async fn replay_commit_with(client: &mut Client, other_fence: u64) {
    let Grant { id: grant, fence, .. } = client.create("unrelated").await.grant.unwrap();
    let ino = client.lookup("unrelated").await.attr.unwrap().ino;
    let commit = client.ask(CommitReq { ino, grant, fence, size: 1, ..Default::default() });
    for fence in [fence, other_fence] {
        assert_eq!(client.send(CommitReq { fence, ..commit.clone() }.into()).await.unwrap(), None);
    }
}

fn lock_after_a_rescue(has_first_part: bool) {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let (mut a, mut b) = (Client::connect(&server, 1).await, Client::connect(&server, 2).await);
        let ino = create(&mut a, "f").await;
        let Grant { id: grant, fence, .. } = rescue(&mut a, "f", 1).await.unwrap();
        if has_first_part {
            let part = CommitReq { ino, grant, fence, size: 1, ..Default::default() };
            assert_eq!(a.ask_code(CommitReq { is_partial: true, ..part }).await, None);
        }
        replay_commit_with(&mut a, fence).await;
        let base_ver = a.lookup("f").await.attr.unwrap().content_ver;
        let rescue = RescueReq { caller: None, ino, base_ver, fence: 1 };
        assert_eq!(b.ask_code(LockReq { ino, ..Default::default() }).await, None);
        let commit = CommitReq { ino, grant, fence, base_ver, size: 1, ..Default::default() };
        assert_eq!(a.ask_code(commit.clone()).await, Some(Code::Fenced));
        assert_eq!(a.ask_code(RescueReq { fence, ..rescue.clone() }).await, Some(Code::Fenced));
        assert_eq!(b.ask_code(CloseReq::default()).await, None);
        assert_eq!(a.ask_code(commit).await, Some(Code::Fenced), "the lease has ended");
        assert_eq!(a.ask_code(rescue).await, None);
    });
}

#[test]
fn removal_or_rename_of_another_inode_than_expected_is_refused() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let (file, other) = (create(&mut a, "file").await, create(&mut a, "other").await);
        let mkdir = MkdirReq { dir: 1, name: "sub".into(), mode: 0o755, ..Default::default() };
        assert_eq!(a.ask_code(mkdir).await, None);
        let sub = a.lookup("sub").await.attr.unwrap().ino;
        for (file, sub, outcome) in [(other, other, Some(Code::Stale)), (file, sub, None)] {
            let rmdir =
                RmdirReq { dir: 1, name: "sub".into(), expected_ino: sub, ..Default::default() };
            assert_eq!(a.ask_code(rmdir).await, outcome);
            let moved = RenameReq { expected_ino: file, ..rename("file", "moved", None) };
            assert_eq!(a.ask_code(moved).await, outcome);
            let name = if outcome.is_none() { "moved" } else { "file" };
            assert_eq!(
                a.ask_code(UnlinkReq { expected_ino: file, ..unlink(name, None) }).await,
                outcome
            );
        }
    });
}

#[test]
fn stream_ends_instead_of_starting_a_change_after_a_refusal_or_a_lapse() {
    run_within(LIMIT, async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        for name in ["independent", "dependent"] {
            create(&mut a, name).await;
        }
        let removal = |a: &mut Client, id, depends_from, name| {
            let request = Some(one_call::Request::Unlink(a.ask(unlink(name, None))));
            OneCall { id, after: 0, depends_from, request }
        };
        let (calls, mut answers) = call_stream(a.calls()).await;
        for (id, name, code) in [(1, "missing", Some(Code::NotFound)), (2, "independent", None)] {
            calls.send(removal(&mut a, id, id, name)).unwrap();
            let reply = answers.message().await.unwrap().unwrap().reply.unwrap();
            assert_eq!(refusal_of_change(&reply).map(|error| error.code), code);
        }
        calls.send(removal(&mut a, 3, 1, "dependent")).unwrap();
        assert_eq!(answers.message().await.unwrap(), None);

        let (calls, mut answers) = call_stream(a.calls()).await;
        lapse(&mut a).await;
        let _control = a.attach().await;
        calls.send(removal(&mut a, 1, 1, "dependent")).unwrap();
        assert_eq!(answers.message().await.unwrap(), None);
        assert!(a.lookup("dependent").await.attr.is_some());
    });
}
