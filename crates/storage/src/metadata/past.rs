//! Reads the tree as it was at a point (`docs/internals/design/history.md`).
//!
//! The value of a row at a point is that of its first past row from that point on. Without one, it
//! is the live row. The live row is always read first: the other order would miss a commit between
//! the two reads.

pub(crate) use super::codec::past::PAST_KEYS;
#[doc(hidden)]
pub use super::codec::past::is_past;
pub use super::codec::past::{FINAL, PastRow, RowKey, Value, is_stripe, objects};

use super::records::end_of;
use super::{Dentry, Inode, Read, Stripe};
use dfs_core::name::Name;
use dfs_core::{Ino, OpId, Result, SessionId};
use std::collections::BTreeMap;

/// Past rows in one read. A stripe can hold a small file.
const PAST_PAGE: usize = 64;
/// Bounds of the live entries in one read. The lower one is a hash bucket, which the store caches.
const ENTRIES_PAGE: (usize, usize) = (256, 1024);

/// The tree at a point. It is correct for the inodes that the point retains; a caller reaches those
/// through the entries of the point's directory.
#[derive(Clone, Copy)]
pub struct At<'a> {
    /// The live store.
    pub store: &'a dyn Read,
    /// The ID of the point, or [`FINAL`].
    pub point: u64,
}

impl At<'_> {
    /// The past rows that apply to at most `limit` rows from `first` on and below the key `end`.
    fn past(&self, first: &RowKey, end: &[u8], limit: usize) -> Result<Vec<PastRow>> {
        let (mut from, mut found) = (first.at(self.point), Vec::<PastRow>::new());
        let page_len = limit.min(PAST_PAGE);
        loop {
            let page = self.store.records(&from, end, page_len)?;
            for (key, value) in &page {
                if *key < from {
                    continue;
                }
                let row = PastRow::decode(key, value)?;
                if row.point < self.point {
                    from = row.key.at(self.point);
                    continue;
                }
                from = end_of(&row.key.prefix());
                found.push(row);
                if found.len() == limit {
                    return Ok(found);
                }
            }
            if page.len() < page_len {
                return Ok(found);
            }
        }
    }

    /// Whether an inode had a name. A purge leaves entries whose inode is gone.
    fn is_linked(&self, ino: Ino) -> Result<bool> {
        Ok(self.inode(ino)?.is_some_and(|row| row.attr.nlink > 0))
    }

    /// The names that a directory had for files that were purged since.
    #[doc(hidden)]
    pub fn purged_names(&self, dir: Ino) -> Result<Vec<Name>> {
        let (mut names, end) = (Vec::new(), end_of(&RowKey::Name(dir, u64::MAX).prefix()));
        for row in self.past(&RowKey::Name(dir, 0), &end, usize::MAX)? {
            if let Some(Value::Name(entry)) = row.value
                && !self.is_linked(entry.ino)?
            {
                names.push(entry.name);
            }
        }
        Ok(names)
    }

    /// Appends the entries from `first` up to some cookie, which it returns.
    fn add_entries(
        &self,
        dir: Ino,
        first: u64,
        last: u64,
        page: usize,
        found: &mut Vec<Dentry>,
    ) -> Result<u64> {
        let live = self.store.dentries(dir, first, last, page)?;
        let mut upto = live.get(page - 1).map_or(last, |entry| entry.cookie);
        let end = end_of(&RowKey::Name(dir, upto).prefix());
        let past = self.past(&RowKey::Name(dir, first), &end, page)?;
        if let Some(PastRow { key: RowKey::Name(_, cookie), .. }) = past.get(page - 1) {
            upto = *cookie;
        }
        let live = live.into_iter().filter(|entry| entry.cookie <= upto);
        let mut entries: BTreeMap<_, _> = live.map(|entry| (entry.cookie, entry)).collect();
        for row in past {
            let RowKey::Name(_, cookie) = row.key else { continue };
            match row.value {
                Some(Value::Name(entry)) if self.is_linked(entry.ino)? => {
                    entries.insert(cookie, entry)
                }
                _ => entries.remove(&cookie),
            };
        }
        found.extend(entries.into_values());
        Ok(upto)
    }
}

impl Read for At<'_> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        let (live, key) = (self.store.inode(ino)?, RowKey::Inode(ino));
        Ok(match self.past(&key, &end_of(&key.prefix()), 1)?.pop().map(|row| row.value) {
            None => live,
            Some(Some(Value::Inode(row))) => Some(row),
            Some(_) => None,
        })
    }

    fn dentries(&self, dir: Ino, mut first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        let (mut found, page) = (Vec::new(), limit.clamp(ENTRIES_PAGE.0, ENTRIES_PAGE.1));
        // Past rows can hide a whole page of live entries.
        while first <= last && found.len() < limit {
            match self.add_entries(dir, first, last, page, &mut found)?.checked_add(1) {
                Some(next) => first = next,
                None => break,
            }
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Past entries are not indexed by their inode.
    fn names_of(&self, _: Ino) -> Result<Vec<Dentry>> {
        Ok(Vec::new())
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut all: BTreeMap<_, _> = self.store.xattrs(ino)?.into_iter().collect();
        let (first, end) = (RowKey::Xattr(ino, Vec::new()), RowKey::Stripe(ino, 0).prefix());
        for row in self.past(&first, &end, usize::MAX)? {
            let RowKey::Xattr(_, name) = row.key else { continue };
            match row.value {
                Some(Value::Xattr(value)) => all.insert(name, value),
                _ => all.remove(&name),
            };
        }
        Ok(all.into_iter().collect())
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        let mut all: BTreeMap<_, _> = self.store.stripes(ino, first, last)?.into_iter().collect();
        let end = end_of(&RowKey::Stripe(ino, last).prefix());
        let limit = if first == last { 1 } else { usize::MAX };
        for row in self.past(&RowKey::Stripe(ino, first), &end, limit)? {
            let RowKey::Stripe(_, index) = row.key else { continue };
            match row.value {
                Some(Value::Stripe(stripe)) => all.insert(index, stripe),
                _ => all.remove(&index),
            };
        }
        Ok(all.into_iter().collect())
    }

    fn answer(&self, _: SessionId, _: OpId) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn number(&self, _: &str) -> Result<Option<u64>> {
        Ok(None)
    }
}
