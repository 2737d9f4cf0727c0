//! The simulated cluster. A store's disk survives a crash; a name server's memory does not.

use super::roles::*;
use crate::extent::ObjectName;
use crate::stores::*;
use crate::{BootTime, Ino};
use std::collections::{BTreeMap, BTreeSet};

pub const STORES: usize = 4;
pub const REPLICAS: usize = 3;
const PATHS: [&str; 2] = ["/a", "/b"];

/// One step of a schedule. The numbers select stores and items.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// A client writes an object along a chain that breaks after this many stores.
    Write(usize),
    /// It becomes part of a file.
    Commit(u8),
    /// The file is removed.
    Remove(u8),
    /// A name server considers an upload ended. Its successor may still see it as active.
    GiveUp(u8),
    /// A program writes a file at the stores.
    WritePath(u8),
    /// It deletes one at a store.
    DeletePath(usize, u8),
    /// A store reports its inventory.
    Register(usize),
    /// The current or the previous leader checks one item.
    Look(bool, u8),
    /// The same for the next step of a renewal.
    Renew(bool),
    /// An order arrives, or does not.
    Deliver(u8),
    Lose(u8),
    /// One store gossips to another.
    Gossip(usize, usize),
    /// A store runs the repair in place of a name server.
    Substitute(usize, u8),
    /// A store dies or is partitioned.
    Cut(usize),
    Join(usize),
    /// A new name server becomes leader; the previous one does not know yet.
    Lead,
    /// A minute passes.
    Wait,
}

#[derive(Clone, Debug)]
enum Message {
    Do(String, Order),
    /// A name server orders a store to drop a replica.
    Forget {
        to: String,
        name: String,
        leader: u64,
    },
}

pub struct World {
    now: BootTime,
    maxver: u64,
    minver: u64,
    drawn: BTreeSet<u64>,
    disks: Vec<Disk>,
    up: [bool; STORES],
    /// The previous and the current leader.
    names: Vec<NameServer>,
    uploads: BTreeSet<String>,
    files: BTreeSet<String>,
    /// The highest deleted write of each path.
    deleted: BTreeMap<String, u64>,
    network: Vec<Message>,
    before: Vec<Disk>,
    next: u64,
}

impl World {
    pub fn new() -> World {
        let mut world = World {
            now: BootTime::default(),
            maxver: 0,
            minver: 0,
            drawn: BTreeSet::new(),
            disks: vec![Disk::default(); STORES],
            up: [true; STORES],
            names: Vec::new(),
            uploads: BTreeSet::new(),
            files: BTreeSet::new(),
            deleted: BTreeMap::new(),
            network: Vec::new(),
            before: Vec::new(),
            next: 0,
        };
        world.lead();
        (0..STORES).for_each(|store| world.register(store));
        world
    }

    fn lead(&mut self) {
        let mut names = NameServer {
            clock: Clock::lead(self.maxver),
            number: 0,
            minver: self.minver,
            table: BTreeMap::new(),
            known: BTreeSet::new(),
            given_up: BTreeSet::new(),
            renewal: None,
        };
        names.number = self.draw(&mut names.clock, true).unwrap();
        self.names.push(names);
        if self.names.len() > 2 {
            self.names.remove(0);
        }
    }

    /// Draws a number; `None` if a deposed leader would have to reserve more.
    fn draw(&mut self, clock: &mut Clock, leads: bool) -> Option<u64> {
        loop {
            match clock.allocate() {
                Allocation::Number(number) => {
                    assert!(self.drawn.insert(number), "{number} was given out twice (I13)");
                    return Some(number);
                }
                Allocation::Raise(_) if !leads => return None,
                Allocation::Raise(max) => {
                    self.maxver = max;
                    clock.raised(max);
                }
            }
        }
    }

