//! Tests of deferred creates.

use super::rig::{Rig, flags, root, run};
use crate::client::ContentHooks;
use crate::clock::ManualClock;
use crate::config::Config;
use crate::metadata::{Key, Listing, Target};
use crate::pending::creates::DEFER_MAX;
use crate::session::Events;
use dfs_core::attr::{Kind, SetAttr};
use dfs_core::name::Name;
use dfs_core::{Code, Ino, Seq, new_inode};
use dfs_proto::v1;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

pub(super) const DIR: Ino = Ino(500);

fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).unwrap()
}

/// A client with an empty delegated directory and reserved inode numbers.
async fn alone() -> Rig {
    alone_with(|_| {}).await
}

/// The clock stands still. Otherwise a delay of the test would send a new file in the background
/// (`DEFER_MAX`), or end the period in which the server is known to have free space.
pub(super) async fn alone_with(change: impl FnOnce(&mut Config)) -> Rig {
    alone_at(stopped_clock(), change).await
}

pub(super) fn stopped_clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::new(Duration::from_secs(1000)))
}

pub(super) async fn alone_at(clock: Arc<ManualClock>, change: impl FnOnce(&mut Config)) -> Rig {
    let rig = Rig::with_clock(clock, change).await;
    let metadata = &rig.client.metadata;
    let (stamp, mark) = (metadata.stamp(), rig.fake.lock().mark());
    let dir = new_inode::blank(DIR, Kind::Directory, Default::default());
    metadata.store_attr(stamp, &mark, dir);
    metadata.store_listing(stamp, Seq(mark.as_of), DIR, Listing::new(0, Arc::default()));
    metadata.delegated(stamp, Seq(mark.as_of), DIR);
    assert!(make(&rig, "first").is_none(), "no inodes are reserved yet");
    rig.until("inodes are reserved", |rig| {
        match rig.client.pending.creates.take_reserved(Default::default()) {
            Some(reserved) => {
                rig.client.pending.creates.put_back(reserved);
                true
            }
            None => false,
        }
    })
    .await;
    rig
}

pub(super) fn make(rig: &Rig, text: &str) -> Option<(Ino, u64)> {
    let made =
        rig.content.opener.create_deferred(&root(), DIR, &name(text), 0o666.into(), flags("w"))?;
    let (attr, opened) = made.unwrap();
    Some((attr.ino, opened.fh))
}

fn commits(rig: &Rig) -> usize {
    rig.fake.lock().commits.len()
}

