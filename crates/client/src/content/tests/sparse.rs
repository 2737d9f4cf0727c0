//! Large holes, and changes that do not fit into one message.

use super::rig::{Rig, root, run};
use crate::client::ContentHooks;
use crate::vfs::Fallocate;
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::{Code, Ino};
use dfs_proto::v1;

#[test]
fn regression_large_hole_is_one_extent_and_no_unsaved_data() {
    run(async {
        let (rig, fh) = Rig::with_new_file().await;
        let zero = Fallocate { zero_range: true, punch_hole: false, keep_size: false };
        rig.content.fallocate(fh, 0, 64 << 30, zero).await.unwrap();
        rig.content.write(fh, 0, b"data", false).await.unwrap();
        assert_eq!(
            rig.content.services.files.find(Ino(7)).unwrap().view().working.dirty_bytes(),
            4
        );
        rig.content.fsync(fh).await.unwrap();
        let extents: Vec<_> = rig.fake.lock().commits.iter().map(|c| c.extents.len()).collect();
        assert_eq!(extents, [2]);
    });
}

#[test]
fn regression_changes_beyond_the_message_limit_are_committed_in_parts() {
    run(async {
        let rig = Rig::build(|_| {}, |_, fake| fake.lock().message_max = 10 * 256).await;
        let fh = rig.create(7).await;
        for n in 0..25 {
            rig.content.write(fh, 2 * n + 1, b"x", false).await.unwrap();
        }
        let fence = rig.fake.lock().files[&7].held.unwrap();
        ContentHooks::recall(
            &*rig.content,
            v1::Recall { grant: fence, fence, ino: 7, hold_ms: 0, ..Default::default() },
        );
        rig.until("the lease is released", |rig| rig.fake.lock().files[&7].held.is_none()).await;
        let store = rig.fake.lock();
        let parts: Vec<_> = store.commits.iter().map(|c| (c.extents.len(), c.release)).collect();
        assert_eq!(parts, [(10, false), (10, false), (5, true)]);
        assert!(store.commits.iter().map(|c| c.is_partial).eq([true, true, false]));
        assert_eq!(store.commits[0].set, store.commits[2].set, "the mtime is that of the write");
        assert_eq!(store.bytes(7), b"\0x".repeat(25));
    });
}

#[test]
fn regression_request_beyond_the_message_limit_fails_without_retries() {
    run(async {
        let rig = Rig::new().await;
        let request = v1::WriteRangeReq { data: vec![0; MESSAGE_MAX].into(), ..Default::default() };
        let error = rig.client.rpc.call(&root(), request).await.unwrap_err();
        assert_eq!((error.code, rig.calls()), (Code::Invalid, 0), "{error}");
    });
}

#[test]
fn fragments_of_one_object_are_fetched_with_one_request() {
    run(async {
        let rig = Rig::with(|config| config.passthrough = false).await;
        let fh = rig.create(7).await;
        let mut want = Vec::new();
        for n in 0..40u8 {
            want.resize(usize::from(n) * 40_000, 0);
            want.extend([n + 1; 1000]);
            rig.content.write(fh, u64::from(n) * 40_000, &[n + 1; 1000], false).await.unwrap();
        }
        rig.content.fsync(fh).await.unwrap();
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        let view = file.view();
        view.working.reset(view.working.version(), view.working.size()).unwrap();
        rig.content
            .internals
            .fetcher
            .ensure(&file, &view, dfs_core::range::Range::ALL)
            .await
            .unwrap();
        assert_eq!(rig.client.rpc.counts()["read_object"], 1);
        let reader = rig.open(7, "r").await;
        assert!(rig.content.read(reader, 0, 2 << 20).await.unwrap() == want);
    });
}