    /// Runs `work` on the current or the previous leader.
    fn with(&mut self, old: bool, work: impl FnOnce(&mut World, &mut NameServer, bool)) {
        let at = if old && self.names.len() > 1 { 0 } else { self.names.len() - 1 };
        let leads = at == self.names.len() - 1;
        let mut names = self.names.remove(at);
        work(self, &mut names, leads);
        self.names.insert(at, names);
    }

    fn number(&mut self) -> u64 {
        let mut drawn = 0;
        self.with(false, |world, names, _| drawn = world.draw(&mut names.clock, true).unwrap());
        drawn
    }

    pub fn step(&mut self, step: &Step) {
        self.before = self.disks.clone();
        match *step {
            Step::Write(reached) => self.write(reached),
            Step::Commit(which) => {
                if let Some(name) = pick(self.uploads.clone(), which) {
                    self.uploads.remove(&name);
                    self.files.insert(name);
                }
            }
            Step::Remove(which) => {
                if let Some(name) = pick(self.files.clone(), which) {
                    self.files.remove(&name);
                }
            }
            Step::GiveUp(which) => {
                if let Some(name) = pick(self.uploads.clone(), which) {
                    self.with(true, |world, names, leads| {
                        names.given_up.insert(name.clone());
                        if leads {
                            world.uploads.remove(&name);
                        }
                    });
                }
            }
            Step::WritePath(which) => {
                let (name, version) = (pick(PATHS, which).unwrap(), self.number());
                for store in (0..STORES).filter(|store| self.up[*store]) {
                    self.disks[store]
                        .put(name, ReplicaRecord { version, tombstone: false, born: version });
                }
            }
            Step::DeletePath(store, which) => self.delete_path(store, pick(PATHS, which).unwrap()),
            Step::Register(store) if self.up[store] => self.register(store),
            Step::Look(old, which) => {
                self.with(old, |world, names, leads| world.check_replicas(names, leads, which))
            }
            Step::Renew(old) => self.with(old, World::renew),
            Step::Deliver(which) if !self.network.is_empty() => {
                let message = self.network.remove(usize::from(which) % self.network.len());
                self.deliver(message);
            }
            Step::Lose(which) if !self.network.is_empty() => {
                self.network.remove(usize::from(which) % self.network.len());
            }
            Step::Gossip(from, to) if self.up[from] && self.up[to] => self.gossip(from, to),
            Step::Substitute(store, which) if self.up[store] => self.substitute(store, which),
            Step::Cut(store) => self.up[store] = false,
            Step::Join(store) => self.up[store] = true,
            Step::Lead => self.lead(),
            Step::Wait => self.wait(),
            _ => {}
        }
    }

    fn wait(&mut self) {
        self.now = self.now + TICK;
        for old in [true, false] {
            self.with(old, |world, names, _| {
                names.known.retain(|store| world.up[*store]);
                names.table.clear();
                // By now the reachable stores have reported their changes.
                names
                    .known
                    .clone()
                    .into_iter()
                    .for_each(|store| names.record_report(store, &world.disks[store]));
            });
        }
    }

    fn write(&mut self, reached: usize) {
        self.next += 1;
        let name = ObjectName { ino: Ino(self.next), born: self.next, n: 0 };
        let (version, name) = (self.number(), text(name));
        let known = stores(self.names.last().unwrap().known.iter().copied());
        let chain: Vec<_> =
            ranked(&known, key(&name)).into_iter().take(REPLICAS).cloned().collect();
        let mut written = 0;
        for store in (0..STORES).filter(|i| chain.iter().any(|store| store.address == address(*i)))
        {
            if written < reached && self.up[store] {
                self.disks[store].put(&name, ReplicaRecord { version, tombstone: false, born: 0 });
                written += 1;
            }
        }
        if written > 0 && written == chain.len() {
            self.uploads.insert(name);
        }
    }

