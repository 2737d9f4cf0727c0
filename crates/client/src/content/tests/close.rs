//! Closes of new files that return once the commit is sent
//! (`docs/internals/design/delegated-directories.md`).

use super::creates::{DIR, alone_at, alone_with, make, stopped_clock};
use super::rig::{Rig, asked, root, run};
use crate::client::ContentHooks;
use crate::clock::ManualClock;
use crate::config::RetryPolicy;
use crate::metadata::LocalChange;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::{Code, Ino, Result, change_queue};
use dfs_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const DEADLINE: Duration = Duration::from_secs(20);

/// A client with an empty delegated directory and an open call stream to a server with free space.
async fn sending() -> Rig {
    sending_at(stopped_clock()).await
}

async fn sending_at(clock: Arc<ManualClock>) -> Rig {
    let rig = alone_at(clock, |config| config.patience = RetryPolicy::Hard).await;
    rig.fake.lock().roomy = true;
    // The first reply reports free space; the second commit opens the call stream.
    for name in ["first", "second"] {
        let (_, fh) = written(&rig, name, b"content").await;
        close(&rig, fh).await.unwrap().unwrap();
    }
    assert!(rig.client.pending.creates.is_empty());
    rig
}

async fn written(rig: &Rig, name: &str, content: &[u8]) -> (Ino, u64) {
    let (ino, fh) = make(rig, name).unwrap();
    rig.content.write(fh, 0, content, false).await.unwrap();
    (ino, fh)
}

/// close(2) on a thread that may send.
fn close(rig: &Rig, fh: u64) -> JoinHandle<Result<()>> {
    let content = Arc::clone(&rig.content);
    tokio::spawn(asked(async move { content.flush(fh).await }))
}

fn commits(rig: &Rig) -> usize {
    rig.fake.lock().commits.len()
}

/// Checks that a close returns while the commit's reply is withheld, then releases the reply.
async fn close_early(rig: &Rig, fh: u64) {
    rig.fake.lock().slow_commits = true;
    let closed = tokio::time::timeout(DEADLINE, close(rig, fh)).await;
    closed.expect("the close returns").unwrap().unwrap();
    assert!(!rig.client.pending.creates.is_empty(), "the reply is outstanding");
    answer(rig).await;
}

/// Checks that a close waits for the commit's reply, then releases the reply.
async fn close_waits(rig: &Rig, fh: u64) {
    waits(rig, || close(rig, fh)).await;
}

async fn waits(rig: &Rig, close: impl FnOnce() -> JoinHandle<Result<()>>) {
    let before = commits(rig);
    rig.fake.lock().slow_commits = true;
    let closed = close();
    rig.until("it is sent", |rig| commits(rig) > before).await;
    // Requests on other threads complete meanwhile.
    for _ in 0..100 {
        asked(async {}).await;
    }
    assert!(!closed.is_finished());
    answer(rig).await;
    closed.await.unwrap().unwrap();
}

async fn answer(rig: &Rig) {
    rig.fake.lock().slow_commits = false;
    rig.until("the create is confirmed", |rig| rig.client.pending.creates.is_empty()).await;
}

#[test]
fn close_of_a_new_file_returns_when_its_commit_is_sent() {
    run(async {
        let rig = sending().await;
        let (ino, fh) = written(&rig, "a", b"content").await;
        rig.fake.lock().slow_commits = true;
        close(&rig, fh).await.unwrap().unwrap();
        rig.content.release(fh).unwrap();
        let file = rig.content.services.files.find(ino).unwrap();
        assert!(
            rig.client.pending.creates.has(ino) && file.lock().has_work(),
            "the reply is outstanding"
        );
        let shown = rig.content.services.files.changed_at(ino).expect("the attributes stay cached");
        let client = Arc::clone(&rig.client);
        let question = tokio::spawn(async move { client.send_pending_changes().await });
        rig.until("it has arrived", |rig| commits(rig) == 3).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert!(!question.is_finished(), "later requests wait for it");
        rig.fake.lock().slow_commits = false;
        question.await.unwrap();
        rig.until("it is saved", |_| !file.lock().has_work()).await;
        assert_eq!((commits(&rig), rig.fake.lock().bytes(ino.0)), (3, b"content".to_vec()));
        let made = rig.fake.lock().commits[2].create.clone().unwrap();
        assert_eq!(dfs_proto::convert::time_from(made.changed_at).unwrap(), shown);
    });
}

/// A reopen may have read the version before the commit's reply advanced it.
#[test]
fn file_reopened_during_its_commit_keeps_its_bytes() {
    run(async {
        let rig = sending().await;
        let (ino, fh) = written(&rig, "a", b"content").await;
        let view = rig.content.services.files.find(ino).unwrap().view();
        let (ver, size) = (view.working.version(), view.working.size());
        close_early(&rig, fh).await;
        rig.content.release(fh).unwrap();
        assert_ne!(view.working.version(), ver);
        let reopened = rig.content.services.cache.open_file(ino, ver, size).unwrap();
        assert!(Arc::ptr_eq(&reopened, &view.working));
        let fh = rig.open(ino.0, "rw").await;
        rig.content.write(fh, 7, b" and more", false).await.unwrap();
        assert_eq!(rig.content.read(fh, 0, 100).await.unwrap(), b"content and more");
        rig.content.fsync(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(ino.0), b"content and more");
    });
}