#[test]
fn deferred_file_is_created_by_its_first_commit() {
    run(async {
        let rig = alone().await;
        let (ino, fh) = make(&rig, "a").unwrap();
        assert_eq!(rig.client.metadata.name(DIR, &name("a")), Some(Target::Present(ino)));
        assert_eq!(rig.client.metadata.attr(DIR).unwrap().size, 1);
        assert!(make(&rig, "a").is_none(), "the name exists");
        rig.content.write(fh, 0, b"content", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!((commits(&rig), rig.fake.lock().bytes(ino.0)), (1, b"content".to_vec()));
        assert!(rig.client.pending.creates.is_empty());
        assert_eq!(rig.client.metadata.name(DIR, &name("a")), Some(Target::Present(ino)));
        rig.content.write(fh, 0, b"C", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert!(rig.fake.lock().commits[1].create.is_none(), "it is created once");
    });
}

#[test]
fn deferred_create_carries_later_mode_and_owner_changes() {
    run(async {
        let rig = alone().await;
        let new = SetAttr { mode: Some(0o600), gid: Some(7), ..SetAttr::default() };
        let told = |rig: &Rig, n: usize| {
            let set = rig.fake.lock().commits[n].set.unwrap();
            (set.mode, set.uid, set.gid)
        };
        let (with_content, fh) = make(&rig, "a").unwrap();
        rig.content.write(fh, 0, b"content", false).await.unwrap();
        assert!(rig.client.pending.creates.change(with_content, &new));
        rig.content.flush(fh).await.unwrap();
        assert_eq!(told(&rig, 0), (Some(0o600), None, Some(7)));
        assert!(!rig.client.pending.creates.change(with_content, &new), "the server knows it");
        let (alone, _) = make(&rig, "b").unwrap();
        assert!(rig.client.pending.creates.change(alone, &new));
        rig.client.send_pending_changes().await;
        assert_eq!(told(&rig, 1), (Some(0o600), None, Some(7)), "sent with the create");
    });
}

#[test]
fn deferred_create_is_sent_at_close_on_timeout_and_before_requests() {
    run(async {
        let clock = stopped_clock();
        let rig = alone_at(Arc::clone(&clock), |_| {}).await;
        let (_, fh) = make(&rig, "closed").unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!(commits(&rig), 1);
        assert!(
            !rig.client.pending.unflushed.is_flushed(),
            "an empty file's create need not be flushed"
        );
        make(&rig, "open").unwrap();
        clock.advance(DEFER_MAX);
        rig.until("the create is confirmed", |rig| rig.client.pending.creates.is_empty()).await;
        let (ino, _) = make(&rig, "asked").unwrap();
        let request = v1::GetContentReq { ino: ino.0, ..Default::default() };
        rig.client.call(&root(), request).await.unwrap();
        assert_eq!(rig.fake.lock().names, [&b"closed"[..], b"open", b"asked"]);
    });
}

#[test]
fn deferred_create_is_not_sent_for_a_data_request_on_another_file() {
    run(async {
        let rig = alone().await;
        rig.fake.lock().put(7, b"another");
        let lease_request = async |ino: Ino| {
            let request = v1::GetContentReq { ino: ino.0, ..Default::default() };
            rig.client.call_about(&[ino], &root(), request).await.unwrap();
            *rig.fake.lock().told_before.last().unwrap()
        };
        let (made, _) = make(&rig, "a").unwrap();
        assert_eq!((lease_request(Ino(7)).await, lease_request(made).await), (0, 1));
    });
}

#[test]
fn deferred_create_is_sent_before_the_delegation_is_released() {
    run(async {
        let rig = alone().await;
        make(&rig, "a").unwrap();
        let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Undelegate(DIR.0)) }];
        let seq = rig.fake.lock().mark().as_of;
        let acks = rig.client.metrics.acks.get();
        Arc::clone(&rig.client).inval(1, v1::Inval { seq, items });
        assert!(make(&rig, "b").is_none(), "the directory is not delegated any more");
        assert_eq!((commits(&rig), rig.client.metrics.acks.get()), (0, acks));
        rig.until("the ack", |rig| rig.client.metrics.acks.get() > acks).await;
        assert_eq!(rig.fake.lock().names, [b"a"]);
    });
}

#[test]
fn refused_file_is_forgotten_and_its_bytes_are_kept() {
    run(async {
        let rig = alone().await;
        let (ino, fh) = make(&rig, "taken").unwrap();
        rig.content.write(fh, 0, b"precious", false).await.unwrap();
        rig.fake.lock().refuse = Some(Code::Exists);
        assert_eq!(rig.content.flush(fh).await.unwrap_err().code, Code::Io);
        rig.until("the recovery entry exists", |rig| rig.content.conflict_of(ino).is_some()).await;
        assert_eq!(rig.client.metadata.name(DIR, &name("taken")), None, "the name is not cached");
        assert!(rig.client.pending.creates.is_empty());
        assert_eq!(rig.content.write(fh, 0, b"more", false).await.unwrap_err().code, Code::Io);
        assert!(make(&rig, "next").is_none(), "creates are synchronous for a while");
    });
}

#[test]
fn regression_fsync_of_a_new_file_returns_on_a_revoked_mount() {
    run(async {
        let rig = alone().await;
        let (ino, fh) = make(&rig, "new").unwrap();
        rig.content.write(fh, 0, b"precious", false).await.unwrap();
        rig.fake.lock().refuse = Some(Code::NotPermitted);
        rig.content.sender.send_create(ino).await.unwrap_err();
        rig.until("the recovery entry exists", |rig| rig.content.conflict_of(ino).is_some()).await;
        assert_eq!(rig.content.fsync(fh).await.unwrap_err().code, Code::Io);
    });
}

