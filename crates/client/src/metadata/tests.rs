//! Tests the cache against a model of the server. In any order of replies and invalidations, a
//! cached result equals what the server would return at that time.

use super::*;
use crate::clock::ManualClock;
use dfs_core::attr::Kind;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const DIR: Ino = Ino(1);
const INODES: u64 = 3;
const NAMES: u64 = 3;

#[derive(Clone, Debug)]
enum Step {
    AskAttr(u64),
    AskName(u64),
    AskListing,
    OthersAttr(u64),
    OthersName(u64),
    OwnAttr(u64),
    OwnName(u64),
    Reply(usize),
    Push,
    GiveUp(usize),
    ServerHears,
    Lapse,
    DropAll,
}

/// Plain attributes, for tests to change.
pub(crate) fn plain_attr(ino: Ino, kind: dfs_core::attr::Kind) -> Attr {
    let attr = v1::Attr { ino: ino.0, mode: 0o755, nlink: 1, attr_ver: 1, ..v1::Attr::default() };
    let attr = v1::Attr { kind: dfs_proto::convert::kind_to(kind).into(), ..attr };
    dfs_proto::convert::attr_from(attr).expect("the attributes are valid")
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let ino = 1..=INODES;
    let name = 0..NAMES;
    let step = prop_oneof![
        3 => ino.clone().prop_map(Step::AskAttr),
        3 => name.clone().prop_map(Step::AskName),
        2 => Just(Step::AskListing),
        2 => ino.clone().prop_map(Step::OthersAttr),
        2 => name.clone().prop_map(Step::OthersName),
        2 => ino.prop_map(Step::OwnAttr),
        2 => name.prop_map(Step::OwnName),
        8 => any::<usize>().prop_map(Step::Reply),
        4 => Just(Step::Push),
        1 => (1..4usize).prop_map(Step::GiveUp),
        1 => Just(Step::ServerHears),
        1 => Just(Step::Lapse),
        1 => Just(Step::DropAll),
    ];
    prop::collection::vec(step, 1..80)
}

/// A reply in flight to the client.
enum Reply {
    Attr(RequestStamp, v1::Mark, Attr),
    Name(RequestStamp, v1::Mark, Name, Target),
    Listing(RequestStamp, v1::Mark, Listing),
    OwnAttr(RequestStamp, v1::Mark, Attr, Vec<Key>),
    OwnName(RequestStamp, v1::Mark, Attr, Name, Target, Edit, Vec<Key>),
}

/// A change of another client that waits for our acknowledgement of push `number`.
struct Pending {
    number: u64,
    keys: Vec<Key>,
}

struct Model {
    cache: Metadata,
    seq: u64,
    versions: BTreeMap<u64, u64>,
    names: BTreeMap<u64, Ino>,
    dir_ver: u64,
    next_ino: u64,
    promises: BTreeSet<(bool, u64)>,
    pending: Vec<Pending>,
    pushes: VecDeque<(u64, v1::Inval)>,
    replies: Vec<Reply>,
    forgotten: VecDeque<(Vec<Ino>, Vec<Ino>)>,
    heard: VecDeque<(Vec<Ino>, Vec<Ino>)>,
}

pub(super) fn name(n: u64) -> Name {
    Name::new(format!("n{n}").as_bytes()).unwrap()
}

fn number(name: &Name) -> u64 {
    u64::from(name.as_bytes()[1] - b'0')
}