#[test]
fn close_of_an_empty_new_file_returns_when_its_create_is_sent() {
    run(async {
        let rig = sending().await;
        let (ino, fh) = make(&rig, "a").unwrap();
        close_early(&rig, fh).await;
        assert!(
            rig.fake.lock().names.contains(&b"a".to_vec()) && !rig.client.pending.creates.has(ino)
        );
    });
}

/// A shell redirection closes the empty file and writes through a duplicate descriptor.
async fn redirect(rig: &Rig, name: &str) -> (Ino, u64) {
    let (ino, fh) = make(rig, name).unwrap();
    rig.fake.lock().slow_commits = true;
    let closed = tokio::time::timeout(DEADLINE, close(rig, fh)).await;
    closed.expect("the first close returns").unwrap().unwrap();
    (ino, fh)
}

#[test]
fn second_close_of_a_new_file_follows_its_create_without_waiting() {
    for content in [&b"content"[..], b""] {
        run(async {
            let rig = sending().await;
            let (ino, fh) = redirect(&rig, "a").await;
            // The fake does not order its calls.
            rig.until("the create has arrived", |rig| commits(rig) == 3).await;
            rig.content.write(fh, 0, content, false).await.unwrap();
            let closed = tokio::time::timeout(DEADLINE, close(&rig, fh)).await;
            closed.expect("the second close returns").unwrap().unwrap();
            rig.content.release(fh).unwrap();
            let has_data = !content.is_empty();
            let recall = rig.client.pending.queue.holding(|dir| *dir == DIR);
            assert_eq!(!recall.is_passed(), has_data, "a recall waits");
            assert_eq!(rig.client.metadata.attr(ino).is_none(), has_data, "and so does stat");
            rig.fake.lock().slow_commits = false;
            rig.client.send_pending_changes().await;
            assert_eq!(rig.fake.lock().bytes(ino.0), content);
            let file = rig.content.services.files.find(ino).unwrap();
            rig.until("it is saved", |_| !file.lock().has_work()).await;
            assert_eq!(commits(&rig), 3 + usize::from(has_data));
            assert_eq!(rig.client.metadata.attr(ino).unwrap().size, content.len() as u64);
        });
    }
}

/// The client's estimate of the server's clock can be ahead, so that the `ctime` of a commit is
/// earlier than the change that it carries.
#[test]
fn regression_times_are_final_at_every_step_after_the_reply_to_a_commit() {
    for is_write in [true, false] {
        run(async {
            let clock = stopped_clock();
            let rig = sending_at(Arc::clone(&clock)).await;
            let (ino, fh) = redirect(&rig, "a").await;
            rig.until("the create has arrived", |rig| commits(rig) == 3).await;
            let outdated = rig.fake.lock().attr(ino.0);
            let change = async || {
                clock.advance(Duration::from_millis(1));
                let now = rig.client.session.server_time();
                let touch = SetAttr { mtime: Some(SetTime::To(now)), ..SetAttr::default() };
                match is_write {
                    true => drop(rig.content.write(fh, 0, b"content", false).await.unwrap()),
                    false => assert!(rig.content.stage_attrs(ino, &touch)),
                }
                now
            };
            let shown = |attr: &Attr| {
                let mut attr = attr.clone();
                rig.content.overlay(&mut attr);
                (attr.mtime, attr.ctime)
            };
            let changed_at = change().await;
            close(&rig, fh).await.unwrap().unwrap();
            // The file cannot adopt the commit while the gate is held.
            let file = rig.content.services.files.find(ino).unwrap();
            let gate = file.gate.read().await;
            rig.fake.lock().slow_commits = false;
            rig.client.send_pending_changes().await;
            let replied = rig.client.metadata.attr(ino).unwrap();
            let stored = Attr { ctime: outdated.ctime, ..replied.clone() };
            let times = (changed_at, stored.ctime);
            assert!(stored.ctime < changed_at && file.lock().has_work());
            assert_eq!(shown(&stored), times, "after the reply");
            let working = &file.view().working;
            working.committed(&working.dirty_snapshot().unwrap(), stored.content_ver).unwrap();
            assert_eq!(shown(&stored), times, "after the cache has adopted the version");
            drop(gate);
            rig.until("it is saved", |_| !file.lock().has_work()).await;
            assert_eq!(shown(&stored), times, "after the commit");
            assert_eq!(shown(&outdated), shown(&replied), "for a stat that overlaps the commit");
            let changed_at = change().await;
            assert_eq!(shown(&stored), (changed_at, changed_at), "after the next change");
        });
    }
}

