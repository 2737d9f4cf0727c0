//! Two users and root change one tree at random, with ACLs, hard links, quotas, interrupted restores,
//! restarts and steps of the clock. Restores must be exact, and must expose nothing.

use super::model::assert_same;
use super::site::{DAY, Site, Tree, place, user};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl, Entry, Tag};
use dfs_core::attr::{Kind, SetAttr};
use dfs_core::quota::{Account, Limits};
use dfs_core::{Code, Ino, Result};
use dfs_server::paths::{Paths, RestoreSource, Restored};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const STEPS: usize = 400;
const USERS: [u32; 2] = [1, 2];
/// The directory of all files and snapshots.
const TOP: &str = "top";
/// The tree is thinned beyond this many entries.
const ENTRIES_MAX: usize = 25;

/// A tree, and the names that share an inode.
struct State(Tree, BTreeSet<Vec<String>>);

struct Model {
    site: Site,
    random: StdRng,
    snapshots: BTreeMap<String, State>,
    /// The data that each user has owned or been able to read. No two writes have the same data.
    known: BTreeSet<(u32, Vec<u8>)>,
}

/// Accepts the errors that the state of the tree can cause.
#[track_caller]
fn tolerate<T>(done: Result<T>) {
    use Code::*;
    let of_names = [Exists, NotFound, IsDirectory, NotDirectory, NotEmpty, Invalid];
    let of_users = [NotPermitted, AccessDenied, QuotaExceeded];
    if let Err(error) = done {
        println!("  {error}");
        assert!(of_names.contains(&error.code) || of_users.contains(&error.code), "{error}");
    }
}

impl Model {
    async fn state(&self, dir: &str) -> State {
        let mut names = BTreeMap::<Ino, Vec<String>>::new();
        for (path, attr) in self.site.list(dir).await.unwrap() {
            names.entry(attr.ino).or_default().push(path);
        }
        State(self.site.copy(dir).await.unwrap(), names.into_values().collect())
    }

    async fn assert_state(&self, dir: &str, expected: &State) {
        let found = self.state(dir).await;
        assert_same(&found.0, &expected.0);
        assert_eq!(found.1, expected.1);
    }

    /// An existing path, or [`TOP`] if none fits.
    async fn existing(&mut self, is_fit: impl Fn(Kind) -> bool) -> String {
        let all = self.site.list(TOP).await.unwrap().into_iter();
        let fitting = all.filter(|(_, attr)| is_fit(attr.kind));
        let top = is_fit(Kind::Directory).then(|| TOP.to_owned());
        let paths = fitting.map(|(path, _)| format!("{TOP}/{path}")).chain(top);
        paths.choose(&mut self.random).unwrap_or(TOP.into())
    }

    async fn any_path(&mut self) -> String {
        let dir = self.existing(|kind| kind == Kind::Directory).await;
        format!("{dir}/{}", ["a", "b", "c"].choose(&mut self.random).unwrap())
    }

    fn acl(&mut self) -> Vec<u8> {
        let named = Tag::User(*USERS.choose(&mut self.random).unwrap());
        let entries = [Tag::UserObj, named, Tag::GroupObj, Tag::Mask, Tag::Other].map(|tag| {
            let is_full = [Tag::UserObj, Tag::Mask].contains(&tag);
            Entry {
                tag,
                perm: if is_full { 7 } else { *[0, 5, 7].choose(&mut self.random).unwrap() },
            }
        });
        Acl::new(entries.into()).unwrap().encode()
    }

    async fn change(&mut self, step: usize) {
        let (old, new) = (self.existing(|_| true).await, self.any_path().await);
        let (paths, uid) = (self.site.paths.clone(), self.random.random_range(0..3));
        let (who, from, to) = (user(uid), place(&old), place(&new));
        let is_full = self.site.list(TOP).await.unwrap().len() > ENTRIES_MAX;
        let verb = if is_full { 12 } else { self.random.random_range(0..20) };
        let mode = *[0o700, 0o755, 0o777, 0o777, 0o750, 0o555].choose(&mut self.random).unwrap();
        println!("change {verb} by {uid} of {old} and {new}, mode {mode:o}");
        match verb {
            0..5 => {
                let data = format!("{step:8}").repeat(if verb == 0 { 9000 } else { 1 });
                tolerate(self.site.write(uid, &new, data.as_bytes()).await);
            }
            5..8 => tolerate(paths.make_dir(&who, &to, mode, false).await),
            _ if old == TOP => {}
            8..11 => tolerate(paths.rename(&who, &from, &to, false).await),
            11 => tolerate(paths.link(&who, &from, &to).await),
            12..14 => tolerate(paths.remove(&who, &from, true).await),
            14..17 => {
                let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
                tolerate(paths.set(&user(0), &from, set).await);
            }
            17 => {
                let set =
                    SetAttr { uid: Some(uid), gid: Some(step as u32 % 3), ..SetAttr::default() };
                tolerate(paths.set(&user(0), &from, set).await);
            }
            _ => {
                let name = if verb == 18 { ACL_ACCESS } else { ACL_DEFAULT };
                tolerate(paths.set_xattr(&user(0), &from, (name.into(), self.acl())).await);
            }
        }
    }