impl Model {
    fn new() -> Model {
        Model {
            cache: Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100)))),
            seq: 0,
            versions: (1..=INODES).map(|ino| (ino, 1)).collect(),
            names: BTreeMap::new(),
            dir_ver: 1,
            next_ino: 1000,
            promises: BTreeSet::new(),
            pending: Vec::new(),
            pushes: VecDeque::new(),
            replies: Vec::new(),
            forgotten: VecDeque::new(),
            heard: VecDeque::new(),
        }
    }

    fn attr(&self, ino: u64) -> Attr {
        let kind = if Ino(ino) == DIR { Kind::Directory } else { Kind::File };
        let mut attr = plain_attr(Ino(ino), kind);
        attr.attr_ver = self.versions[&ino];
        attr.dir_ver = self.dir_ver;
        attr
    }

    fn target(&self, n: u64) -> Target {
        self.names.get(&n).map_or(Target::Absent, |ino| Target::Present(*ino))
    }

    fn under_change(&self, key: &Key) -> bool {
        self.pending.iter().any(|pending| pending.keys.contains(key))
    }

    /// A read: the promise is given unless one of the keys is under change.
    fn mark(&mut self, attr: Option<u64>, dir: &[Key]) -> v1::Mark {
        let promised_attr = attr.is_some_and(|ino| !self.under_change(&Key::Attr(Ino(ino))));
        let promised_dir = !dir.is_empty() && !dir.iter().any(|key| self.under_change(key));
        if promised_attr {
            self.promises.insert((false, attr.unwrap()));
        }
        if promised_dir {
            self.promises.insert((true, DIR.0));
        }
        v1::Mark { as_of: self.seq, promised_attr, promised_dir, ..v1::Mark::default() }
    }

    fn ask(&mut self, step: &Step) {
        let stamp = self.cache.stamp();
        let reply = match step {
            Step::AskAttr(ino) => {
                let mark = self.mark(Some(*ino), &[]);
                Reply::Attr(stamp, mark, self.attr(*ino))
            }
            Step::AskName(n) => {
                let mark = self.mark(None, &[Key::Name(DIR, name(*n))]);
                Reply::Name(stamp, mark, name(*n), self.target(*n))
            }
            _ => {
                let all: Vec<Key> = (0..NAMES).map(|n| Key::Name(DIR, name(n))).collect();
                let mark = self.mark(None, &all);
                let item = |(n, ino): (&u64, &Ino)| {
                    let cookie = FIRST_COOKIE + *n;
                    Item { name: name(*n), ino: *ino, kind: Kind::File, cookie }
                };
                let items = Arc::new(self.names.iter().map(item).collect());
                Reply::Listing(stamp, mark, Listing::new(self.dir_ver, items))
            }
        };
        self.replies.push(reply);
    }

    /// Another client makes a change, preceded by the invalidations that we were promised.
    fn others(&mut self, keys: Vec<Key>) {
        if keys.iter().any(|key| *key != Key::Attr(DIR) && self.under_change(key)) {
            return;
        }
        self.seq += 1;
        let mut items = Vec::new();
        for key in &keys {
            match key {
                Key::Attr(ino) if self.promises.contains(&(false, ino.0)) => {
                    items.push(v1::inval_item::What::Attr(ino.0));
                }
                Key::Name(dir, name) if self.promises.contains(&(true, dir.0)) => {
                    let names = vec![name.as_bytes().to_vec().into()];
                    items.push(v1::inval_item::What::DirNames(v1::DirNames { ino: dir.0, names }));
                }
                _ => {}
            }
        }
        let items: Vec<_> = items.into_iter().map(|w| v1::InvalItem { what: Some(w) }).collect();
        if items.is_empty() {
            return self.commit(&keys);
        }
        let number = self.seq;
        self.pushes.push_back((number, v1::Inval { seq: self.seq, items }));
        self.pending.push(Pending { number, keys });
    }

    fn commit(&mut self, keys: &[Key]) {
        self.seq += 1;
        for key in keys {
            match key {
                Key::Attr(ino) => *self.versions.get_mut(&ino.0).unwrap() += 1,
                Key::Name(_, name) => {
                    self.dir_ver += 1;
                    let n = number(name);
                    if self.names.remove(&n).is_none() {
                        self.next_ino += 1;
                        self.names.insert(n, Ino(self.next_ino));
                    }
                }
                _ => {}
            }
        }
    }

    fn own(&mut self, keys: Vec<Key>) {
        if keys.iter().any(|key| *key != Key::Attr(DIR) && self.under_change(key)) {
            return;
        }
        let stamp = self.cache.stamp();
        self.cache.begin_change(&keys);
        self.commit(&keys);
        let reply = match &keys[0] {
            Key::Attr(ino) => {
                let mark = self.mark(Some(ino.0), &[]);
                Reply::OwnAttr(stamp, mark, self.attr(ino.0), keys)
            }
            Key::Name(_, name) => {
                let mark = self.mark(None, &[keys[0].clone()]);
                let target = self.target(number(name));
                let edit = match target {
                    Target::Present(ino) => Edit::Added(name.clone(), ino, Kind::File),
                    Target::Absent => Edit::Removed(name.clone()),
                };
                Reply::OwnName(stamp, mark, self.attr(DIR.0), name.clone(), target, edit, keys)
            }
            other => unreachable!("{other:?}"),
        };
        self.replies.push(reply);
    }

    fn reply(&mut self, which: usize) {
        if self.replies.is_empty() {
            return;
        }
        let at = which % self.replies.len();
        match self.replies.remove(at) {
            Reply::Attr(stamp, mark, attr) => {
                self.cache.store_attr(stamp, &mark, attr);
            }
            Reply::Name(stamp, mark, name, target) => {
                self.cache.store_name(stamp, &mark, DIR, &name, target);
            }
            Reply::Listing(stamp, mark, listing) => {
                if mark.promised_dir {
                    self.cache.store_listing(stamp, Seq(mark.as_of), DIR, listing);
                }
            }
            Reply::OwnAttr(stamp, mark, attr, keys) => {
                self.cache.own_attr(stamp, &mark, attr);
                self.cache.end_change(&keys);
            }
            Reply::OwnName(stamp, mark, dir, name, target, edit, keys) => {
                let target = Some(target);
                self.cache.own_name(
                    stamp,
                    &mark,
                    NameChange { dir, name: &name, target, edit: Some(edit) },
                );
                self.cache.end_change(&keys);
            }
        }
    }

    /// An invalidation arrives, is applied and is acknowledged.
    fn push(&mut self) {
        let Some((number, push)) = self.pushes.pop_front() else { return };
        self.cache.push(&push);
        if let Some(at) = self.pending.iter().position(|pending| pending.number == number) {
            let keys = self.pending.remove(at).keys;
            self.commit(&keys);
            // The invalidation ended the promises on attributes (PROTOCOL H8).
            for key in &keys {
                if let Key::Attr(ino) = key {
                    self.promises.remove(&(false, ino.0));
                }
            }
        }
    }

    /// The lease expires on the client, then on the server, which drops the promises and proceeds.
    fn lapse(&mut self) {
        self.cache.drop_all(BootTime::default());
        self.promises.clear();
        self.pushes.clear();
        for pending in std::mem::take(&mut self.pending) {
            self.commit(&pending.keys);
        }
    }

    /// Too many invalidations are queued, so one `DropAll` replaces them.
    fn drop_everything(&mut self) {
        self.seq += 1;
        self.promises.clear();
        self.pushes.clear();
        self.cache.push_all(self.seq);
        for pending in std::mem::take(&mut self.pending) {
            self.commit(&pending.keys);
        }
    }

    fn server_hears(&mut self) {
        if let Some((attrs, dirs)) = self.heard.pop_front() {
            self.cache.release_confirmed(&attrs, &dirs);
        }
        let Some((attrs, dirs)) = self.forgotten.pop_front() else { return };
        attrs.iter().for_each(|ino| {
            self.promises.remove(&(false, ino.0));
        });
        dirs.iter().for_each(|ino| {
            self.promises.remove(&(true, ino.0));
        });
        self.heard.push_back((attrs, dirs));
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::AskAttr(_) | Step::AskName(_) | Step::AskListing => self.ask(step),
            Step::OthersAttr(ino) => self.others(vec![Key::Attr(Ino(*ino))]),
            Step::OthersName(n) => self.others(vec![Key::Name(DIR, name(*n)), Key::Attr(DIR)]),
            Step::OwnAttr(ino) => self.own(vec![Key::Attr(Ino(*ino))]),
            Step::OwnName(n) => {
                self.own(vec![Key::Name(DIR, name(*n)), Key::Attr(DIR), Key::Listing(DIR)]);
            }
            Step::Reply(which) => self.reply(*which),
            Step::Push => self.push(),
            Step::GiveUp(count) => {
                let released = self.cache.release_promises(*count);
                self.forgotten.push_back((released.attrs, released.dirs));
            }
            Step::ServerHears => self.server_hears(),
            Step::Lapse => self.lapse(),
            Step::DropAll => self.drop_everything(),
        }
    }

    fn check(&self) -> Result<(), TestCaseError> {
        for ino in 1..=INODES {
            if let Some(attr) = self.cache.attr(Ino(ino)) {
                prop_assert_eq!(attr.attr_ver, self.versions[&ino], "attributes of {}", ino);
            }
        }
        for n in 0..NAMES {
            if let Some(target) = self.cache.name(DIR, &name(n)) {
                prop_assert_eq!(target, self.target(n), "name {}", n);
            }
        }
        if let Some(listing) = self.cache.listing(DIR) {
            let mut listed: Vec<_> =
                listing.items.iter().map(|i| (number(&i.name), i.ino)).collect();
            listed.sort_unstable();
            let names: Vec<_> = self.names.iter().map(|(n, ino)| (*n, *ino)).collect();
            prop_assert_eq!(listed, names);
            prop_assert_eq!(listing.dir_ver, self.dir_ver);
            let cookies: Vec<u64> = listing.items.iter().map(|i| i.cookie).collect();
            prop_assert!(cookies.is_sorted_by(|a, b| a < b), "{:?}", cookies);
        }
        let mut cache = self.cache.cache();
        prop_assert!(cache.nodes.is_consistent() && cache.dirs.is_consistent());
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]
    #[test]
    fn cache_never_answers_what_the_server_would_not(steps in steps()) {
        let mut model = Model::new();
        for step in &steps {
            model.step(step);
            model.check()?;
        }
    }
}

