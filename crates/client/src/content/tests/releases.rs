//! Tests of releasing many leases in one call.

use super::rig::{Rig, run};
use crate::client::ContentHooks;
use crate::clock::ManualClock;
use crate::kernel::NoKernel;
use dfs_core::Ino;
use dfs_core::limits::LEASE_IDLE;
use dfs_proto::v1;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const FILES: Range<u64> = 10..30;

impl Rig {
    /// A client that holds the leases of closed `FILES`.
    async fn with_idle_leases(batched: bool) -> (Rig, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::new(Duration::from_secs(100)));
        let rig = Rig::start(
            Arc::new(NoKernel),
            Arc::<ManualClock>::clone(&clock),
            |_| {},
            |_, fake| fake.lock().batched_releases = batched,
        );
        let rig = rig.await;
        for ino in FILES {
            let fh = rig.create(ino).await;
            rig.content.release(fh).unwrap();
        }
        (rig, clock)
    }

    /// Waits until both sides agree that exactly `count` leases are held.
    async fn until_held(&self, count: usize) {
        let agree = |rig: &Rig| {
            let there = rig.fake.lock().files.values().filter(|file| file.held.is_some()).count();
            let files = rig.content.services.files.all();
            let here = files.iter().filter(|file| file.lock().machine.committable().is_some());
            (there, here.count()) == (count, count)
        };
        self.until("the leases are released", agree).await;
    }
}

#[test]
fn idle_leases_share_a_call_if_the_server_supports_it() {
    for (batched, calls) in [(true, 1), (false, FILES.count())] {
        run(async {
            let (rig, clock) = Rig::with_idle_leases(batched).await;
            clock.advance(LEASE_IDLE);
            rig.content.tick();
            rig.until_held(0).await;
            assert_eq!(rig.fake.lock().releases, calls);
        });
    }
}

#[test]
fn leases_of_removed_files_share_a_call() {
    run(async {
        let (rig, _clock) = Rig::with_idle_leases(true).await;
        rig.content.orphans.drop_unlinked(FILES.map(Ino).collect()).await;
        rig.until_held(0).await;
        assert_eq!(rig.fake.lock().releases, 1);
    });
}

#[test]
fn recall_of_an_idle_lease_does_not_wait_for_a_batch() {
    run(async {
        let (rig, _clock) = Rig::with_idle_leases(true).await;
        let (ino, fence) = (FILES.start, rig.fake.lock().files[&FILES.start].held.unwrap());
        let recall = v1::Recall { ino, grant: fence, fence, hold_ms: 5000, ..Default::default() };
        ContentHooks::recall(&*rig.content, recall);
        rig.until_held(FILES.count() - 1).await;
    });
}

#[test]
fn file_in_use_neither_joins_nor_delays_a_batch() {
    run(async {
        let (rig, clock) = Rig::with_idle_leases(true).await;
        let file = rig.content.services.files.find(Ino(FILES.start)).unwrap();
        let gate = file.gate.read().await;
        clock.advance(LEASE_IDLE);
        rig.content.tick();
        rig.until_held(1).await;
        drop(gate);
        rig.until_held(0).await;
        assert_eq!(rig.fake.lock().releases, 2);
    });
}

#[test]
fn shutdown_releases_all_leases_in_one_call() {
    run(async {
        let (rig, _clock) = Rig::with_idle_leases(true).await;
        rig.content.stop().await;
        // Counted at the client, because it does not wait long for the server.
        assert_eq!(rig.client.rpc.counts().get("release"), Some(&1));
    });
}

#[test]
fn regression_call_that_finds_the_session_closed_is_no_outage() {
    run(async {
        let (rig, _clock) = Rig::with_idle_leases(true).await;
        rig.client.shutdown().await;
        rig.client.session.expired(rig.client.session.identity().sid);
        assert!(!rig.client.is_unreachable());
    });
}
