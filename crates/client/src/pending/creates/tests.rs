//! Tests of the table of deferred creates.

use super::*;
use crate::pending::journal::tests::{cache, left};

fn reserved(n: u64) -> ReservedInode {
    ReservedInode { ino: Ino(n), fence: Fence(n) }
}

fn file(n: u64, dir: u64) -> Arc<PendingCreate> {
    let (name, creds) = (Name::new(b"x").unwrap(), Credentials::root());
    let (at, created) = (Timestamp::default(), BootTime::default());
    Arc::new(PendingCreate::new(reserved(n), Ino(dir), name, creds, 0o644.into(), at, created))
}

#[test]
fn preallocated_numbers_are_used_once_and_can_be_invalidated() {
    let (all, now) = (Creates::default(), BootTime::default());
    let age = all.refill_generation().unwrap();
    assert!(all.refill_generation().is_none(), "a request is in flight");
    all.fill(age, [reserved(7), reserved(8)]);
    let first = all.take_reserved(now).unwrap();
    all.put_back(first);
    assert_eq!(all.take_reserved(now).unwrap().ino, Ino(7));
    all.pause(now);
    assert!(all.take_reserved(now).is_none() && all.take_reserved(now + PAUSE).is_some());
    let age = all.refill_generation().unwrap();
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

#[tokio::test]
async fn deferred_creates_are_journaled_for_the_next_daemon_until_they_are_confirmed() {
    let (all, (cache, _dir)) = (Creates::default(), cache());
    all.queue.journal.open(&cache).unwrap();
    let left = || {
        let creates = left(&cache).into_iter().map(|record| record.create().unwrap().clone());
        creates.map(|create| (create.ino, create.set.unwrap().mode)).collect::<Vec<_>>()
    };
    for (n, outcome) in [(1, Some(())), (2, None), (3, Some(()))] {
        all.register(file(n, 10), || outcome);
    }
    assert!(all.change(Ino(3), &SetAttr { mode: Some(0o600), ..SetAttr::default() }));
    assert_eq!(left(), [(1, None), (3, Some(0o600))]);
    all.end(all.begin(Ino(1)).await.unwrap());
    assert_eq!(left(), [(3, Some(0o600))]);
}

#[test]
fn create_is_not_deferred_while_the_journal_is_full() {
    let (all, (cache, _dir)) = (Creates::default(), cache());
    all.queue.journal.open(&cache).unwrap();
    let deferred = (1..2000).filter_map(|n| all.register(file(n, 10), || Some(()))).count();
    assert_eq!((deferred, left(&cache).len(), all.all().len()), (1024, 1024, 1024));
}
