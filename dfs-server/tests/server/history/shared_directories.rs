//! Restores and removals in directories that several users share, and with hard links.

use super::site::{DAY, Site, place, user};
use crate::harness::run;
use dfs_core::Code;
use dfs_core::attr::SetAttr;
use dfs_core::quota::Account;
use dfs_server::paths::RestoreSource;

impl Site {
    async fn make_dir(&self, uid: u32, path: &str, mode: u32) {
        self.paths.make_dir(&user(uid), &place(path), mode, false).await.unwrap();
    }

    async fn chmod(&self, path: &str, mode: u32) {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        self.paths.set(&user(0), &place(path), set).await.unwrap();
    }

    async fn remove(&self, path: &str) {
        self.paths.remove(&user(0), &place(path), true).await.unwrap();
    }

    async fn link(&self, file: &str, name: &str) {
        self.paths.link(&user(0), &place(file), &place(name)).await.unwrap();
    }
}

/// A server whose directory `d` belongs to user 1, and is open to all.
async fn shared() -> Site {
    let site = Site::new().await;
    site.chmod("", 0o777).await;
    site.make_dir(1, "d", 0o777).await;
    Box::pin(site.write(1, "d/f", b"old")).await.unwrap();
    site
}

#[test]
fn regression_removed_directory_keeps_hiding_its_past() {
    run(async {
        let site = Box::pin(shared()).await;
        site.snapshot("", "s").await.unwrap();
        site.chmod("d", 0o700).await;
        site.remove("d").await;
        let site = site.restart().await;
        for _ in 0..3 {
            let old = place(".snapshots/s/d/f");
            assert_eq!(site.read(2, &old).await.unwrap_err().code, Code::AccessDenied);
            assert_eq!(site.read(1, &old).await.unwrap(), b"old");
            site.wait(9 * DAY);
            site.maintain().await;
        }
    });
}

#[test]
fn regression_restore_skips_what_its_user_cannot_remove_or_bring_back() {
    run(async {
        let site = Box::pin(shared()).await;
        for path in ["d/closed", "d/edited"] {
            site.write(2, path, b"old").await.unwrap();
        }
        site.snapshot("d", "s").await.unwrap();
        site.make_dir(2, "d/theirs", 0o755).await;
        site.write(2, "d/edited", b"new").await.unwrap();
        for (uid, path) in [(1, "d/f"), (2, "d/closed"), (2, "d/private"), (2, "d/theirs/g")] {
            site.write(uid, path, b"new").await.unwrap();
        }
        for path in ["d/closed", "d/private"] {
            site.chmod(path, 0o600).await;
        }
        let source = RestoreSource::Snapshot("s".into());
        let done = site.paths.restore(&user(1), (&place("d"), None), source).await.unwrap();
        assert_eq!(done.skipped, [&b"d/closed"[..], b"d/edited", b"d/private", b"d/theirs/g"]);
        assert_eq!(site.read(1, &place("d/f")).await.unwrap(), b"old");
        assert_eq!(site.read(2, &place("d/closed")).await.unwrap(), b"new");
    });
}

#[test]
fn regression_undo_keeps_a_hard_link_to_a_file_outside() {
    run(async {
        let site = Box::pin(shared()).await;
        site.snapshot("d", "s").await.unwrap();
        let file = site.write(0, "outside", b"text").await.unwrap().ino;
        site.link("outside", "d/g").await;
        let done = site.restore("d", None, RestoreSource::Snapshot("s".into())).await.unwrap();
        site.restore("d", None, RestoreSource::Snapshot(done.undo_snapshot.unwrap()))
            .await
            .unwrap();
        assert_eq!(site.list("d").await.unwrap()["g"].ino, file);
    });
}

#[test]
fn regression_name_is_removed_although_its_file_then_exceeds_a_quota() {
    run(async {
        let site = Box::pin(shared()).await;
        let dir = Account::Directory(site.list("").await.unwrap()["d"].ino);
        site.paths.set_quota(&user(0), dir, |it| it.bytes = Some(1000)).await.unwrap();
        site.write(0, "large", &[1; 9000]).await.unwrap();
        site.link("large", "d/g").await;
        site.remove("large").await;
        assert_eq!(site.write(0, "d/more", b"x").await.unwrap_err().code, Code::QuotaExceeded);
    });
}

#[test]
fn regression_earlier_version_of_a_private_file_stays_private() {
    run(async {
        let site = Box::pin(shared()).await;
        site.snapshot("d", "s").await.unwrap();
        site.write(1, "d/f", b"new").await.unwrap();
        site.chmod("d/f", 0o600).await;
        let oldest = site.paths.versions(&user(0), &place("d/f")).await.unwrap().remove(0).id;
        site.restore("d/f", None, RestoreSource::Version(oldest)).await.unwrap();
        assert_eq!(site.read(1, &place("d/f")).await.unwrap(), b"old");
        assert_eq!(site.list("d").await.unwrap()["f"].mode, 0o600);
    });
}

#[test]
fn restore_counts_the_permissions_that_it_may_not_set_and_admits_no_further_user() {
    run(async {
        let site = Box::pin(shared()).await;
        let set = SetAttr { gid: Some(4242), mode: Some(0o640), ..SetAttr::default() };
        site.paths.set(&user(0), &place("d/f"), set).await.unwrap();
        site.write(2, "d/theirs", b"old").await.unwrap();
        site.snapshot("d", "s").await.unwrap();
        site.chmod("d/theirs", 0o666).await;
        site.remove("d/f").await;
        let source = RestoreSource::Snapshot("s".into());
        let report = site.paths.restore_and_report(user(1), (place("d"), None), source).await;
        assert_eq!(report.unwrap().without_permissions, 2);
        assert_eq!(site.list("d").await.unwrap()["f"].mode, 0o600);
    });
}

#[test]
fn regression_file_in_the_removed_directory_of_a_colleague_does_not_stop_a_restore() {
    run(async {
        let site = Box::pin(shared()).await;
        site.make_dir(2, "d/theirs", 0o777).await;
        site.chmod("d/theirs", 0o777).await;
        site.write(1, "d/theirs/g", b"old").await.unwrap();
        site.remove("d").await;
        let restore =
            site.paths.restore_and_report(user(1), (place("d"), None), RestoreSource::Trash);
        let report = restore.await.unwrap();
        assert_eq!((report.done.skipped, report.left_of_others), (vec![b"d/theirs/g".into()], 1));
        assert_eq!(site.read(1, &place("d/f")).await.unwrap(), b"old");
    });
}
