//! Automatic history shows nothing that its original hides now.

use super::site::{Site, place, user};
use crate::harness::run;
use dfs_core::Code;
use dfs_core::access::{ACL_ACCESS, Acl, Entry, Openers, Tag};
use dfs_core::attr::SetAttr;
use dfs_server::paths::{Filter, Place, RestoreSource, User};

const OWNER: u32 = 1;
const READER: u32 = 2;
const THIRD: u32 = 3;

/// A tree in which everybody could read `d/f` at a time and in the snapshot `named`.
struct Past {
    site: Site,
    time: String,
    version: String,
}

impl Past {
    async fn new() -> Past {
        let mut past =
            Past { site: Site::new().await, time: String::new(), version: String::new() };
        past.chmod("", 0o777).await;
        for dir in ["d", "private"] {
            past.site.paths.make_dir(&user(OWNER), &place(dir), 0o700, false).await.unwrap();
        }
        past.chmod("d", 0o777).await;
        past.site.write(OWNER, "d/f", b"first").await.unwrap();
        past.site.snapshot("", "named").await.unwrap();
        past.site.wait(2);
        past.site.write(OWNER, "d/f", b"secret").await.unwrap();
        past.time = format!("@{}", past.site.wait(2));
        past.site.wait(2);
        let versions = past.site.paths.versions(&user(READER), &place("d/f")).await.unwrap();
        past.version = versions.last().unwrap().id.clone();
        past.site.write(OWNER, "d/f", b"later").await.unwrap();
        past
    }

    async fn chmod(&self, path: &str, mode: u32) {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        self.site.paths.set(&user(0), &place(path), set).await.unwrap();
    }

    async fn rename(&self, uid: u32, from: &str, to: &str) {
        self.site.paths.rename(&user(uid), &place(from), &place(to), false).await.unwrap();
    }

    async fn remove(&self, uid: u32, path: &str) {
        self.site.paths.remove(&user(uid), &place(path), true).await.unwrap();
    }

    /// Saves `d/f` as an editor does.
    async fn replace(&self, uid: u32) {
        self.site.write(uid, "new", b"new").await.unwrap();
        self.rename(uid, "new", "d/f").await;
    }

    fn old(&self, path: &str) -> Place {
        place(&format!(".snapshots/{}/{path}", self.time))
    }

    /// Whether a user gets the old content. All ways to it must agree.
    async fn reveals_to(&self, uid: u32) -> bool {
        let (paths, file, copy) = (&self.site.paths, place("d/f"), place("copy"));
        let mut who = user(uid);
        who.who.openers = Openers::Among([].into());
        let number = Place::File(paths.stat(&user(0), &self.old("d/f")).await.unwrap().ino);
        let mut results = Vec::new();
        for old in [self.old("d/f"), number] {
            results.push(paths.hold_version(&who, &old).await.is_ok());
        }
        let versions = paths.versions(&who, &file).await.unwrap_or_default();
        results.push(versions.iter().any(|version| version.id == self.version));
        drop(paths.copy(&who, &self.old("d/f"), &copy, true).await);
        results.push(paths.remove(&user(0), &copy, false).await.is_ok());
        let version = RestoreSource::Version(self.version.clone());
        for source in [RestoreSource::Snapshot(self.time.clone()), version] {
            drop(paths.restore(&who, (&file, Some(&copy)), source).await);
            results.push(paths.remove(&user(0), &copy, false).await.is_ok());
        }
        assert!(results.iter().all(|result| *result == results[0]), "user {uid}: {results:?}");
        results[0]
    }

    /// Those of the three users who get the old content.
    async fn readers(&self) -> Vec<u32> {
        let mut readers = Vec::new();
        for uid in [OWNER, READER, THIRD] {
            readers.extend(Box::pin(self.reveals_to(uid)).await.then_some(uid));
        }
        readers
    }

    async fn lists(&self, who: &User, dir: &str) -> bool {
        let filter = Filter::new(false, "").unwrap();
        self.site.paths.list(who, &self.old(dir), &filter, 10, Vec::new()).await.is_ok()
    }
}

