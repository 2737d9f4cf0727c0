//! Tests of the durability that commits request.

use super::rig::{Rig, flags, root, run};
use crate::client::ContentHooks;
use crate::content::WritePosition;
use crate::content::remote::{ContentRequest, Update};
use crate::types::OpenFlags;
use crate::vfs::Vfs;
use dfs_core::{Code, Ino};
use dfs_proto::v1;
use std::sync::Arc;

#[test]
fn close_commits_for_visibility_and_fsync_for_durability() {
    run(async {
        for relaxed in [false, true] {
            let rig = Rig::build(|_| {}, |_, fake| fake.lock().relaxed = relaxed).await;
            let later = || rig.fake.lock().commits.last().unwrap().later;
            let fh = rig.create(7).await;
            rig.content.write(fh, 0, b"closed", false).await.unwrap();
            rig.content.flush(fh).await.unwrap();
            assert!(later());
            assert_eq!(
                rig.client.pending.unflushed.is_flushed(),
                !relaxed,
                "strict servers flush it, too"
            );
            rig.content.write(fh, 0, b"synced", false).await.unwrap();
            rig.content.fsync(fh).await.unwrap();
            assert!(!later());
            assert!(rig.client.pending.unflushed.is_flushed(), "along with earlier changes");
            let sync = OpenFlags { sync: true, ..flags("w") };
            let fh = rig.content.open(&root(), Ino(7), sync).await.unwrap().fh;
            rig.content.write(fh, 0, b"O_SYNC", false).await.unwrap();
            assert!(!later());
            assert_eq!(rig.fake.lock().commits.len(), 3);
        }
    });
}

#[test]
fn syncfs_makes_all_open_files_durable_or_fails() {
    run(async {
        let rig = Rig::build(|_| {}, |_, fake| fake.lock().relaxed = true).await;
        let vfs = Vfs::from_parts(Arc::clone(&rig.client), Arc::clone(&rig.content)).await.unwrap();
        for ino in [7, 8] {
            let fh = rig.create(ino).await;
            rig.content.write(fh, 0, b"unsaved", false).await.unwrap();
        }
        rig.fake.lock().refuse = Some(Code::NoSpace);
        assert_eq!(vfs.syncfs().await.unwrap_err().code, Code::NoSpace);
        rig.fake.lock().refuse = None;
        vfs.syncfs().await.unwrap();
        assert_eq!([7, 8].map(|ino| rig.fake.lock().bytes(ino)), [b"unsaved"; 2]);
        assert!(rig.client.pending.unflushed.is_flushed());
    });
}

#[test]
fn older_version_is_adopted_only_after_a_rollback() {
    run(async {
        let rig = Rig::build(|_| {}, |_, fake| fake.lock().put(7, b"older")).await;
        let fh = rig.open(7, "r").await;
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        let wanted = ContentRequest { have_ver: 0, data_max: 100, from: 0, opened: true };
        let ask = async || rig.content.services.remote.get_content(&root(), Ino(7), wanted).await;
        let news = ask().await.unwrap();
        rig.publish(7, b"newer");
        rig.content.services.versions.adopt(&file, ask().await.unwrap()).await.unwrap();
        assert_eq!(rig.content.read(fh, 0, 10).await.unwrap(), b"newer");
        let newer = file.view().working.version();
        for (first_version, read) in [(0, "newer"), (newer, "newer"), (newer + 1, "older")] {
            let (attr, page, data) = (news.attr.clone(), news.page.clone(), news.data.clone());
            let update = Update { attr, page, data, first_version, bytes_max: None };
            rig.content.services.versions.adopt(&file, update).await.unwrap();
            let here = rig.content.read(fh, 0, 10).await.unwrap();
            assert_eq!(here, read.as_bytes(), "the server gives versions from {first_version} on");
        }
    });
}

#[test]
fn regression_fsync_succeeds_once_the_server_is_no_longer_read_only() {
    run(async {
        let (rig, fh) = Rig::with_new_file().await;
        let other = rig.open(7, "rw").await;
        rig.content.write(fh, 0, b"bytes", false).await.unwrap();
        rig.fake.lock().refuse = Some(Code::ReadOnly);
        assert_eq!(rig.content.fsync(fh).await.unwrap_err().code, Code::ReadOnly);
        rig.fake.lock().refuse = None;
        rig.content.fsync(other).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"bytes");
    });
}

#[test]
fn regression_appender_can_only_append_after_its_lock_was_broken() {
    run(async {
        let rig = Rig::build(|_| {}, |_, fake| fake.lock().put(7, b"other")).await;
        let appending = OpenFlags { append: true, ..flags("w") };
        let fh = rig.content.open(&root(), Ino(7), appending).await.unwrap().fh;
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        file.lock().losses.step(dfs_core::loss::Event::LeaseLost(Some(1)));
        file.lock().losses.step(dfs_core::loss::Event::LeaseGranted(2));
        let writer = &rig.content.writer;
        let written = writer.write(fh, WritePosition::Offset(0), b"x", false).await;
        assert_eq!(written.unwrap_err().code, Code::Io);
        assert_eq!(writer.set_size(&root(), Ino(7), Some(fh), 0).await.unwrap_err().code, Code::Io);
        writer.write(fh, WritePosition::End, b"+", false).await.unwrap();
        rig.content.fsync(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"other+");
    });
}

#[test]
fn regression_fsync_saves_data_whose_lease_is_revoked_just_before_the_snapshot() {
    run(async {
        let (rig, fh) = Rig::with_new_file().await;
        rig.content.write(fh, 0, b"kept", false).await.unwrap();
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        let gate = file.gate.read().await;
        let revoke = async {
            while file.commit_queue.try_lock().is_ok() {
                tokio::task::yield_now().await;
            }
            let fence = rig.fake.lock().files.get_mut(&7).unwrap().held.take().unwrap();
            ContentHooks::revoked(&*rig.content, v1::Revoked { grant: fence, fence, ino: 7 });
            drop(gate);
        };
        tokio::join!(rig.content.fsync(fh), revoke).0.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"kept");
    });
}
