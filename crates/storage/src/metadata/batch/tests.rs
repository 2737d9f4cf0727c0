//! Limited reads through an overlay: their results, and the rows that they read below it.

use super::*;
use crate::metadata::records::Queue;
use crate::metadata::{Durability, MemoryStore, MetaStore};
use dfs_core::Seq;
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use proptest::prelude::*;
use std::cell::Cell;

const DIR: Ino = Ino::ROOT;

/// A store that counts the entries and records that it returns.
struct Counted(MemoryStore, Cell<usize>);

impl Counted {
    fn new(batches: &[&Batch]) -> Counted {
        let store = MemoryStore::new();
        for (seq, batch) in (1..).zip(batches) {
            store.commit(0, Seq(seq), batch, Durability::Strict).unwrap();
        }
        Counted(store, Cell::new(0))
    }

    fn count<T>(&self, rows: Result<Vec<T>>) -> Result<Vec<T>> {
        rows.inspect(|rows| self.1.set(self.1.get() + rows.len()))
    }
}

impl Read for Counted {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.0.inode(ino)
    }
    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        self.count(self.0.dentries(dir, first, last, limit))
    }
    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.0.names_of(ino)
    }
    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.0.xattrs(ino)
    }
    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        self.0.stripes(ino, first, last)
    }
    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.0.answer(sid, op)
    }
    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.0.number(name)
    }
    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        self.count(self.0.records(from, to, limit))
    }
}

fn key(number: u64) -> Vec<u8> {
    [&b"q"[..], &number.to_be_bytes()].concat()
}

/// Sets or deletes an entry and a record for each number.
fn changes(rows: impl IntoIterator<Item = (u64, Option<u8>)>) -> Batch {
    let mut batch = Batch::default();
    for (cookie, value) in rows {
        let name = Name::new(cookie.to_string().as_bytes()).unwrap();
        let entry =
            |ino: u8| Dentry { dir: DIR, cookie, name, ino: Ino(ino.into()), kind: Kind::File };
        batch.dentries.insert((DIR, cookie), value.map(entry));
        batch.records.insert(key(cookie), value.map(|value| vec![value]));
    }
    batch
}

fn any_changes() -> impl Strategy<Value = Batch> {
    prop::collection::vec((0..24_u64, prop::option::of(2..9_u8)), 0..40).prop_map(changes)
}

proptest! {
    #[test]
    fn limited_reads_equal_those_after_the_commits(
        batches in [any_changes(), any_changes(), any_changes()],
        (first, last, limit) in (0..24_u64, 0..24_u64, 0..12_usize),
    ) {
        let (store, expected) = (Counted::new(&[&batches[0]]), Counted::new(&batches.each_ref()));
        let below = Overlay { store: &store, batch: &batches[1] };
        let view = Overlay { store: &below, batch: &batches[2] };
        let read = |store: &dyn Read| {
            let entries = store.dentries(DIR, first.min(last), last, limit).unwrap();
            (entries, store.records(&key(first), &key(last), limit).unwrap())
        };
        prop_assert_eq!(read(&view), read(&expected));
    }
}

#[test]
fn regression_deletions_behind_the_result_are_not_read() {
    let store = Counted::new(&[&changes((0..5000).map(|n| (n, Some(2))))]);
    let view = Overlay { store: &store, batch: &changes((1..5000).map(|n| (n, None))) };
    assert_eq!(view.records(b"q", b"r", 1).unwrap(), [(key(0), vec![2])]);
    assert_eq!(view.dentries(DIR, 0, u64::MAX, 1).unwrap().len(), 1);
    assert_eq!(store.1.get(), 2);
}

#[test]
fn regression_queue_does_not_read_its_deleted_records_for_each_page() {
    let count = 5000;
    let store = Counted::new(&[&changes((1..=count).map(|n| (n, Some(2))))]);
    let (queue, mut batch, mut taken) = (Queue::default(), Batch::default(), Vec::new());
    while let page @ [_, ..] =
        &queue.page(&Overlay { store: &store, batch: &batch }, b"q".into(), 16).unwrap()[..]
    {
        // A task may stop within a page, and add a record before it.
        for (key, _) in page.iter().take(15) {
            batch.records.insert(key.clone(), None);
            taken.push(key.clone());
        }
        if taken.len() == 150 {
            batch.records.insert(key(0), Some(Vec::new()));
        }
    }
    taken.sort();
    assert_eq!(taken, Vec::from_iter((0..=count).map(key)));
    assert!(store.1.get() < 8 * taken.len(), "{} rows were read", store.1.get());
}
