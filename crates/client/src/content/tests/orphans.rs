//! Unsaved bytes of a closed file that the server does not know.

use super::creates::{alone_with, make};
use super::rig::{Rig, run};
use crate::client::ContentHooks;
use crate::content::file::File;
use crate::metadata::Key;
use dfs_core::{Code, Ino};
use std::sync::Arc;

const DATA: &[u8] = b"the only copy";

/// Writes [`DATA`] and leaves the file as a close does that returns before the commit's reply. The
/// release of the handle is omitted, so that the test decides when the cleanup runs.
async fn write_and_close(rig: &Rig, ino: Ino, fh: u64) -> Arc<File> {
    rig.content.write(fh, 0, DATA, false).await.unwrap();
    let file = rig.content.services.files.find(ino).unwrap();
    file.lock().open -= 1;
    file
}

/// A closed file with unsaved bytes whose inode the server has lost or freed.
async fn unknown_file(rig: &Rig) -> Arc<File> {
    let file = write_and_close(rig, Ino(7), rig.create(7).await).await;
    rig.fake.lock().files.remove(&7);
    rig.client.metadata.forget(&[Key::Attr(file.ino)]);
    file
}

#[test]
fn regression_closed_file_whose_create_is_refused_reaches_the_recovery_area() {
    run(async {
        let rig = alone_with(|_| {}).await;
        let (ino, fh) = make(&rig, "taken").unwrap();
        let file = write_and_close(&rig, ino, fh).await;
        rig.fake.lock().refuse = Some(Code::Exists);
        // The cleanup after the close overtakes the rescue.
        rig.fake.lock().slow_releases = true;
        rig.content.sender.send_create(ino).await.unwrap_err();
        assert_eq!(rig.client.attr(ino).await.unwrap_err().code, Code::Stale);
        assert!(!rig.content.orphans.drop_if_orphan(&file).await);
        rig.fake.lock().slow_releases = false;
        assert_eq!(rig.recovered(ino).await, DATA);
    });
}

#[test]
fn regression_closed_empty_file_whose_create_is_refused_reaches_the_recovery_area() {
    run(async {
        let rig = alone_with(|_| {}).await;
        let (ino, _) = make(&rig, "taken").unwrap();
        rig.content.services.files.find(ino).unwrap().lock().open -= 1;
        rig.fake.lock().refuse = Some(Code::Exists);
        rig.content.sender.send_create(ino).await.unwrap_err();
        let [entry] = &rig.content.rescuer.recovered.list().unwrap()[..] else { panic!() };
        assert_eq!((entry.ino, entry.size), (ino, 0));
        assert!(entry.meta.reason.starts_with("the server refused to create"), "{entry:?}");
    });
}

#[test]
fn regression_closed_file_whose_create_is_postponed_reaches_the_server() {
    run(async {
        let rig = alone_with(|_| {}).await;
        let (ino, fh) = make(&rig, "a").unwrap();
        let file = write_and_close(&rig, ino, fh).await;
        rig.fake.lock().refuse = Some(Code::NoSpace);
        rig.content.sender.send_create(ino).await.unwrap_err();
        rig.client.metadata.forget(&[Key::Attr(ino)]);
        rig.content.committer.commit_in_background(&file).await;
        rig.fake.lock().refuse = None;
        rig.content.committer.commit(&file).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(ino.0), DATA);
    });
}

#[test]
fn regression_closed_file_that_the_server_has_lost_reaches_the_recovery_area() {
    run(async {
        let rig = Rig::new().await;
        let file = unknown_file(&rig).await;
        rig.fake.lock().refuse = Some(Code::Stale);
        rig.content.committer.commit_in_background(&file).await;
        assert_eq!(rig.recovered(file.ino).await, DATA);
        assert!(rig.content.orphans.drop_if_orphan(&file).await, "nothing is unsaved now");
    });
}

#[test]
fn unlinked_file_with_unsaved_bytes_leaves_no_recovery_entry() {
    run(async {
        let rig = Rig::new().await;
        let file = unknown_file(&rig).await;
        ContentHooks::removed(&*rig.content, file.ino);
        rig.fake.lock().refuse = Some(Code::Stale);
        rig.content.committer.commit_in_background(&file).await;
        assert!(rig.content.services.files.find(file.ino).is_none());
        assert!(rig.content.services.cache.unsaved().unwrap().is_empty());
        assert_eq!(rig.content.rescuer.recovered.count(), 0);
    });
}

#[test]
fn regression_reader_holds_a_file_that_gets_no_promise_after_a_lapse() {
    run(async {
        let rig = Rig::new().await;
        rig.fake.lock().put(7, DATA);
        rig.promise(7);
        rig.open(7, "r").await;
        rig.fake.lock().unpromised = u32::MAX;
        rig.client.metadata.forget(&[Key::Attr(Ino(7))]);
        ContentHooks::resumed(&*rig.content);
        rig.until("the hold", |rig| rig.fake.lock().open_holds.contains(&7)).await;
    });
}
