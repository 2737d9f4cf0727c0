//! Tests of the table of deferred creates.

use super::*;

fn reserved(n: u64) -> ReservedInode {
    ReservedInode { ino: Ino(n), fence: Fence(n) }
}

pub(in crate::pending) fn file(n: u64, dir: u64) -> Arc<PendingCreate> {
    let (name, creds) = (Name::new(b"x").unwrap(), Credentials::root());
    let (at, created) = (Timestamp::default(), BootTime::default());
    Arc::new(PendingCreate::new(reserved(n), Ino(dir), name, creds, 0o644.into(), at, created))
}

#[test]
fn preallocated_numbers_are_used_once_and_can_be_invalidated() {
    let (all, now) = (Creates::default(), BootTime::default());
    let age = all.runs_low().unwrap();
    assert!(all.runs_low().is_none(), "a request is in flight");
    all.fill(age, [reserved(7), reserved(8)]);
    let first = all.take_reserved(now).unwrap();
    all.put_back(first);
    assert_eq!(all.take_reserved(now).unwrap().ino, Ino(7));
    all.pause(now);
    assert!(all.take_reserved(now).is_none() && all.take_reserved(now + PAUSE).is_some());
    let age = all.runs_low().unwrap();
    all.drop_reserved();
    all.fill(age, [reserved(9)]);
    assert!(all.take_reserved(now + PAUSE).is_none(), "they are of an old generation");
}

#[tokio::test]
async fn deferred_create_accepts_changes_until_it_is_sent() {
    let (all, file) = (Creates::default(), file(1, 10));
    all.add(Arc::clone(&file));
    let set = |mode, uid| SetAttr { mode, uid, ..SetAttr::default() };
    assert!(all.change(Ino(1), &set(Some(0o600), None)));
    assert!(all.change(Ino(1), &set(None, Some(5))));
    assert!(!all.change(Ino(2), &set(None, Some(5))), "there is no such file");
    let sent = file.create_request().set.unwrap();
    assert_eq!((sent.mode, sent.uid, sent.gid), (Some(0o600), Some(5), None));
    let guard = all.begin(Ino(1)).await.unwrap();
    assert!(!all.change(Ino(1), &set(Some(0o640), None)), "it is being sent");
    all.end(guard);
    assert!(!all.change(Ino(1), &set(Some(0o640), None)), "it was sent");
    assert_eq!(file.changed(), set(Some(0o600), Some(5)));
}

#[tokio::test]
async fn deferred_create_is_sent_once_by_one_task_at_a_time() {
    let all = Creates::default();
    all.add(file(1, 10));
    all.add(file(2, 20));
    assert_eq!(all.within(Ino(20)).len(), 1);
    let guard = all.begin(Ino(1)).await.unwrap();
    let again = all.begin(Ino(1));
    tokio::pin!(again);
    let waits = std::future::poll_fn(|cx| {
        std::task::Poll::Ready(std::future::Future::poll(again.as_mut(), cx).is_pending())
    });
    assert!(waits.await, "another task is sending it");
    all.end(guard);
    assert!(again.await.is_none(), "it was sent");
    assert!(all.begin(Ino(1)).await.is_none() && !all.is_empty());
    // A temporary refusal leaves it deferred.
    drop(all.begin(Ino(2)).await.unwrap());
    assert!(all.begin(Ino(2)).await.is_some());
}

#[test]
fn regression_create_is_sent_only_if_it_succeeds_locally() {
    use std::task::{Context, Poll, Waker};
    for outcome in [None, Some(())] {
        let (all, mut cx) = (Creates::default(), Context::from_waker(Waker::noop()));
        let mut send = std::pin::pin!(all.begin(Ino(1)));
        all.register(file(1, 10), || {
            assert_eq!(all.within(Ino(10)).len(), 1, "a recall finds it");
            assert!(send.as_mut().poll(&mut cx).is_pending(), "the outcome is not known yet");
            outcome
        });
        let Poll::Ready(guard) = send.poll(&mut cx) else { panic!("the sender still waits") };
        assert_eq!(guard.is_some(), outcome.is_some());
        assert_eq!(all.take_reserved(BootTime::default()).is_some(), outcome.is_none());
    }
}

#[test]
fn deferred_creates_are_journaled_for_the_next_daemon() {
    let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
    let path = temp.path().join("deferred");
    assert!(all.open_journal(&path).unwrap().is_empty());
    let left = || {
        let left = Creates::default().open_journal(&path).unwrap();
        left.into_iter().map(|request| request.ino).collect::<Vec<_>>()
    };
    for n in 1..4 {
        all.add(file(n, 10));
    }
    all.remove(Ino(1));
    assert!(left().is_empty(), "none was journaled");
    [2, 3].iter().for_each(|n| all.record(&file(*n, 10)));
    assert_eq!(left(), [2, 3]);
    all.remove(Ino(2));
    all.rewrite_journal();
    assert_eq!(left(), [3]);
    all.remove(Ino(3));
    all.rewrite_journal();
    assert!(left().is_empty());
}

#[test]
fn full_journal_of_creates_is_compacted() {
    let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
    let path = temp.path().join("deferred");
    all.open_journal(&path).unwrap();
    all.add(file(1, 10));
    all.record(&file(1, 10));
    let mut longest = 0;
    for n in 2..30_000 {
        all.add(file(n, 10));
        all.try_record(&file(n, 10)).unwrap();
        longest = longest.max(std::fs::metadata(&path).unwrap().len());
        if n > 2 {
            all.remove(Ino(n - 1));
        }
    }
    let left: Vec<u64> =
        Creates::default().open_journal(&path).unwrap().iter().map(|left| left.ino).collect();
    assert!(left.contains(&1) && left.contains(&29_999) && left.len() < 29_998);
    assert!(longest <= 1 << 20, "{longest} bytes");
}

#[tokio::test]
async fn confirmed_create_leaves_the_journal_before_a_removal() {
    let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
    let path = temp.path().join("deferred");
    all.open_journal(&path).unwrap();
    let left = || Creates::default().open_journal(&path).unwrap().len();
    for n in [1, 2] {
        all.add(file(n, 10));
        all.record(&file(n, 10));
    }
    let guard = all.begin(Ino(1)).await.unwrap();
    all.prune_journal();
    assert_eq!(left(), 2);
    all.end(guard);
    assert_eq!(left(), 2, "confirming does not write");
    all.prune_journal();
    assert_eq!(left(), 1);
}