pub(super) fn promised(as_of: u64) -> v1::Mark {
    v1::Mark { as_of, promised_attr: true, promised_dir: true, ..v1::Mark::default() }
}

#[test]
fn reply_overtaken_by_its_invalidation_is_used_but_not_cached() {
    let model = Model::new();
    let stamp = model.cache.stamp();
    let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Attr(2)) }];
    model.cache.push(&v1::Inval { seq: 9, items });
    let late = model.cache.store_attr(stamp, &promised(8), model.attr(2));
    assert_eq!(late.ino, Ino(2));
    assert_eq!(model.cache.attr(Ino(2)), None);
    model.cache.store_attr(stamp, &promised(10), model.attr(2));
    assert!(model.cache.attr(Ino(2)).is_some());
}

#[test]
fn older_attributes_do_not_replace_cached_ones() {
    let model = Model::new();
    let stamp = model.cache.stamp();
    let mut newer = model.attr(2);
    newer.attr_ver = 7;
    model.cache.store_attr(stamp, &promised(5), newer);
    assert_eq!(model.cache.store_attr(stamp, &promised(6), model.attr(2)).attr_ver, 7);
}

#[test]
fn kernel_is_invalidated_only_for_what_it_may_have_cached() {
    let clock = Arc::new(ManualClock::new(Duration::from_secs(100)));
    let cache = Metadata::new(clock.clone());
    let (stamp, ttl) = (cache.stamp(), Duration::from_secs(10));
    for ino in 2..5 {
        cache.store_attr(stamp, &promised(1), plain_attr(Ino(ino), Kind::File));
        cache.store_name(stamp, &promised(1), DIR, &name(ino), Target::Present(Ino(ino)));
    }
    cache.share_attr(Ino(2), ttl).unwrap();
    assert!(cache.share_name(DIR, &name(2), Target::Present(Ino(2)), ttl));
    clock.advance(Duration::from_secs(9));
    cache.share_attr(Ino(3), ttl).unwrap();
    assert!(!cache.share_name(DIR, &name(3), Target::Absent, ttl), "not what the name leads to");
    let names = (2..5).map(|n| name(n).as_bytes().to_vec().into()).collect();
    let what = [
        v1::inval_item::What::Attr(2),
        v1::inval_item::What::Attr(3),
        v1::inval_item::What::Attr(4),
        v1::inval_item::What::DirNames(v1::DirNames { ino: DIR.0, names }),
    ];
    let items = what.map(|w| v1::InvalItem { what: Some(w) }).to_vec();
    let push = v1::Inval { seq: 5, items };
    let stale = cache.push(&push);
    assert_eq!(stale.attrs, [Ino(2), Ino(3)]);
    assert_eq!(stale.entries.iter().map(|e| e.name.clone()).collect::<Vec<_>>(), [name(2)]);
    assert_eq!(cache.push(&push).attrs, [], "the kernel was told already");
}

