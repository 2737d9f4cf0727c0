//! What one operation changes in the tree.

use crate::nameserver::replies::read_only;
use crate::storage::metadata::{Batch, COOKIES_PER_HASH, Dentry, Read};
use dfs_core::attr::Attr;
use dfs_core::history::view::is_old;
use dfs_core::{Ino, Result};
use std::collections::BTreeMap;

/// The attributes of an inode before and after; `None` where it does not exist.
pub(super) struct AttrChange {
    pub old: Option<Attr>,
    pub new: Option<Attr>,
}

/// The inodes and entries that an operation changes.
#[derive(Default)]
pub(super) struct Diff {
    pub inodes: BTreeMap<Ino, AttrChange>,
    /// A new entry of each inode that has got one.
    pub added: BTreeMap<Ino, Dentry>,
    pub removed: Vec<Dentry>,
}

/// The attributes, if the inode has a name.
pub(super) fn linked(attr: &Option<Attr>) -> Option<&Attr> {
    attr.as_ref().filter(|attr| attr.nlink > 0)
}

/// The entry with this cookie. It reads a whole hash bucket, which the store caches.
pub(super) fn entry_at(view: &dyn Read, dir: Ino, cookie: u64) -> Result<Option<Dentry>> {
    let base = cookie - cookie % COOKIES_PER_HASH;
    let bucket =
        view.dentries(dir, base, base + (COOKIES_PER_HASH - 1), COOKIES_PER_HASH as usize)?;
    Ok(bucket.into_iter().find(|entry| entry.cookie == cookie))
}

impl Diff {
    /// Compares the rows of an operation with the tree `before` it, which has no inode from
    /// `first_new` on. Fails with `ReadOnly` if they touch history.
    pub fn new(before: &dyn Read, rows: &Batch, first_new: Ino) -> Result<Diff> {
        let mut diff = Diff::default();
        for (&ino, row) in &rows.inodes {
            if is_old(ino) {
                return Err(read_only());
            }
            let old = if ino < first_new { before.inode(ino)? } else { None };
            let new = row.as_ref().map(|row| row.attr.clone());
            diff.inodes.insert(ino, AttrChange { old: old.map(|row| row.attr), new });
        }
        for (&(dir, cookie), new) in &rows.dentries {
            let old = if dir < first_new { entry_at(before, dir, cookie)? } else { None };
            if old != *new {
                diff.added.extend(new.clone().map(|entry| (entry.ino, entry)));
                diff.removed.extend(old);
            }
        }
        Ok(diff)
    }
}
