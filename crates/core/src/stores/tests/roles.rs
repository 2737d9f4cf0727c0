//! The simulated nodes: a file store's disk and a name server's view of the cluster.

use crate::Ino;
use crate::extent::ObjectName;
use crate::stores::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub struct Disk {
    pub copies: BTreeMap<String, ReplicaRecord>,
    pub gone: BTreeMap<String, ReplicaRecord>,
    pub minver: u64,
    pub leader: u64,
}

impl Disk {
    pub fn put(&mut self, name: &str, new: ReplicaRecord) {
        let (has, gone) = (self.copies.get(name).copied(), self.gone.get(name).copied());
        if new.tombstone
            && let Some(gone) = merged(gone, new, self.minver)
        {
            self.gone.insert(name.into(), gone);
        }
        if let Some(held) = merged(later(has, gone), new, self.minver) {
            self.copies.insert(name.into(), held);
        }
    }

    pub fn raise(&mut self, minver: u64) {
        self.minver = self.minver.max(minver);
        self.copies.retain(|_, held| held.version >= self.minver);
        self.gone.retain(|_, held| held.version >= self.minver);
    }

    pub fn highest(&self) -> u64 {
        self.copies.values().map(|held| held.version).max().unwrap_or(0).max(self.minver)
    }

    pub fn digest(&self) -> Digest {
        let mut digest = Digest::default();
        self.gone.iter().for_each(|(name, held)| digest.add(name, held.born));
        digest
    }
}

pub struct NameServer {
    pub clock: Clock,
    pub number: u64,
    pub minver: u64,
    pub table: BTreeMap<String, Holders>,
    pub known: BTreeSet<usize>,
    /// Uploads that it considers ended.
    pub given_up: BTreeSet<String>,
    /// The running renewal, its remaining items, and the objects referenced at its start.
    pub renewal: Option<(Renewal, Vec<String>, BTreeSet<String>)>,
}

impl NameServer {
    pub fn record_report(&mut self, store: usize, disk: &Disk) {
        self.table.values_mut().for_each(|holders| holders.retain(|who, _| *who != address(store)));
        self.table.retain(|_, holders| !holders.is_empty());
        for (name, held) in &disk.copies {
            self.table.entry(name.clone()).or_default().insert(address(store), *held);
        }
    }
}

pub fn address(store: usize) -> String {
    format!("s{store}")
}

pub fn at(address: &str) -> usize {
    address[1..].parse().unwrap()
}

pub fn text(name: ObjectName) -> String {
    format!("{}.{}.{}", name.ino.0, name.born, name.n)
}

pub fn object(name: &str) -> Option<ObjectName> {
    let mut numbers = name.split('.').map(|number| number.parse::<u64>().ok());
    let (ino, born) = (Ino(numbers.next()??), numbers.next()??);
    Some(ObjectName { ino, born, n: 0 })
}

pub fn key(name: &str) -> Key {
    key_of(object(name).unwrap_or(ObjectName { ino: Ino(name.len() as u64), born: 0, n: 0 }), 1)
}

pub fn stores(known: impl IntoIterator<Item = usize>) -> Vec<Store> {
    let store =
        |i| Store { address: address(i), group: String::new(), weight: 8, is_leaving: false };
    known.into_iter().map(store).collect()
}

pub fn pick<T: Clone>(all: impl IntoIterator<Item = T>, number: u8) -> Option<T> {
    let all: Vec<T> = all.into_iter().collect();
    all.get(usize::from(number) % all.len().max(1)).cloned()
}
