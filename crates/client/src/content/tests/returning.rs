//! Tests of a lease in release. Once the server has it, the next holder may commit, even before the
//! reply arrives.

use super::rig::{Rig, flags, root, run};
use crate::client::ContentHooks;
use crate::content::file::manifest::Manifest;
use dfs_core::Ino;
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_proto::v1;
use std::sync::Arc;
use std::time::Duration;

const NEWER: &[u8] = b"two, longer";

impl Rig {
    /// File 7 with unsaved bytes, and its handle.
    async fn written() -> (Rig, u64) {
        let (rig, fh) = Rig::with_new_file().await;
        rig.content.write(fh, 0, b"one", false).await.unwrap();
        (rig, fh)
    }

    fn recall(&self, fence: u64) {
        let recall = v1::Recall { grant: fence, fence, ino: 7, hold_ms: 0, ..Default::default() };
        ContentHooks::recall(&*self.content, recall);
    }

    /// Recalls the lease of file 7 and withholds the reply to its release.
    async fn lose_the_lease(&self) {
        let fence = self.fake.lock().files[&7].held.unwrap();
        {
            let mut store = self.fake.lock();
            (store.slow_releases, store.slow_commits) = (true, true);
        }
        self.recall(fence);
        let file = self.content.services.files.find(Ino(7)).unwrap();
        let unsaved = file.lock().has_work();
        let sent = |rig: &Rig| match unsaved {
            true => rig.fake.lock().files[&7].held.is_none(),
            false => file.lock().machine.in_transit(),
        };
        self.until("the return is sent", sent).await;
    }

    /// Releases the withheld reply after `work` has started.
    async fn answer_during<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let begun = tokio::spawn(work);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        {
            let mut store = self.fake.lock();
            (store.slow_releases, store.slow_commits) = (false, false);
        }
        tokio::time::timeout(Duration::from_secs(10), begun).await.expect("in time").unwrap()
    }
}

#[test]
fn recall_commits_and_releases_a_dirty_lease() {
    run(async {
        let (rig, fh) = Rig::written().await;
        let fence = rig.fake.lock().files[&7].held.unwrap();
        rig.recall(fence);
        rig.until("the lease is released", |rig| rig.fake.lock().files[&7].held.is_none()).await;
        assert_eq!(rig.fake.lock().bytes(7), b"one");
        assert!(rig.fake.lock().commits[0].release);
        // The handle goes on with a new lease, on the newest version.
        rig.fake.lock().put(7, b"some other client's");
        rig.content.write(fh, 0, b"Some", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"Some other client's");
        // An unknown grant is released, but the held one is not.
        let stray =
            v1::Recall { grant: 999, fence: 999, ino: 8, hold_ms: 5000, ..Default::default() };
        ContentHooks::recall(&*rig.content, stray);
        rig.until("it is released", |rig| rig.client.rpc.counts().contains_key("release")).await;
        assert!(rig.fake.lock().files[&7].held.is_some());
    });
}

/// The recall's commit finds nothing left to do, but the lease must still be released.
#[test]
fn regression_recall_during_a_commit_releases_the_lease() {
    run(async {
        let (rig, fh) = Rig::written().await;
        let fence = rig.fake.lock().files[&7].held.unwrap();
        let recalled = async { rig.recall(fence) };
        let (synced, ()) = tokio::join!(rig.content.fsync(fh), recalled);
        synced.unwrap();
        rig.until("the lease is released", |rig| rig.fake.lock().files[&7].held.is_none()).await;
    });
}

/// The next holder's version is announced before the reply to the release. The file cannot advance
/// under the lease, so it must advance afterwards.
#[test]
fn regression_reader_follows_a_version_that_overtook_the_return_of_the_lease() {
    run(async {
        let (rig, fh) = Rig::written().await;
        rig.content.flush(fh).await.unwrap();
        rig.open(7, "r").await;
        let fence = rig.fake.lock().files[&7].held.unwrap();
        rig.fake.lock().slow_releases = true;
        rig.recall(fence);
        rig.publish(7, b"two, longer");
        let ver = rig.fake.lock().attr(7).content_ver;
        // A stat renews the promise, which ends the revalidation.
        rig.promise(7);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        rig.fake.lock().slow_releases = false;
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        rig.until("the file follows", |_| file.view().working.version() == ver).await;
    });
}

