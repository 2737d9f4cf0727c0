//! An in-memory metadata store for tests.

use super::codec::{past, stripe};
use super::rows::{Dentry, Inode, LostRow, Record, Row, SessionRow, Stripe};
use super::{Batch, Durability, MetaStore, Read, Recovered, Reference, SqliteStore};
use dfs_core::extent::ObjectName;
use dfs_core::planted::{Fault, planted};
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// An in-memory [`MetaStore`] that can simulate a power loss.
#[derive(Debug, Default)]
pub struct MemoryStore {
    tables: Mutex<Tables>,
    /// The durable tables, and the batches committed since. Locked after `tables`.
    synced: Mutex<(Tables, Vec<Batch>)>,
}

#[derive(Clone, Debug, Default)]
struct Tables {
    epoch: u16,
    inodes: BTreeMap<Ino, Inode>,
    dentries: BTreeMap<(Ino, u64), Dentry>,
    xattrs: BTreeMap<(Ino, Vec<u8>), Vec<u8>>,
    stripes: BTreeMap<(Ino, u64), Stripe>,
    counts: BTreeMap<ObjectName, RefCount>,
    sessions: BTreeMap<SessionId, SessionRow>,
    lost: BTreeSet<LostRow>,
    answers: BTreeMap<(SessionId, OpId), Vec<u8>>,
    numbers: BTreeMap<String, u64>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// An independent store with the present rows, like a dump of a database.
    pub fn dump(&self) -> MemoryStore {
        let tables = self.tables.lock().clone();
        MemoryStore { tables: Mutex::new(tables.clone()), synced: Mutex::new((tables, Vec::new())) }
    }

    /// Simulates a power loss. Only the oldest fraction `keep` (0 to 1) of the unflushed batches
    /// survives.
    pub fn lose_power(&self, keep: f64) {
        let (mut tables, mut synced) = (self.tables.lock(), self.synced.lock());
        let (durable, late) = &mut *synced;
        let kept = (late.len() as f64 * keep) as usize;
        late.drain(..).take(kept).for_each(|batch| durable.apply(&batch));
        *tables = durable.clone();
    }
}

impl Tables {
    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.stripes.values().flat_map(stripe::objects).for_each(&mut *each);
        for (key, value) in &self.records {
            past::objects(key, value)?.into_iter().for_each(&mut *each);
        }
        Ok(())
    }

    fn apply(&mut self, batch: &Batch) {
        apply_rows(&mut self.inodes, &batch.inodes);
        apply_rows(&mut self.dentries, &batch.dentries);
        apply_rows(&mut self.xattrs, &batch.xattrs);
        apply_rows(&mut self.stripes, &batch.stripes);
        apply_rows(&mut self.counts, &batch.counts);
        apply_rows(&mut self.records, &batch.records);
        apply_rows(&mut self.sessions, &batch.sessions);
        self.lost.extend(batch.lost.iter().cloned());
        self.answers.extend(batch.answers.clone());
        self.answers.retain(|(sid, op), _| !batch.forgets(*sid, *op));
        self.lost.retain(|row| !batch.forget_sessions.contains(&row.sid));
        self.numbers.extend(batch.numbers.iter().map(|(name, n)| (name.to_string(), *n)));
    }
}

fn apply_rows<K: Ord + Clone, V: Clone>(rows: &mut BTreeMap<K, V>, with: &BTreeMap<K, Option<V>>) {
    for (key, row) in with {
        match row {
            Some(row) => rows.insert(key.clone(), row.clone()),
            None => rows.remove(key),
        };
    }
}