    /// The data that each user owns or can read, with a path of it.
    async fn accessible(&self) -> BTreeMap<(u32, Vec<u8>), String> {
        let mut found = BTreeMap::new();
        let all = self.site.list(TOP).await.unwrap().into_iter();
        for (path, attr) in all.filter(|(_, attr)| attr.kind == Kind::File) {
            for uid in USERS {
                let reader = if attr.uid == uid { 0 } else { uid };
                match self.site.read(reader, &place(&format!("{TOP}/{path}"))).await {
                    Ok(data) => drop(found.insert((uid, data[..8].to_vec()), path.clone())),
                    Err(error) => assert_eq!(error.code, Code::AccessDenied),
                }
            }
        }
        found
    }

    /// The path API, with restores of many small transactions.
    fn stepwise(&mut self) -> Paths {
        self.site.paths.clone().with_restore_step(*[1, 4, 5000].choose(&mut self.random).unwrap())
    }

    /// Sets the limit on the inodes of [`TOP`].
    async fn limit(&self, inodes: u64) {
        let account = self.site.paths.account(&user(0), &place(TOP)).await.unwrap();
        let limits = Limits { bytes: None, inodes: Some(inodes) };
        self.site.paths.set_quota(&user(0), account, |own| *own = limits).await.unwrap();
    }

    async fn limit_users(&self, bytes: u64) {
        for account in USERS.map(Account::User) {
            let set =
                self.site.paths.set_quota(&user(0), account, |own| own.bytes = Some(bytes)).await;
            set.unwrap();
        }
    }

    async fn restore_top(&mut self, name: &str) -> Result<Restored> {
        let source = RestoreSource::Snapshot(name.into());
        self.stepwise().restore(&user(0), (&place(TOP), None), source).await
    }

    /// Restores a snapshot as root, which a quota may interrupt. Then repeats or undoes it.
    async fn restore_as_root(&mut self, name: &str) {
        let before = self.state(TOP).await;
        let limit = before.1.len() as u64 + *[0, 1, 2, 100].choose(&mut self.random).unwrap();
        println!("restore {name} with at most {limit} inodes");
        self.limit(limit).await;
        let first = self.restore_top(name).await;
        println!("  {first:?}");
        self.limit(1000).await;
        self.limit_users(1 << 30).await;
        let undo = match &first {
            Ok(done) => done.undo_snapshot.clone(),
            Err(error) => {
                assert_eq!(error.code, Code::QuotaExceeded);
                let quoted = error.message.split_once("the snapshot '");
                quoted.map(|(_, rest)| rest.split('\'').next().unwrap().to_owned())
            }
        };
        if undo.is_none() {
            self.assert_state(TOP, &before).await;
        }
        if first.is_err() && (undo.is_none() || self.random.random()) {
            println!("  repeat");
            assert!(self.restore_top(name).await.unwrap().skipped.is_empty());
            self.assert_state(TOP, &self.snapshots[name]).await;
        } else if first.is_ok() {
            self.assert_state(TOP, &self.snapshots[name]).await;
        }
        if let Some(undo) = undo.filter(|_| first.is_err() || self.random.random()) {
            println!("  undo");
            self.assert_state(&format!("{TOP}/.snapshots/{undo}"), &before).await;
            let done = self.restore_top(&undo).await.unwrap();
            assert!(done.skipped.is_empty(), "{done:?}");
            self.assert_state(TOP, &before).await;
        }
    }

    /// Restores any path as a user, after which nobody else can read anything new.
    async fn restore_as_user(&mut self, source: RestoreSource) {
        let uid = *USERS.choose(&mut self.random).unwrap();
        let path = match self.random.random() {
            true => self.any_path().await,
            false => self.existing(|_| true).await,
        };
        println!("restore {source:?} of {path} by {uid}");
        let done = self.stepwise().restore(&user(uid), (&place(&path), None), source).await;
        println!("  {done:?}");
        tolerate(done);
        for (access, path) in self.accessible().await {
            assert!(self.known.contains(&access), "user {} can now read {path}", access.0);
        }
    }

