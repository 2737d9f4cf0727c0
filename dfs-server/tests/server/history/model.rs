//! Random changes, after which every old tree must equal a full copy that was made at its time.

use super::site::{HOUR, Site, Tree, place, user};
use crate::harness::program::{header, pieces};
use dfs_core::attr::{Kind, SetAttr};
use dfs_core::quota::Account;
use dfs_core::time::Timestamp;
use dfs_core::{Code, Ino};
use dfs_proto::v1::CollectReq;
use dfs_server::paths::{RestoreSource, Restored};
use dfs_server::storage::metadata::records::{self, Scan, Totals};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const STEPS: usize = 600;
/// Every second is retained for at least this long.
const EXACT_FOR: i64 = 240;

struct Model {
    site: Site,
    random: StdRng,
    snapshots: BTreeMap<String, Tree>,
    /// The whole tree at times since automatic history was turned on, oldest first.
    states: Vec<(Timestamp, Tree)>,
    is_automatic: bool,
}

#[track_caller]
pub fn assert_same(found: &Tree, expected: &Tree) {
    for path in found.keys().chain(expected.keys()) {
        assert_eq!(found.get(path), expected.get(path), "{path}");
    }
}

impl Model {
    /// An existing path, or the root.
    async fn existing(&mut self, is_dir: Option<bool>) -> String {
        let all = self.site.list("").await.unwrap().into_iter();
        let fitting = all.filter(|(_, attr)| is_dir != Some(attr.kind != Kind::Directory));
        let root = (is_dir == Some(true)).then(String::new);
        fitting.map(|(path, _)| path).chain(root).choose(&mut self.random).unwrap_or_default()
    }

    async fn any_path(&mut self) -> String {
        let dir = self.existing(Some(true)).await;
        format!("{dir}/{}", ["a", "b", "c", "d"].choose(&mut self.random).unwrap())
    }

    /// Makes a change, which the state of the tree may refuse.
    async fn change(&mut self) {
        let (old, new) = (self.existing(None).await, self.any_path().await);
        let (paths, root, n) = (self.site.paths.clone(), user(0), self.random.random::<u8>());
        let (from, to, verb) = (place(&old), place(&new), self.random.random_range(0..16));
        let done = match verb {
            0..4 => {
                let data = vec![n; [0, 9, 3000, 70_000][verb]];
                self.site.program.store(pieces(header(&new), &data, 0)).await.map(drop)
            }
            4..7 => paths.make_dir(&root, &to, 0o755, false).await.map(drop),
            _ if old.is_empty() => Ok(()),
            7..10 => paths.rename(&root, &from, &to, false).await.map(drop),
            10 => paths.link(&root, &from, &to).await.map(drop),
            11 => paths.copy(&root, &from, &to, false).await.map(drop),
            12 => paths.remove(&root, &from, true).await.map(drop),
            13 => paths.set_xattr(&root, &from, (b"user.a".into(), vec![n])).await.map(drop),
            14 => {
                let (uid, mode) = (Some(u32::from(n % 3)), Some(0o700 | u32::from(n % 64)));
                paths.set(&root, &from, SetAttr { uid, mode, ..SetAttr::default() }).await.map(drop)
            }
            _ => self.site.restore(&new, None, RestoreSource::Trash).await.map(drop),
        };
        println!("change {verb} of {old} and {new}: {done:?}");
        use Code::*;
        let refusals =
            [Exists, NotFound, IsDirectory, NotDirectory, NotEmpty, Invalid, NotPermitted];
        assert!(done.err().is_none_or(|error| refusals.contains(&error.code)));
    }

    /// The path of a snapshot's directory, and whether it has been removed.
    async fn anchor(&self, name: &str) -> (String, bool) {
        let (all, _) = self.site.paths.snapshots((&user(0), true), &place("")).await.unwrap();
        let found =
            all.into_iter().find(|listed| listed.record.snapshot.as_ref().unwrap().name == name);
        let found = found.unwrap_or_else(|| panic!("{name} is not listed"));
        (String::from_utf8(found.path).unwrap(), found.is_removed)
    }

    async fn check_snapshot(&mut self, name: &str) {
        let (dir, is_removed) = self.anchor(name).await;
        println!("read {name} of {dir}, removed: {is_removed}");
        if !is_removed {
            let shown = self.site.copy(&format!("{dir}/.snapshots/{name}")).await.unwrap();
            return assert_same(&shown, &self.snapshots[name]);
        }
        let source = RestoreSource::Snapshot(name.into());
        self.site.restore(&dir, Some("copy"), source).await.unwrap();
        assert_same(&self.site.copy("copy").await.unwrap(), &self.snapshots[name]);
        self.record().await;
        self.site.paths.remove(&user(0), &place("copy"), true).await.unwrap();
    }

    /// Restores a snapshot in place, and undoes that half of the time.
    async fn restore(&mut self, name: &str) {
        let (dir, false) = self.anchor(name).await else { return };
        println!("restore {name} of {dir}");
        let before = self.site.copy(&dir).await.unwrap();
        let done = self.site.restore(&dir, None, RestoreSource::Snapshot(name.into())).await;
        let Restored { undo_snapshot: undo, skipped, .. } = done.unwrap();
        if skipped == [dir.as_bytes()] {
            // Its successor is in a directory that admits more users than the old one did.
            return assert_same(&self.site.copy(&dir).await.unwrap(), &before);
        }
        assert_same(&self.site.copy(&dir).await.unwrap(), &self.snapshots[name]);
        if let Some(undo) = undo.filter(|_| self.random.random()) {
            self.record().await;
            self.site.restore(&dir, None, RestoreSource::Snapshot(undo)).await.unwrap();
            assert_same(&self.site.copy(&dir).await.unwrap(), &before);
        }
    }