#[test]
fn regression_open_during_a_release_sees_the_next_holders_commit() {
    for (unsaved, known) in [(false, false), (false, true), (true, false), (true, true)] {
        run(async {
            let (rig, fh) = Rig::written().await;
            if !unsaved {
                rig.content.flush(fh).await.unwrap();
            }
            rig.lose_the_lease().await;
            rig.publish(7, NEWER);
            if known {
                rig.promise(7);
            }
            let content = Arc::clone(&rig.content);
            let read = rig.answer_during(async move {
                let opened = content.open(&root(), Ino(7), flags("r")).await.unwrap();
                content.read(opened.fh, 0, 100).await.unwrap()
            });
            assert_eq!(read.await, NEWER, "unsaved {unsaved}, attributes known {known}");
        });
    }
}

#[test]
fn regression_size_during_a_release_is_that_of_the_next_holder() {
    run(async {
        let (rig, _) = Rig::written().await;
        let mut before = rig.fake.lock().attr(7);
        assert!(rig.content.overlay(&mut before));
        assert_eq!(before.size, 3);
        rig.lose_the_lease().await;
        rig.publish(7, NEWER);
        let mut attr = rig.fake.lock().attr(7);
        assert!(!rig.content.overlay(&mut attr));
        assert_eq!(attr.size, NEWER.len() as u64);
    });
}

#[test]
fn regression_unknown_extents_are_fetched_after_the_release_reply() {
    run(async {
        let rig = Rig::with(|config| config.passthrough = false).await;
        let long = vec![1; REPLY_DATA_MAX as usize + 1];
        rig.fake.lock().put(7, &long);
        let (writer, fh) = (rig.open(7, "rw").await, rig.open(7, "r").await);
        rig.content.write(writer, 0, b"x", false).await.unwrap();
        rig.content.flush(writer).await.unwrap();
        rig.content.release(writer).unwrap();
        rig.lose_the_lease().await;
        rig.publish(7, &vec![2; long.len()]);
        let view = rig.content.services.files.find(Ino(7)).unwrap().view();
        *view.manifest() = Manifest::new(view.working.version(), view.working.size());
        let content = Arc::clone(&rig.content);
        let read = rig.answer_during(async move { content.read(fh, 4096, 2).await });
        assert_eq!(read.await.unwrap(), [2, 2]);
    });
}

#[test]
fn regression_open_during_a_rescue_reads_the_newer_version() {
    run(async {
        let (rig, _writer) = Rig::written().await;
        {
            let mut store = rig.fake.lock();
            store.slow_releases = true;
            store.files.get_mut(&7).unwrap().held = None;
            store.put(7, NEWER);
        }
        ContentHooks::session_replaced(&*rig.content);
        rig.promise(7);
        let content = Arc::clone(&rig.content);
        let read = async move {
            let opened = content.open(&root(), Ino(7), flags("r")).await.unwrap();
            content.read(opened.fh, 0, 100).await.unwrap()
        };
        assert_eq!(rig.answer_during(read).await, NEWER);
        assert!(rig.content.conflict_of(Ino(7)).is_some(), "the unsaved bytes are kept");
    });
}

#[test]
fn regression_commit_in_flight_decides_before_a_lost_lease_counts_as_a_conflict() {
    run(async {
        let (rig, fh) = Rig::written().await;
        let (fence, content) = (rig.fake.lock().files[&7].held.unwrap(), Arc::clone(&rig.content));
        rig.fake.lock().slow_commits = true;
        let sync = tokio::spawn(async move { content.fsync(fh).await });
        rig.until("it is executed", |rig| !rig.fake.lock().commits.is_empty()).await;
        rig.fake.lock().put(7, NEWER);
        ContentHooks::revoked(&*rig.content, v1::Revoked { grant: fence, fence, ino: 7 });
        rig.answer_during(sync).await.unwrap().unwrap();
        assert_eq!(rig.content.conflict_of(Ino(7)), None);
        rig.content.write(fh, 0, b"T", false).await.unwrap();
    });
}