    /// Writes a secret, lets history have it, and purges it.
    async fn purge(&mut self, step: usize, is_everywhere: bool) {
        let path = format!("{}/secret", self.existing(|kind| kind == Kind::Directory).await);
        println!("purge {path}, everywhere: {is_everywhere}");
        let (paths, root, name) = (self.site.paths.clone(), user(0), format!("s{step}"));
        self.site.write(0, &path, b"password").await.unwrap();
        let mut old = vec![format!(".snapshots/@{}/{TOP}", self.site.wait(2))];
        self.site.wait(2);
        if is_everywhere {
            self.site.snapshot(TOP, &name).await.unwrap();
            old.push(format!("{TOP}/.snapshots/{name}"));
        }
        let (mut rest, relative) = (self.state(&old[0]).await, &path[TOP.len() + 1..]);
        assert!(rest.0.remove(relative).is_some() && rest.1.remove(&vec![relative.to_owned()]));
        paths.remove(&root, &place(&path), false).await.unwrap();
        match is_everywhere {
            true => paths.purge_everywhere(&root, &place(&path)).await.unwrap(),
            false => paths.purge_trash(&root, &place(&path)).await.unwrap(),
        };
        assert_eq!(paths.versions(&root, &place(&path)).await.unwrap_err().code, Code::NotFound);
        for tree in old {
            self.assert_state(&tree, &rest).await;
        }
        self.snapshots.extend(is_everywhere.then_some((name, rest)));
    }

    /// The entries that the index finds for a path are those of the whole trash.
    async fn check_trash(&mut self) {
        let (path, paths, root) = (self.any_path().await, &self.site.paths, user(0));
        let ids = async |dir: &str| {
            let entries = paths.trash(&root, &place(dir), true).await.unwrap().into_iter();
            let names = Vec::from_iter(path.split('/').map(|name| name.as_bytes()));
            let is_below = |own: &[dfs_core::name::Name]| {
                Vec::from_iter(own.iter().map(|name| name.as_bytes())).starts_with(&names)
            };
            Vec::from_iter(entries.filter(|it| is_below(&it.entry.path)).map(|it| it.entry.id))
        };
        assert_eq!(ids(&path).await, ids("").await, "{path}");
    }

    async fn step(mut self, step: usize) -> Model {
        let snapshot = self.snapshots.keys().choose(&mut self.random).cloned();
        match (self.random.random_range(0..100), snapshot) {
            (0..5, _) => {
                println!("take s{step}");
                self.site.snapshot(TOP, &format!("s{step}")).await.unwrap();
                self.snapshots.insert(format!("s{step}"), self.state(TOP).await);
            }
            (5..11, Some(name)) => Box::pin(self.restore_as_root(&name)).await,
            (11..21, Some(name)) => self.restore_as_user(RestoreSource::Snapshot(name)).await,
            (21..27, _) => self.restore_as_user(RestoreSource::Trash).await,
            (kind @ 27..29, _) => {
                self.limit_users(1 << 30).await;
                Box::pin(self.purge(step, kind == 27)).await;
            }
            (29..31, _) => self.limit_users(100_000).await,
            (31..33, _) => {
                let error = *[0, 0, 3600, 400 * DAY as i64].choose(&mut self.random).unwrap();
                println!("the clock is {error} s ahead");
                self.site.set_clock_error(error);
            }
            (33..35, _) => self.site.maintain().await,
            (35, _) => self.site = self.site.restart().await,
            (36..42, _) => self.check_trash().await,
            (42..44, _) => assert_eq!(self.site.server().timeline.recount().await.unwrap(), 0),
            _ => Box::pin(self.change(step)).await,
        }
        self.known.extend(self.accessible().await.into_keys());
        self.site.wait(2);
        self
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_are_exact_and_give_no_user_access() {
    let (site, random) = (Site::new().await, StdRng::seed_from_u64(crate::harness::seed()));
    site.paths.make_dir(&user(0), &place(TOP), 0o777, false).await.unwrap();
    let mut model = Model { site, random, snapshots: BTreeMap::new(), known: BTreeSet::new() };
    for step in 0..STEPS {
        model = Box::pin(model.step(step)).await;
    }
    for (name, state) in &model.snapshots {
        model.assert_state(&format!("{TOP}/.snapshots/{name}"), state).await;
    }
    assert_eq!(model.site.server().timeline.recount().await.unwrap(), 0);
}
