//! Operations that must see the newest data wait for kernel invalidations in flight.

use super::rig::{Rig, flags, root, run};
use crate::client::ContentHooks;
use crate::config::Config;
use crate::content::SizeGuard;
use crate::kernel::{KernelCache, StaleEntry};
use crate::types::RecordLock;
use dfs_core::lock::Kind;
use dfs_core::range::Range;
use dfs_core::{Code, Ino};
use std::future::Future;
use std::sync::{Arc, Mutex};

/// A kernel whose invalidations complete only at `resume`.
#[derive(Default)]
struct SlowKernel(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

impl SlowKernel {
    fn resume(&self) {
        let waiting = std::mem::take(&mut *self.0.lock().unwrap());
        waiting.into_iter().for_each(|done| done());
    }

    fn is_busy(&self) -> bool {
        !self.0.lock().unwrap().is_empty()
    }
}

impl KernelCache for SlowKernel {
    fn forget_attr(&self, _: Ino) {}
    fn forget_entries(
        &self,
        entries: Vec<StaleEntry>,
        _: Vec<Ino>,
        done: Box<dyn FnOnce() + Send>,
    ) {
        // Only data invalidations are slow; acknowledgements proceed.
        match entries.is_empty() {
            true => self.0.lock().unwrap().push(done),
            false => done(),
        }
    }
    fn forget_pages(&self, _: Ino, _: Range, done: Box<dyn FnOnce() + Send>) {
        self.0.lock().unwrap().push(done);
    }
    fn bump_epoch(&self) {}
}

/// Runs `work`, completing invalidations only if it blocks on them. Returns whether it did.
async fn waited(rig: &Rig, kernel: &SlowKernel, work: impl Future) -> bool {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        biased;
        _ = &mut work => return false,
        () = rig.until("an invalidation is in flight", |_| kernel.is_busy()) => {}
    }
    // What is left of the work must be the wait.
    for _ in 0..100 {
        tokio::select! {
            biased;
            _ = &mut work => return false,
            () = tokio::task::yield_now() => {}
        }
    }
    kernel.resume();
    work.await;
    true
}

async fn rig_with_reader(kernel: &Arc<SlowKernel>) -> Rig {
    let rig = Rig::under(Arc::<SlowKernel>::clone(kernel), |_| {}, |_, _| {}).await;
    rig.fake.lock().put(7, b"first");
    rig.promise(7);
    rig.open(7, "r").await;
    rig.publish(7, b"second, longer");
    rig
}

#[test]
fn regression_open_waits_for_the_invalidation_of_the_old_version() {
    run(async {
        let kernel = Arc::new(SlowKernel::default());
        let rig = rig_with_reader(&kernel).await;
        let creds = root();
        let open = Box::pin(rig.content.open(&creds, Ino(7), flags("r")));
        assert!(waited(&rig, &kernel, open).await);
    });
}

#[test]
fn regression_record_lock_waits_for_the_invalidation_of_the_old_version() {
    run(async {
        let kernel = Arc::new(SlowKernel::default());
        let rig = rig_with_reader(&kernel).await;
        let attr = rig.fake.lock().attr(7);
        assert!(waited(&rig, &kernel, rig.content.advance(&attr)).await);
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        // The file is on the new version before the lock's owner reads.
        assert_eq!(file.view().working.version(), attr.content_ver);
    });
}

#[test]
fn regression_old_size_is_shown_until_its_pages_are_dropped_even_in_outdated_attributes() {
    run(async {
        let kernel = Arc::new(SlowKernel::default());
        let rig = rig_with_reader(&kernel).await;
        let outdated = rig.fake.lock().attr(7);
        rig.publish(7, b"third, which is the longest");
        let current = rig.fake.lock().attr(7);
        let file = rig.content.revalidator.current(&root(), Ino(7), true, 0).await.unwrap();
        let shown = || {
            [outdated.clone(), current.clone()].map(|mut attr| {
                rig.content.overlay(&mut attr);
                attr.size
            })
        };
        assert_eq!(shown(), [5, 5]);
        assert!(SizeGuard::at(&file, 5).is_none());
        let guard = SizeGuard::new(&file, 3);
        kernel.resume();
        assert_eq!(shown(), [3, 3]);
        drop(guard);
        assert_eq!(shown(), [current.size; 2]);
    });
}

#[test]
fn file_that_cannot_follow_a_lock_fails_only_its_own_reads() {
    run(async {
        let rig = Rig::new().await;
        rig.fake.lock().put(7, b"old");
        rig.promise(7);
        let (fh, content) = (rig.open(7, "r").await, &rig.content);
        assert_eq!(content.read(fh, 0, 9).await.unwrap(), b"old");
        rig.fake.lock().refuse = Some(Code::AccessDenied);
        rig.publish(7, b"new");
        content.advance_all().await;
        assert_eq!(content.read(fh, 0, 9).await.unwrap_err().code, Code::AccessDenied);
        rig.fake.lock().refuse = None;
        assert_eq!(content.read(fh, 0, 9).await.unwrap(), b"new");
    });
}

/// The larger size exceeds what is copied to memory.
#[test]
fn regression_page_that_is_written_back_during_its_invalidation_undoes_no_remote_write() {
    for size in [4, 17 << 20] {
        run(async {
            let kernel = Arc::new(SlowKernel::default());
            let large = |config: &mut Config| config.cache_bytes = 1 << 30;
            let rig = Rig::under(Arc::<SlowKernel>::clone(&kernel), large, |_, _| {}).await;
            rig.fake.lock().put(7, &vec![b'.'; size]);
            rig.promise(7);
            let (fh, content) = (rig.open(7, "rw").await, &rig.content);
            content.read_pages(fh, 0, size as u32).await.unwrap();
            content.session_replaced();
            rig.publish(7, b"R..");
            // The acknowledgement is still waiting for this page.
            assert_eq!(content.write_pages(fh, 0, b"..S.", false).await, Ok(4));
            assert_eq!(content.read(fh, 0, 9).await.unwrap(), b"R.S");
            assert_eq!(content.write_pages(fh, 0, b".S..", false).await, Ok(4));
            // Its first byte may be a store that came after the remote write, in a locked record.
            let (kind, exclusive) = (Kind::Process, true);
            let lock = RecordLock { owner: 1, kind, pid: 1, exclusive, start: 0, end: 2 };
            content.services.client.locks.add(Ino(7), &lock, false);
            let late = content.write_pages(fh, 0, b".T..", false).await;
            assert_eq!(late.unwrap_err().code, Code::Io);
            assert_eq!(content.read(fh, 0, 9).await.unwrap(), b"RS.");
            // The kernel has dropped the page, so an old value is a store again.
            content.read_pages(fh, 0, 4096).await.unwrap();
            content.write_pages(fh, 0, b".S.", false).await.unwrap();
            assert_eq!(content.read(fh, 0, 9).await.unwrap(), b".S.");
        });
    }
}
