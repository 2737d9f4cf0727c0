//! Tests of handles that only append while other clients commit.

use super::rig::{Rig, run};
use crate::client::ContentHooks;
use crate::clock::ManualClock;
use dfs_core::Ino;
use dfs_proto::v1;
use std::sync::Arc;
use std::time::Duration;

impl Rig {
    /// File 7, open for appending, after another client took its lease and added a line.
    async fn with_overtaken_appender() -> (Rig, u64) {
        let rig = Rig::new().await;
        rig.fake.lock().put(7, b"one\n");
        let fh = rig.open(7, "a").await;
        let fence = rig.fake.lock().files[&7].held.unwrap();
        let recall = v1::Recall { ino: 7, grant: fence, fence, hold_ms: 0, ..Default::default() };
        ContentHooks::recall(&*rig.content, recall);
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        rig.until("the lease is released", |_| file.lock().machine.committable().is_none()).await;
        rig.publish(7, b"one\ntwo\n");
        (rig, fh)
    }
}

#[test]
fn appender_fetches_the_commits_of_others_only_with_its_next_lease() {
    run(async {
        let (rig, fh) = Rig::with_overtaken_appender().await;
        let (file, calls) = (rig.content.services.files.find(Ino(7)).unwrap(), rig.calls());
        rig.content.revalidator.follow(&file).await;
        assert_eq!(rig.calls(), calls);
        let mut attr = rig.fake.lock().attr(7);
        rig.content.overlay(&mut attr);
        assert_eq!(attr.size, 8, "a stat shows the new size");
        rig.content.write(fh, 0, b"three\n", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"one\ntwo\nthree\n");
    });
}

#[test]
fn reader_next_to_an_appender_follows_the_commits_of_others() {
    run(async {
        let (rig, _appender) = Rig::with_overtaken_appender().await;
        let fh = rig.open(7, "r").await;
        assert_eq!(rig.content.read(fh, 0, 100).await.unwrap(), b"one\ntwo\n");
        rig.publish(7, b"one\ntwo\nthree\n");
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        rig.until("the file follows", |_| file.view().working.size() == 14).await;
    });
}

#[test]
fn regression_appender_uses_a_lease_whose_term_ended_before_it_arrived() {
    run(async {
        let clock = Arc::new(ManualClock::new(Duration::from_secs(100)));
        let rig = Rig::with_clock(clock, |_| {}).await;
        rig.fake.lock().put(7, b"one\n");
        rig.fake.lock().late_grants = true;
        rig.promise(7);
        // The reply takes one number for its mark and one for the grant.
        let fence = rig.fake.lock().next + 2;
        let recall = async {
            let is_waiting = |rig: &Rig| {
                rig.content
                    .services
                    .files
                    .find(Ino(7))
                    .is_some_and(|file| file.lock().machine.is_waiting())
            };
            rig.until("the lease is requested", is_waiting).await;
            let recall =
                v1::Recall { ino: 7, grant: fence, fence, hold_ms: 0, ..Default::default() };
            ContentHooks::recall(&*rig.content, recall);
        };
        let (fh, ()) = tokio::join!(rig.open(7, "a"), recall);
        rig.content.write(fh, 0, b"two\n", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!(rig.fake.lock().commits[0].fence, fence);
        rig.content.release(fh).unwrap();
        rig.until("the lease is released", |rig| rig.fake.lock().files[&7].held.is_none()).await;
    });
}