#[test]
fn data_that_follows_a_postponed_create_is_saved_later() {
    run(async {
        let rig = sending().await;
        rig.fake.lock().refuse = Some(Code::NoSpace);
        let (ino, fh) = redirect(&rig, "a").await;
        rig.content.write(fh, 0, b"precious", false).await.unwrap();
        close(&rig, fh).await.unwrap().unwrap();
        rig.fake.lock().slow_commits = false;
        let file = rig.content.services.files.find(ino).unwrap();
        rig.until("both requests end", |_| file.lock().closing == 0).await;
        assert!(rig.client.pending.creates.has(ino) && file.lock().has_work());
        rig.fake.lock().refuse = None;
        assert_eq!(rig.content.fsync(fh).await.unwrap_err().code, Code::NoSpace);
        rig.content.fsync(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(ino.0), b"precious");
    });
}

#[test]
fn close_waits_where_its_commit_may_be_refused_or_cannot_be_sent() {
    run(async {
        let rig = sending().await;
        let (_, fh) = written(&rig, "a", b"content").await;
        close_early(&rig, fh).await;
        let (_, fh) = written(&rig, "b", b"content").await;
        // This thread may not send.
        let content = Arc::clone(&rig.content);
        waits(&rig, || tokio::spawn(async move { content.flush(fh).await })).await;
        let (_, fh) = written(&rig, "c", b"content").await;
        close_early(&rig, fh).await;
        rig.fake.lock().roomy = false;
        let (_, fh) = written(&rig, "d", b"content").await;
        close(&rig, fh).await.unwrap().unwrap();
        rig.until("the create is confirmed", |rig| rig.client.pending.creates.is_empty()).await;
        let (_, fh) = written(&rig, "e", b"content").await;
        // The server is low on space.
        close_waits(&rig, fh).await;
        let (_, known) = written(&rig, "f", b"content").await;
        close(&rig, known).await.unwrap().unwrap();
        rig.fake.lock().roomy = true;
        rig.content.write(known, 0, b"C", false).await.unwrap();
        // Other clients may know the file.
        close_waits(&rig, known).await;
    });
}

#[test]
fn close_waits_when_the_last_report_of_free_space_is_old() {
    run(async {
        let clock = stopped_clock();
        let rig = sending_at(Arc::clone(&clock)).await;
        clock.advance(Duration::from_secs(1));
        let (_, fh) = written(&rig, "a", b"content").await;
        close_waits(&rig, fh).await;
        let (_, fh) = written(&rig, "b", b"content").await;
        close_early(&rig, fh).await;
    });
}

#[test]
fn close_of_a_soft_mount_waits() {
    run(async {
        let rig = alone_with(|_| {}).await;
        rig.fake.lock().roomy = true;
        for name in ["a", "b"] {
            let (_, fh) = written(&rig, name, b"content").await;
            close_waits(&rig, fh).await;
        }
    });
}

#[test]
fn closed_file_that_is_refused_is_not_lost() {
    run(async {
        let rig = sending().await;
        let (ino, fh) = written(&rig, "a", b"precious").await;
        let (_, other) = written(&rig, "b", b"other").await;
        rig.fake.lock().refuse = Some(Code::NoSpace);
        close(&rig, fh).await.unwrap().unwrap();
        let file = rig.content.services.files.find(ino).unwrap();
        rig.until("the commit ends", |_| file.lock().closing == 0).await;
        assert!(rig.client.pending.creates.has(ino) && file.lock().has_work());
        let next = close(&rig, other).await.unwrap();
        assert_eq!(
            next.unwrap_err().code,
            Code::NoSpace,
            "a server known to be full fails the close"
        );
        rig.fake.lock().refuse = None;
        rig.content.fsync(other).await.unwrap();
        rig.content.fsync(fh).await.unwrap_err();
        rig.content.fsync(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(ino.0), b"precious");
    });
}

#[test]
fn closed_file_whose_create_is_refused_goes_to_the_recovery_area() {
    run(async {
        let rig = sending().await;
        let (ino, fh) = written(&rig, "taken", b"precious").await;
        rig.fake.lock().refuse = Some(Code::Exists);
        close(&rig, fh).await.unwrap().unwrap();
        rig.content.release(fh).unwrap();
        rig.until("the recovery entry exists", |rig| rig.content.conflict_of(ino).is_some()).await;
        assert!(rig.client.pending.creates.is_empty());
    });
}

/// The close of a large file makes a request before its commit, and that request waits for renames.
#[test]
fn regression_rename_is_not_ordered_after_an_unsent_close() {
    run(async {
        let rig = sending().await;
        let (ino, _) = written(&rig, "a", b"content").await;
        let change = change_queue::Change::new(change_queue::ChangeKind::Update, 0, Some(ino));
        let apply = |_| -> Option<(v1::RenameReq, LocalChange)> { panic!("it has to wait") };
        assert!(!rig.client.acknowledge_early(&root(), change, vec![DIR], apply).await.unwrap());
    });
}
