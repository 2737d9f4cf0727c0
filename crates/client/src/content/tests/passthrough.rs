//! Tests of open modes: passthrough readers, closes without a flush, and direct writers.

use super::rig::{Kernel, Rig, flags, root, run};
use crate::cache::Cache;
use crate::config::Config;
use crate::types::Opened;
use dfs_core::Ino;
use dfs_core::limits::PASSTHROUGH_MIN;
use dfs_core::range::Range;
use std::future::poll_fn;
use std::os::unix::fs::FileExt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

/// Creates a fully cached file and returns its open writer.
async fn written(rig: &Rig) -> u64 {
    let fh = rig.create(7).await;
    rig.content.write(fh, 0, &vec![5; PASSTHROUGH_MIN as usize], false).await.unwrap();
    rig.content.flush(fh).await.unwrap();
    fh
}

async fn waits<F: Future<Output = Opened>>(opening: &mut Pin<&mut F>) -> bool {
    poll_fn(|cx| Poll::Ready(opening.as_mut().poll(cx).is_pending())).await
}

/// A read-only client with a fully cached file, and the flushed handle that has fetched it.
async fn fetched() -> (Rig, u64) {
    let content = vec![5; PASSTHROUGH_MIN as usize];
    let rig = Rig::build(read_only, |_, fake| fake.lock().put(7, &content)).await;
    rig.promise(7);
    let fh = rig.open(7, "r").await;
    rig.content.read(fh, 0, PASSTHROUGH_MIN as u32).await.unwrap();
    rig.content.flush(fh).await.unwrap();
    (rig, fh)
}

fn read_only(config: &mut Config) {
    config.read_only = true;
}

#[test]
fn regression_file_that_may_be_written_has_no_passthrough_reader() {
    run(async {
        let rig = Rig::new().await;
        rig.content.release(written(&rig).await).unwrap();
        assert!(rig.opened(7, "r").await.backing.is_none());
    });
}

#[test]
fn passthrough_open_after_a_close_waits_for_the_end_of_the_handle() {
    run(async {
        let (rig, closed) = fetched().await;
        let mut opening = pin!(rig.opened(7, "r"));
        assert!(waits(&mut opening).await);
        rig.content.release(closed).unwrap();
        assert!(opening.await.backing.is_some());
    });
}

#[test]
fn passthrough_open_waits_briefly_and_once_for_a_duplicated_handle() {
    run(async {
        let (rig, duplicated) = fetched().await;
        let first = rig.opened(7, "r").await;
        assert!(first.backing.is_none() && !first.direct_io);
        rig.content.release(first.fh).unwrap();
        assert!(!waits(&mut pin!(rig.opened(7, "r"))).await);
        rig.content.release(duplicated).unwrap();
    });
}

#[test]
fn stores_in_the_cache_of_an_earlier_release_are_recovered() {
    for newer in [None, Some(&b"newer"[..])] {
        run(async {
            let before = |dir: &std::path::Path, fake: &super::fake::Fake| {
                fake.lock().put(7, &[b'o'; 100_000]);
                let (cache, ver) =
                    (Cache::open(dir, 1 << 30).unwrap(), fake.lock().attr(7).content_ver);
                let file = cache.open_file(Ino(7), ver, 100_000).unwrap();
                file.fill(ver, 0, &[b'o'; 100_000]).unwrap();
                file.expect_stores().unwrap();
                cache.persist().unwrap();
                file.on_disk().unwrap().unwrap().write_all_at(b"stored", 70_000).unwrap();
                newer.iter().for_each(|bytes| fake.lock().put(7, bytes));
            };
            let rig = Rig::build(|_| {}, before).await;
            let is_stored = |bytes: &[u8]| bytes.get(69_999..70_007) == Some(b"ostoredo");
            if let Some(newer) = newer {
                assert!(is_stored(&rig.recovered(Ino(7)).await));
                assert_eq!(rig.fake.lock().bytes(7), newer);
            } else {
                rig.until("the commit", |rig| is_stored(&rig.fake.lock().bytes(7))).await;
            }
            assert!(rig.content.services.cache.mapped_before().unwrap().is_empty());
        });
    }
}

#[test]
fn handles_that_only_read_a_small_file_need_no_flush() {
    run(async {
        let rig = Rig::new().await;
        rig.fake.lock().put(8, b"small");
        let made = rig.fake.lock().attr(8);
        rig.promise(8);
        let made = rig.content.opener.open_created(&root(), &made, None, flags("r")).await.unwrap();
        assert!(made.flush, "the close may have to send the create");
        rig.content.release(made.fh).unwrap();
        assert!(!rig.opened(8, "r").await.flush);
        assert!(rig.opened(8, "w").await.flush && rig.opened(8, "rw").await.flush);
        written(&rig).await;
        assert!(rig.opened(7, "r").await.flush);
    });
}