    fn delete_path(&mut self, store: usize, name: &str) {
        let disk = &mut self.disks[store];
        let Some(has) = disk.copies.get(name).copied().filter(|has| !has.tombstone) else { return };
        disk.put(name, ReplicaRecord { version: disk.highest(), tombstone: true, born: has.born });
        let deleted = self.deleted.entry(name.into()).or_default();
        *deleted = has.born.max(*deleted);
    }

    fn register(&mut self, store: usize) {
        let disk = self.disks[store].clone();
        let mut report = (0, 0);
        self.with(false, |_, names, _| {
            names
                .table
                .values_mut()
                .for_each(|holders| holders.retain(|who, _| *who != address(store)));
            for (name, held) in disk.copies {
                names.table.entry(name).or_default().insert(address(store), held);
            }
            names.known.insert(store);
            report = (names.minver, names.number);
        });
        self.disks[store].raise(report.0);
        self.disks[store].leader = report.1;
    }

    fn is_needed(&self, names: &NameServer, name: &str) -> bool {
        let upload = self.uploads.contains(name) && !names.given_up.contains(name);
        name.starts_with('/') || self.files.contains(name) || upload
    }

    fn check_replicas(&mut self, names: &mut NameServer, leads: bool, which: u8) {
        let Some((name, holders)) = pick(names.table.clone(), which) else { return };
        let needed = self.is_needed(names, &name);
        // The collector commits a checkpoint before it deletes, which fails on a deposed leader.
        if object(&name).is_some() && !needed && leads {
            let order = |to: &String| {
                let (to, name, leader) = (to.clone(), name.clone(), names.number);
                Message::Forget { to, name, leader }
            };
            self.network.extend(holders.keys().map(order));
        }
        let known = stores(names.known.iter().copied());
        if known.len() == STORES && needed {
            let leader = names.number;
            let extra = surplus(&known, key(&name), &holders, REPLICAS).into_iter();
            let forget = |to| Message::Forget { to, name: name.clone(), leader };
            self.network.extend(extra.map(forget));
        }
        let repair = repair(&known, key(&name), &holders, REPLICAS, needed);
        self.network
            .extend(repair.orders.into_iter().map(|order| Message::Do(name.clone(), order)));
    }

