//! A batch of row changes, and a view of the store with a batch overlaid.

use super::Read;
use super::rows::{Dentry, Inode, LostRow, Record, SessionRow, Stripe, check_stripe};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, OpId, Result, SessionId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Row changes that become visible and durable atomically. `None` deletes the row. A later change
/// of a row replaces the earlier one. `forget_sessions` and `answers_done` also apply to rows that
/// the same batch adds.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Inodes.
    pub inodes: BTreeMap<Ino, Option<Inode>>,
    /// Directory entries by directory and cookie.
    pub dentries: BTreeMap<(Ino, u64), Option<Dentry>>,
    /// Extended attributes.
    pub xattrs: BTreeMap<(Ino, Vec<u8>), Option<Vec<u8>>>,
    /// Stripes by inode and index.
    pub stripes: BTreeMap<(Ino, u64), Option<Stripe>>,
    /// Reference counts of objects, as totals. The committer derives them from `stripes`.
    pub counts: BTreeMap<ObjectName, Option<RefCount>>,
    /// Open sessions.
    pub sessions: BTreeMap<SessionId, Option<SessionRow>>,
    /// Records of revoked leases and locks to add.
    pub lost: BTreeSet<LostRow>,
    /// Sessions whose revocation records and stored replies are deleted.
    pub forget_sessions: BTreeSet<SessionId>,
    /// Replies to store.
    pub answers: BTreeMap<(SessionId, OpId), Vec<u8>>,
    /// Stored replies with an operation ID below this one are deleted.
    pub answers_done: BTreeMap<SessionId, OpId>,
    /// Values of the configuration table.
    pub numbers: BTreeMap<Cow<'static, str>, u64>,
    /// The records of history and quotas, by key.
    pub records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Batch {
    /// Adds the changes of `later`, which win where both change the same row.
    pub fn append(&mut self, later: Batch) {
        self.inodes.extend(later.inodes);
        self.dentries.extend(later.dentries);
        self.xattrs.extend(later.xattrs);
        self.stripes.extend(later.stripes);
        self.counts.extend(later.counts);
        self.sessions.extend(later.sessions);
        self.lost.extend(later.lost);
        self.forget_sessions.extend(later.forget_sessions);
        self.answers.extend(later.answers);
        for (sid, first_kept) in later.answers_done {
            let kept = self.answers_done.entry(sid).or_default();
            *kept = first_kept.max(*kept);
        }
        self.numbers.extend(later.numbers);
        self.records.extend(later.records);
    }

    /// Whether `later` can be [appended](Batch::append) without changing its effect: it must not
    /// add replies or revocation records that this batch deletes.
    pub(super) fn can_append(&self, later: &Batch) -> bool {
        let forgotten = |sid| self.forget_sessions.contains(sid);
        !later.answers.keys().any(|(sid, op)| self.forgets(*sid, *op))
            && !later.lost.iter().any(|row| forgotten(&row.sid))
    }

    /// Removes the stored replies of these sessions that the batch itself deletes.
    pub(super) fn prune<'a>(&mut self, sids: impl IntoIterator<Item = &'a SessionId>) {
        for &sid in sids {
            let of_session = self.answers.range((sid, OpId(0))..=(sid, OpId(u64::MAX)));
            let forgotten = of_session.map(|(key, _)| *key).filter(|key| self.forgets(sid, key.1));
            for key in forgotten.collect::<Vec<_>>() {
                self.answers.remove(&key);
            }
        }
    }

    /// Whether nothing would change.
    pub fn is_empty(&self) -> bool {
        self.inodes.is_empty()
            && self.dentries.is_empty()
            && self.xattrs.is_empty()
            && self.stripes.is_empty()
            && self.counts.is_empty()
            && self.sessions.is_empty()
            && self.lost.is_empty()
            && self.forget_sessions.is_empty()
            && self.answers.is_empty()
            && self.answers_done.is_empty()
            && self.numbers.is_empty()
            && self.records.is_empty()
    }

    /// Rejects malformed rows with `Invalid`. Such a row is a bug in the caller.
    pub(super) fn check(&self) -> Result<()> {
        for ((ino, index), stripe) in &self.stripes {
            if let Some(stripe) = stripe {
                check_stripe(*ino, *index, stripe)?;
            }
        }
        Ok(())
    }

    /// Whether the batch deletes the stored reply of this operation.
    pub(super) fn forgets(&self, sid: SessionId, op: OpId) -> bool {
        self.forget_sessions.contains(&sid)
            || self.answers_done.get(&sid).is_some_and(|first_kept| op < *first_kept)
    }
}