#[test]
fn handles_that_only_write_from_the_beginning_are_direct() {
    run(async {
        let rig = Rig::new().await;
        rig.fake.lock().put(8, b"small");
        rig.promise(8);
        for (how, direct) in [("wt", true), ("rwt", false), ("w", false), ("rt", false)] {
            let opened = rig.opened(8, how).await;
            assert_eq!(opened.direct_io, direct, "{how}");
            rig.content.release(opened.fh).unwrap();
        }
        for (how, direct) in [("w", true), ("rw", false)] {
            let made = rig.fake.lock().attr(8);
            let opened =
                rig.content.opener.open_created(&root(), &made, None, flags(how)).await.unwrap();
            assert_eq!(opened.direct_io, direct, "new, {how}");
            rig.content.release(opened.fh).unwrap();
        }
    });
}

#[test]
fn direct_write_invalidates_pages_read_since_the_last_one() {
    run(async {
        let kernel = Arc::new(Kernel::default());
        let rig = Rig::under(Arc::clone(&kernel) as _, |_| {}, |_, _| {}).await;
        let writer = rig.create(7).await;
        let write_now = |at| rig.content.write_now(writer, at, b"new", false);
        rig.content.write(writer, 0, b"new", false).await.unwrap();
        let reader = rig.open(7, "r").await;
        assert_eq!(write_now(3), Some(Ok(3)), "nothing was read");
        assert_eq!(rig.content.read_pages(reader, 0, 9).await.unwrap(), b"newnew");
        // The reader's pages stay cached after its close.
        rig.content.release(reader).unwrap();
        assert_eq!(write_now(6), None);
        assert_eq!(kernel.forgotten(), []);
        rig.content.write(writer, 6, b"new", false).await.unwrap();
        let forgotten = kernel.forgotten();
        assert!(
            matches!(forgotten[..], [range] if range.start <= 6 && range.end > 9),
            "{forgotten:?}"
        );
        assert_eq!(write_now(9), Some(Ok(3)));
        assert_eq!(kernel.forgotten(), []);
    });
}

#[test]
fn pages_are_kept_if_the_file_is_too_large_for_passthrough() {
    run(async {
        let kernel = Arc::new(Kernel::default());
        let len = 24 << 20;
        let small = |config: &mut Config| {
            (config.read_only, config.cache_bytes) = (true, 2 * len as u64 - 1);
        };
        let file = |fake: &super::fake::Fake| fake.lock().put(7, &vec![3; len]);
        let rig = Rig::under(Arc::clone(&kernel) as _, small, |_, fake| file(fake)).await;
        rig.promise(7);
        let reader = rig.open(7, "r").await;
        for at in (0..len).step_by(1 << 20) {
            rig.content.read(reader, at as u64, 1 << 20).await.unwrap();
        }
        assert_eq!(kernel.forgotten(), []);
    });
}

#[test]
fn pages_behind_a_lone_reader_are_dropped_once_before_passthrough() {
    const LENGTH: u64 = 24 << 20;
    const STEP: u32 = 1 << 20;
    run(async {
        let kernel = Arc::new(Kernel::default());
        let file = |fake: &super::fake::Fake| fake.lock().put(7, &vec![3; LENGTH as usize]);
        let rig = Rig::under(Arc::clone(&kernel) as _, read_only, |_, fake| file(fake)).await;
        rig.promise(7);
        let read = async |fh| {
            for at in (0..LENGTH).step_by(STEP as usize) {
                assert_eq!(rig.content.read(fh, at, STEP).await.unwrap().len(), STEP as usize);
            }
            kernel.forgotten()
        };
        let reader = rig.open(7, "r").await;
        let steps = [0, 4, 8, 12].map(|at| Range::of_len(at << 20, 4 << 20));
        assert_eq!(read(reader).await, steps);
        assert_eq!(read(reader).await, [], "from the start again");
        let (second, third) = (rig.open(7, "r").await, rig.open(7, "r").await);
        assert_eq!(read(second).await, [], "with other readers");
        for fh in [reader, second, third] {
            rig.content.release(fh).unwrap();
        }
        let passed = rig.opened(7, "r").await;
        assert!(passed.backing.is_some());
    });
}