#[test]
fn regression_kernel_acls_without_a_ttl_are_invalidated() {
    let clock = Arc::new(ManualClock::new(Duration::from_secs(100)));
    let cache = Metadata::new(clock.clone());
    assert!(!cache.share_acls(Ino(2)), "nothing is promised");
    cache.store_attr(cache.stamp(), &promised(1), plain_attr(Ino(2), Kind::File));
    assert!(cache.share_acls(Ino(2)));
    clock.advance(Duration::from_secs(24 * 3600));
    let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Attr(2)) }];
    let stale = cache.push(&v1::Inval { seq: 5, items });
    assert_eq!(stale.attrs, [Ino(2)]);
}

#[test]
fn eviction_releases_the_least_recently_used_promises() {
    let cache = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
    let stamp = cache.stamp();
    cache.set_promises_max(32);
    for ino in 0..28 + 5 {
        cache.store_attr(stamp, &promised(1), plain_attr(Ino(ino + 2), Kind::File));
    }
    cache.attr(Ino(2));
    let released = cache.release_promises(0);
    assert_eq!(released.attrs, [3, 4, 5, 6, 7].map(Ino));
    cache.store_attr(stamp, &promised(2), plain_attr(Ino(3), Kind::File));
    assert_eq!(cache.attr(Ino(3)), None, "the release is unconfirmed");
    cache.release_confirmed(&released.attrs, &[]);
    cache.store_attr(stamp, &promised(2), plain_attr(Ino(3), Kind::File));
    assert_eq!(cache.attr(Ino(3)), None, "the promise may be the released one");
    cache.store_attr(cache.stamp(), &promised(2), plain_attr(Ino(3), Kind::File));
    assert!(cache.attr(Ino(3)).is_some());
}

#[test]
fn names_of_a_long_listing_stay_known_while_names_are_added_here() {
    let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
    let dir = Ino(5);
    let empty = Listing::new(0, Arc::default());
    metadata.store_listing(metadata.stamp(), Seq(1), dir, empty);
    for n in 0..10_000 {
        let mut attr = plain_attr(dir, Kind::Directory);
        (attr.dir_ver, attr.attr_ver) = (n + 1, n + 2);
        let (of, target) = (name(n), Target::Present(Ino(100 + n)));
        let edit = Some(Edit::Added(of.clone(), Ino(100 + n), Kind::File));
        let renamed = NameChange { dir: attr, name: &of, target: Some(target), edit };
        metadata.own_name(metadata.stamp(), &promised(n + 2), renamed);
    }
    assert_eq!(metadata.name(dir, &name(9_999)), Some(Target::Present(Ino(10_099))));
    assert_eq!(metadata.name(dir, &name(10_000)), Some(Target::Absent));
}