    async fn check_time(&mut self) {
        let Some(index) = (0..self.states.len()).choose(&mut self.random) else { return };
        let (time, now) = (self.states[index].0, self.site.wait(0));
        println!("read the tree of {time} at {now}");
        assert!(now.seconds - time.seconds <= EXACT_FOR);
        let shown = self.site.copy(&format!(".snapshots/@{time}")).await.unwrap();
        assert_same(&shown, &self.states[index].1);
    }

    /// Lets a point begin, and remembers the tree.
    async fn record(&mut self) {
        let (time, tree) = (self.site.wait(2), self.site.copy("").await.unwrap());
        self.states.extend(self.is_automatic.then_some((time, tree)));
        let now = self.site.wait(1);
        self.states.retain(|(time, _)| now.seconds - time.seconds <= EXACT_FOR);
    }

    /// Compares the stored usage of the root and of the users with a count.
    async fn check_usage(&self) {
        let all = self.site.list("").await.unwrap().into_values().map(|attr| (attr.ino, attr));
        let all = BTreeMap::from_iter(all);
        for account in [Account::Directory(Ino::ROOT), Account::User(1), Account::User(2)] {
            let own = all.values().filter(|attr| match account {
                Account::User(uid) => attr.uid == uid,
                _ => true,
            });
            let bytes: u64 = own.clone().map(|attr| attr.blocks * 512).sum();
            let stored = records::usage(&*self.site.server().store, account).unwrap();
            assert_eq!((stored.bytes as u64, stored.inodes as usize), (bytes, own.count()));
        }
    }

    async fn switch(&mut self, is_automatic: bool) {
        println!("automatic: {is_automatic}");
        let timeline = &self.site.server().timeline;
        timeline.configure(|settings| settings.automatic = is_automatic).await.unwrap();
        self.is_automatic = is_automatic;
        self.states.clear();
    }

    async fn step(mut self, step: usize) -> Model {
        let snapshot = self.snapshots.keys().choose(&mut self.random).cloned();
        match (self.random.random_range(0..100), snapshot) {
            (0..6, _) => {
                let (dir, name) = (self.existing(Some(true)).await, format!("s{step}"));
                println!("take {name} of {dir}");
                self.site.snapshot(&dir, &name).await.unwrap();
                self.snapshots.insert(name, self.site.copy(&dir).await.unwrap());
            }
            (6..9, Some(name)) => {
                let dir = place(&self.anchor(&name).await.0);
                self.site.paths.delete_snapshot((&user(0), true), &dir, &name).await.unwrap();
                self.snapshots.remove(&name);
            }
            (9..20, Some(name)) => self.check_snapshot(&name).await,
            (20..23, Some(name)) => self.restore(&name).await,
            (23..30, _) => self.check_time().await,
            (30..36, _) => {
                self.site.maintain().await;
                self.site.program.admin.collect(CollectReq {}).await.unwrap();
            }
            (36..38, _) => _ = self.site.wait(self.random.random_range(1..100) * HOUR),
            (38..40, _) => self.switch(!self.is_automatic).await,
            (40 | 43, _) => self.site = self.site.restart().await,
            (41, _) => {
                self.site.paths.purge_trash(&user(0), &place("")).await.unwrap();
                self.states.clear();
            }
            (42, _) => assert_eq!(self.site.server().timeline.recount().await.unwrap(), 0),
            (kind, _) => {
                // Several changes under one point.
                for _ in 0..=kind % 3 {
                    self.change().await;
                }
            }
        }
        self.check_usage().await;
        self.record().await;
        self
    }

    /// Deletes all history, of which nothing may remain.
    async fn end(mut self) {
        self.states.clear();
        self.switch(false).await;
        self.site.maintain().await;
        for name in Vec::from_iter(self.snapshots.keys().cloned()) {
            self.check_snapshot(&name).await;
        }
        let server = self.site.server().clone();
        let ids = Vec::from_iter(server.catalog.tables().snapshots().map(|(id, ..)| id));
        for id in ids {
            server.timeline.delete_snapshot(id).await.unwrap();
        }
        self.site.maintain().await;
        assert_eq!(server.catalog.tables().totals, Totals::default());
        let left = Scan::all().page(&*server.store, 100_000).unwrap();
        let left: Vec<_> = left.iter().filter(|(key, _)| !b"CENZu".contains(&key[0])).collect();
        assert!(left.is_empty(), "{left:?}");
        assert_eq!(server.timeline.recount().await.unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_trees_equal_full_copies_and_usage_equals_a_recount() {
    let (site, random) = (Site::new().await, StdRng::seed_from_u64(crate::harness::seed()));
    let (snapshots, states) = Default::default();
    let mut model = Model { site, random, snapshots, states, is_automatic: true };
    for step in 0..STEPS {
        model = Box::pin(model.step(step)).await;
    }
    Box::pin(model.end()).await;
}