    fn renew(&mut self, names: &mut NameServer, leads: bool) {
        let Some((mut renewal, mut left, files)) = names.renewal.take() else {
            let Some(kept) = self.draw(&mut names.clock, leads) else { return };
            let version = names.clock.renewal(self.now);
            names.clock.keep(self.now, kept);
            if let Some(version) = version.filter(|_| names.known.len() >= STORES) {
                let (renewal, all) = (Renewal::new(version, REPLICAS), names.table.keys());
                names.renewal = Some((renewal, all.cloned().collect(), self.files.clone()));
            }
            return;
        };
        let Some(name) = left.pop() else {
            // Only the leader can persist this.
            if leads && renewal.is_whole(files.len()) {
                self.minver = renewal.version;
                names.minver = renewal.version;
                names.clock.renewed(renewal.version);
            }
            return;
        };
        let is_needed = files.contains(&name) || self.is_needed(names, &name);
        let holders = names.table.get_mut(&name);
        if let Some(holders) = holders.filter(|_| is_needed) {
            for store in renewal.outdated(holders).into_iter().cloned().collect::<Vec<_>>() {
                let at = at(&store);
                let expected = holders[&store];
                let has = self.disks[at].copies.get_mut(&name);
                let same = has.filter(|has| has.age() == expected.age() && self.up[at]);
                if let Some(has) = same {
                    has.version = has.version.max(renewal.version);
                    holders.insert(store, *has);
                }
            }
            if !renewal.has(holders, files.contains(&name)) {
                return;
            }
        }
        names.renewal = Some((renewal, left, files));
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Do(name, Order::Copy { from, to, version })
                if self.up[at(&to)] && self.up[at(&from)] =>
            {
                let from = self.disks[at(&from)].copies.get(&name).copied();
                if let Some(has) = from.filter(|has| !has.tombstone) {
                    self.disks[at(&to)]
                        .put(&name, ReplicaRecord { version: has.version.max(version), ..has });
                }
            }
            Message::Do(name, Order::Delete { to, tombstone }) if self.up[at(&to)] => {
                self.disks[at(&to)].put(&name, tombstone);
            }
            Message::Forget { to, name, leader } if self.up[at(&to)] => {
                let disk = &mut self.disks[at(&to)];
                if leader >= disk.leader {
                    disk.copies.retain(|has, held| *has != name || held.tombstone);
                }
            }
            _ => {}
        }
    }

    fn gossip(&mut self, from: usize, to: usize) {
        let report = self.disks[from].clone();
        let disk = &mut self.disks[to];
        disk.leader = disk.leader.max(report.leader);
        disk.raise(report.minver);
        let parts = disk.digest().differing(report.digest().parts());
        for (name, held) in report.gone {
            if parts.contains(&part_of(&name)) {
                disk.put(&name, held);
            }
        }
    }

    fn substitute(&mut self, store: usize, which: u8) {
        let Some(name) = pick(self.disks[store].copies.keys().cloned(), which) else { return };
        let up: Vec<usize> = (0..STORES).filter(|store| self.up[*store]).collect();
        let holders =
            up.iter().filter_map(|at| Some((address(*at), *self.disks[*at].copies.get(&name)?)));
        let repair = repair(&stores(up.clone()), key(&name), &holders.collect(), REPLICAS, true);
        self.network
            .extend(repair.orders.into_iter().map(|order| Message::Do(name.clone(), order)));
    }

    /// Checks the invariants after each step.
    pub fn check(&self) {
        assert!(self.minver <= self.maxver, "I13");
        for name in self.files.iter().chain(&self.uploads) {
            let counts = |disk: &Disk| {
                disk.copies
                    .get(name)
                    .is_some_and(|held| !held.tombstone && held.version >= self.minver)
            };
            assert!(self.disks.iter().any(counts), "{name} is lost (I8, I13)");
        }
        for (old, new) in self.before.iter().zip(&self.disks) {
            assert!(old.minver <= new.minver && old.leader <= new.leader, "I18");
            for (name, held) in &new.copies {
                assert!(held.version >= new.minver, "{name} is too old (I14)");
                let was_deleted =
                    old.copies.get(name).filter(|old| old.tombstone && !held.tombstone);
                assert!(was_deleted.is_none_or(|old| held.born > old.born), "{name} is back (I14)");
            }
        }
    }

    /// Reconnects all nodes and checks that they converge.
    pub fn reconnect_all(&mut self) {
        self.network.clear();
        self.up = [true; STORES];
        for _ in 0..3 {
            (0..STORES).for_each(|store| self.register(store));
            for (from, to) in (0..STORES * STORES).map(|i| (i / STORES, i % STORES)) {
                self.gossip(from, to);
            }
        }
        for name in self.names.last().unwrap().table.clone().into_keys().enumerate() {
            self.with(false, |world, names, leads| {
                world.check_replicas(names, leads, name.0 as u8)
            });
            while let Some(message) = self.network.pop() {
                self.deliver(message);
                self.before = self.disks.clone();
                self.check();
            }
        }
        for name in &self.files {
            let has = |disk: &&Disk| disk.copies.get(name).is_some_and(|held| !held.tombstone);
            assert!(self.disks.iter().filter(has).count() >= REPLICAS, "{name} has too few copies");
        }
        for disk in &self.disks {
            assert_eq!(
                (disk.minver, disk.digest()),
                (self.disks[0].minver, self.disks[0].digest())
            );
            for (name, deleted) in &self.deleted {
                let back =
                    disk.copies.get(name).filter(|held| !held.tombstone && held.born <= *deleted);
                assert_eq!(back, None, "{name} was deleted (I14)");
            }
        }
    }
}