#[test]
fn deferred_create_is_retried_after_no_space() {
    run(async {
        let rig = alone().await;
        let (ino, fh) = make(&rig, "a").unwrap();
        rig.content.write(fh, 0, b"content", false).await.unwrap();
        rig.fake.lock().refuse = Some(Code::NoSpace);
        assert_eq!(rig.content.flush(fh).await.unwrap_err().code, Code::NoSpace);
        assert!(!rig.client.pending.creates.is_empty());
        // The create may be in the middle of a retry, because the file is open.
        let is_known = |rig: &Rig| rig.client.metadata.attr(ino).is_some();
        rig.until("the attributes are cached again", is_known).await;
        rig.fake.lock().refuse = None;
        rig.content.fsync(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(ino.0), b"content");
        assert!(rig.client.pending.creates.is_empty());
    });
}

#[test]
fn deferred_file_refused_with_no_space_can_be_removed() {
    run(async {
        let rig = alone().await;
        let (ino, _) = make(&rig, "a").unwrap();
        rig.fake.lock().refuse = Some(Code::NoSpace);
        assert_eq!(rig.content.sender.prepare_removal(ino).await, Ok(true));
        rig.fake.lock().refuse = None;
        assert!(rig.client.pending.creates.is_empty() && rig.client.metadata.attr(ino).is_none());
        assert_eq!(
            rig.content.sender.prepare_removal(ino).await,
            Ok(false),
            "the server removes it"
        );
        assert!(rig.fake.lock().names.is_empty());
    });
}

/// A restarted server learns from the reclaimed grant that the inode number was reserved.
#[test]
fn restart_reclaims_a_deferred_file_and_drops_other_reserved_inodes() {
    run(async {
        let rig = alone().await;
        let (ino, _) = make(&rig, "a").unwrap();
        let request = rig.client.restarted();
        assert!(request.grants.iter().any(|grant| grant.ino == ino.0 && grant.write));
        assert!(rig.client.pending.creates.take_reserved(Default::default()).is_none());
        assert!(make(&rig, "b").is_none());
        ContentHooks::send_create(&*rig.content, ino).await.unwrap().unwrap();
        assert_eq!(rig.fake.lock().names, [b"a"]);
    });
}

#[test]
fn create_is_not_deferred_during_a_change_of_the_directory() {
    run(async {
        let rig = alone().await;
        let running = [Key::Attr(DIR)];
        rig.client.metadata.begin_change(&running);
        assert!(make(&rig, "a").is_none());
        rig.client.metadata.end_change(&running);
        assert!(make(&rig, "a").is_some());
    });
}

/// The name of a new file is visible before its creator has the handle.
#[test]
fn regression_open_that_races_with_the_create_shares_its_lease() {
    run(async {
        let rig = Rig::build(|_| {}, |_, fake| fake.lock().put(7, b"")).await;
        rig.promise(7);
        let granted = || rig.fake.lock().files[&7].held;
        let mut second = Box::pin(rig.open(7, "a"));
        let fence = std::future::poll_fn(|cx| match granted() {
            Some(fence) => Poll::Ready(fence),
            None => {
                cx.waker().wake_by_ref();
                second.as_mut().poll(cx).map(|_| panic!("the open did not request the lease"))
            }
        });
        let fence = fence.await;
        // The server gives a client the grant that it has already.
        let grant =
            v1::Grant { id: fence, fence, min_hold_ms: 5000, write: true, ..v1::Grant::default() };
        let (attr, held) = (rig.fake.lock().attr(7), crate::content::held(&grant));
        let first =
            rig.content.opener.open_created(&root(), &attr, Some(held), flags("a")).await.unwrap();
        rig.content.write(first.fh, 0, b"one ", false).await.unwrap();
        let second = second.await;
        rig.content.write(second, 0, b"two", false).await.unwrap();
        rig.content.fsync(second).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"one two");
    });
}