#[test]
fn regression_mode_and_acl_of_a_file_hide_its_versions_but_not_its_snapshots() {
    run(async {
        let past = Past::new().await;
        assert_eq!(past.readers().await, [OWNER, READER, THIRD]);
        past.chmod("d/f", 0o600).await;
        assert_eq!(past.readers().await, [OWNER]);
        let named = past.site.read(READER, &place(".snapshots/named/d/f")).await;
        assert_eq!(named.unwrap(), b"first");
        let tags = [Tag::UserObj, Tag::User(READER), Tag::GroupObj, Tag::Mask, Tag::Other];
        let entry = |tag| Entry { tag, perm: if tag == Tag::User(READER) { 0 } else { 4 } };
        let acl = (ACL_ACCESS.into(), Acl::new(tags.map(entry).into()).unwrap().encode());
        past.site.paths.set_xattr(&user(OWNER), &place("d/f"), acl).await.unwrap();
        assert_eq!(past.readers().await, [OWNER, THIRD]);
    });
}

#[test]
fn regression_present_place_decides_and_any_hard_link_is_one() {
    run(async {
        let past = Past::new().await;
        past.rename(OWNER, "d/f", "private/f").await;
        assert_eq!(past.readers().await, [OWNER]);
        past.site.paths.link(&user(OWNER), &place("private/f"), &place("link")).await.unwrap();
        assert_eq!(past.readers().await, [OWNER, READER, THIRD]);
    });
}

#[test]
fn regression_directory_that_is_private_or_removed_is_not_listed() {
    run(async {
        let past = Past::new().await;
        let listers =
            async || [past.lists(&user(OWNER), "d").await, past.lists(&user(READER), "d").await];
        past.rename(OWNER, "d", "private/d").await;
        assert_eq!((listers().await, past.readers().await), ([true, false], vec![OWNER]));
        past.rename(OWNER, "private/d", "d").await;
        assert_eq!(listers().await, [true, true]);
        past.rename(OWNER, "d/f", "moved").await;
        past.remove(OWNER, "d").await;
        assert_eq!(listers().await, [true, false]);
        assert_eq!(past.readers().await, [OWNER, READER, THIRD]);
    });
}

#[test]
fn regression_replaced_file_is_judged_by_its_successors() {
    run(async {
        let past = Past::new().await;
        for editor in [THIRD, OWNER, OWNER] {
            past.replace(editor).await;
        }
        assert_eq!(past.readers().await, [OWNER, READER, THIRD]);
        past.chmod("d/f", 0o600).await;
        assert_eq!(past.readers().await, [OWNER]);
        past.replace(READER).await;
        assert_eq!(past.readers().await, [OWNER], "a rename over a private file reveals nothing");
    });
}

#[test]
fn regression_removed_file_is_for_its_owner_and_its_remover() {
    run(async {
        let past = Past::new().await;
        past.remove(THIRD, "d/f").await;
        assert_eq!(past.readers().await, [OWNER, THIRD]);
        past.site.restore("d/f", None, RestoreSource::Trash).await.unwrap();
        past.site.maintain().await;
        assert_eq!(past.readers().await, [OWNER], "a new file is not a successor");

        let past = Past::new().await;
        past.chmod("d/f", 0o600).await;
        past.remove(THIRD, "d/f").await;
        assert_eq!(past.readers().await, [OWNER]);
    });
}

#[test]
fn regression_snapshot_before_a_restore_is_automatic_history() {
    run(async {
        let past = Past::new().await;
        let done = past.site.restore("d", None, RestoreSource::Snapshot("named".into())).await;
        let old = place(&format!("d/.snapshots/{}/f", done.unwrap().undo_snapshot.unwrap()));
        assert_eq!(past.site.read(READER, &old).await.unwrap(), b"later");
        past.chmod("d/f", 0o600).await;
        assert_eq!(past.site.read(READER, &old).await.unwrap_err().code, Code::AccessDenied);
    });
}

#[test]
fn regression_confined_client_loses_a_file_that_leaves_its_directory() {
    run(async {
        let (past, mut confined) = (Past::new().await, user(0));
        confined.who.reach.root = past.site.paths.stat(&user(0), &place("d")).await.unwrap().ino;
        past.site.paths.hold_version(&confined, &past.old("f")).await.unwrap();
        past.rename(OWNER, "d/f", "outside").await;
        let denied = past.site.paths.hold_version(&confined, &past.old("f")).await;
        assert_eq!(denied.map(drop).unwrap_err().code, Code::AccessDenied);
    });
}