impl Read for MemoryStore {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        Ok(self.tables.lock().inodes.get(&ino).cloned())
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        if first > last {
            return Ok(Vec::new());
        }
        let tables = self.tables.lock();
        let rows = tables.dentries.range((dir, first)..=(dir, last));
        Ok(rows.take(limit).map(|(_, row)| row.clone()).collect())
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        let tables = self.tables.lock();
        Ok(tables.dentries.values().filter(|entry| entry.ino == ino).cloned().collect())
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let tables = self.tables.lock();
        let rows = tables.xattrs.range((ino, Vec::new())..).take_while(|row| row.0.0 == ino);
        Ok(rows.map(|((_, name), value)| (name.clone(), value.clone())).collect())
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        if first > last {
            return Ok(Vec::new());
        }
        let tables = self.tables.lock();
        let rows = tables.stripes.range((ino, first)..=(ino, last));
        Ok(rows.map(|((_, index), row)| (*index, row.clone())).collect())
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        Ok(self.tables.lock().answers.get(&(sid, op)).cloned())
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        Ok(self.tables.lock().numbers.get(name).copied())
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        let tables = self.tables.lock();
        let rows = tables.records.range(from.to_vec()..).take_while(|(key, _)| key.as_slice() < to);
        Ok(rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl MetaStore for MemoryStore {
    fn epoch(&self) -> Result<u16> {
        Ok(self.tables.lock().epoch)
    }

    fn raise_epoch(&self) -> Result<u16> {
        let mut tables = self.tables.lock();
        tables.epoch = tables.epoch.checked_add(1).ok_or(Code::Overflow)?;
        self.synced.lock().0.epoch = tables.epoch;
        Ok(tables.epoch)
    }

    fn recover(&self) -> Result<Recovered> {
        let tables = self.tables.lock();
        let orphans = tables.inodes.iter().filter(|(_, inode)| inode.attr.nlink == 0);
        Ok(Recovered {
            sessions: tables.sessions.values().cloned().collect(),
            lost: tables.lost.iter().cloned().collect(),
            orphans: orphans.map(|(ino, _)| *ino).collect(),
            cookie_key: [0; 16],
            inodes: tables.inodes.len() as u64,
        })
    }

    fn inodes(&self) -> Result<u64> {
        Ok(self.tables.lock().inodes.len() as u64)
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        batch.check()?;
        let mut tables = self.tables.lock();
        if tables.epoch != epoch {
            let text = format!("commit {seq} has leader epoch {epoch}, expected {}", tables.epoch);
            return Err(FsError::new(Code::StaleLeader, text));
        }
        tables.apply(batch);
        self.synced.lock().1.push(batch.clone());
        drop(tables);
        if durability == Durability::Strict { self.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<()> {
        if planted(Fault::FlushLies) {
            return Ok(());
        }
        let (durable, late) = &mut *self.synced.lock();
        late.drain(..).for_each(|batch| durable.apply(&batch));
        Ok(())
    }

    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.tables.lock().each_object(each)
    }

    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        let tables = self.tables.lock();
        Ok(names.iter().map(|name| tables.counts.get(name).copied()).collect())
    }

    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        let tables = self.tables.lock();
        let rows = tables.xattrs.range((first, Vec::new())..).filter(|(key, _)| key.1 == name);
        Ok(rows.take(limit).map(|(key, value)| (key.0, value.clone())).collect())
    }

    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        let tables = self.tables.lock();
        let rows = tables.counts.iter().map(|(name, count)| (*name, *count));
        Ok(rows
            .filter(|(name, count)| count.is_garbage() && Some(*name) > after)
            .take(limit)
            .collect())
    }

    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
        let tables = self.tables.lock();
        tables.each_object(&mut |name| each(Reference::Extent(name)))?;
        let counts = tables.counts.iter().map(|(name, count)| Reference::Count(*name, *count));
        counts.for_each(each);
        Ok(())
    }

    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        self.tables.lock().dentries.values().cloned().for_each(each);
        Ok(())
    }

    fn copy_to(&self, path: &std::path::Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        fn present<K, V>(rows: BTreeMap<K, V>) -> BTreeMap<K, Option<V>>
        where
            K: Ord,
        {
            rows.into_iter().map(|(key, row)| (key, Some(row))).collect()
        }
        let (tables, copy) = (self.tables.lock().clone(), SqliteStore::open(path)?);
        tables.each_object(each)?;
        copy.set_cookie_key(self.recover()?.cookie_key)?;
        copy.set_epoch(tables.epoch)?;
        let rows = Batch {
            inodes: present(tables.inodes),
            dentries: present(tables.dentries),
            xattrs: present(tables.xattrs),
            stripes: present(tables.stripes),
            counts: present(tables.counts),
            records: present(tables.records),
            numbers: tables.numbers.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            ..Batch::default()
        };
        copy.commit(tables.epoch, Seq(0), &rows, Durability::Relaxed)?;
        copy.finish()
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
        let tables = self.tables.lock();
        let inodes = tables.inodes.values().cloned().map(Row::Inode);
        let names = tables.dentries.values().cloned().map(Row::Name);
        let stripes =
            tables.stripes.iter().map(|((ino, n), row)| Row::Stripe(*ino, *n, row.clone()));
        inodes.chain(names).chain(stripes).map(Ok).for_each(each);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_loss_discards_the_latest_unflushed_batches() {
        let store = MemoryStore::new();
        let commit = |n, durability| {
            let numbers = BTreeMap::from([("n".into(), n)]);
            store.commit(0, Seq(n), &Batch { numbers, ..Batch::default() }, durability).unwrap();
        };
        let lose = |keep| {
            store.lose_power(keep);
            store.number("n").unwrap()
        };
        commit(1, Durability::Strict);
        (2..=5).for_each(|n| commit(n, Durability::Relaxed));
        assert_eq!(lose(0.5), Some(3));
        commit(6, Durability::Relaxed);
        assert_eq!(lose(0.0), Some(3), "survivors of a power loss are durable");
        commit(7, Durability::Relaxed);
        store.flush().unwrap();
        assert_eq!(lose(0.0), Some(7));
    }
}