/// The store as it will be when `batch` is committed.
pub struct Overlay<'a> {
    /// The underlying store, which may itself be an overlay.
    pub store: &'a dyn Read,
    /// The overlaid changes.
    pub batch: &'a Batch,
}

impl Read for Overlay<'_> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        match self.batch.inodes.get(&ino) {
            Some(row) => Ok(row.clone()),
            None => self.store.inode(ino),
        }
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        if first > last {
            return Ok(Vec::new());
        }
        let changed = &self.batch.dentries;
        let read = |after: Option<&Dentry>, limit| match after {
            None => self.store.dentries(dir, first, last, limit),
            Some(row) if row.cookie == last => Ok(Vec::new()),
            Some(row) => self.store.dentries(dir, row.cookie + 1, last, limit),
        };
        let mut rows = unchanged(limit, read, |row| changed.contains_key(&(dir, row.cookie)))?;
        let last = rows.last().filter(|_| rows.len() == limit).map_or(last, |row| row.cookie);
        let added = changed.range((dir, first)..=(dir, last)).filter_map(|(_, row)| row.clone());
        rows.extend(added.take(limit));
        rows.sort_by_key(|row| row.cookie);
        rows.truncate(limit);
        Ok(rows)
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        let changed = &self.batch.dentries;
        let mut names = self.store.names_of(ino)?;
        names.retain(|entry| !changed.contains_key(&(entry.dir, entry.cookie)));
        names.extend(changed.values().flatten().filter(|entry| entry.ino == ino).cloned());
        Ok(names)
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut rows: BTreeMap<_, _> = self.store.xattrs(ino)?.into_iter().collect();
        let from = (ino, Vec::new());
        for ((_, name), value) in self.batch.xattrs.range(from..).take_while(|r| r.0.0 == ino) {
            match value {
                Some(value) => rows.insert(name.clone(), value.clone()),
                None => rows.remove(name),
            };
        }
        Ok(rows.into_iter().collect())
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        if first > last {
            return Ok(Vec::new());
        }
        let mut rows: BTreeMap<_, _> = self.store.stripes(ino, first, last)?.into_iter().collect();
        for ((_, index), stripe) in self.batch.stripes.range((ino, first)..=(ino, last)) {
            match stripe {
                Some(stripe) => rows.insert(*index, stripe.clone()),
                None => rows.remove(index),
            };
        }
        Ok(rows.into_iter().collect())
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        if self.batch.forgets(sid, op) {
            return Ok(None);
        }
        match self.batch.answers.get(&(sid, op)) {
            Some(answer) => Ok(Some(answer.clone())),
            None => self.store.answer(sid, op),
        }
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        match self.batch.numbers.get(name) {
            Some(number) => Ok(Some(*number)),
            None => self.store.number(name),
        }
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let changed = &self.batch.records;
        let read = |after: Option<&Record>, limit| match after {
            None => self.store.records(from, to, limit),
            Some((key, _)) => self.store.records(&[key.as_slice(), &[0]].concat(), to, limit),
        };
        let mut rows = unchanged(limit, read, |(key, _)| changed.contains_key(key))?;
        let to = rows.last().filter(|_| rows.len() == limit).map_or(to, |(key, _)| key);
        let over = changed.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let added = over.filter_map(|(key, value)| value.clone().map(|it| (key.clone(), it)));
        let added = Vec::from_iter(added.take(limit));
        rows.extend(added);
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows.truncate(limit);
        Ok(rows)
    }
}

/// The first `limit` rows of a range that a batch does not change. `read` returns a number of the
/// rows that follow a row, or of the first ones. Changes behind the result cost nothing.
fn unchanged<T>(
    limit: usize,
    read: impl Fn(Option<&T>, usize) -> Result<Vec<T>>,
    is_changed: impl Fn(&T) -> bool,
) -> Result<Vec<T>> {
    let (mut found, mut wanted) = (Vec::new(), limit);
    let mut page = read(None, wanted)?;
    loop {
        let missing = limit - found.len();
        let is_last =
            page.len() < wanted || page.iter().filter(|row| !is_changed(row)).count() >= missing;
        wanted = wanted.saturating_mul(2);
        let next = if is_last { Vec::new() } else { read(page.last(), wanted)? };
        found.extend(page.into_iter().filter(|row| !is_changed(row)).take(missing));
        if is_last {
            return Ok(found);
        }
        page = next;
    }
}

#[cfg(test)]
mod tests;
