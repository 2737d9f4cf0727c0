//! Derives the usage of directories, users and groups from the inodes that change, and enforces
//! quotas (`docs/internals/design/quotas.md`).

use super::diff::{AttrChange, Diff, linked};
use crate::nameserver::catalog::{Catalog, accounts_of, exceeded};
use crate::nameserver::resolve::lineage;
use crate::storage::metadata::records::{self, Table};
use crate::storage::metadata::{Batch, Read};
use dfs_core::attr::{Attr, Kind};
use dfs_core::quota::{Account, Enforcement, Usage};
use dfs_core::{Ino, Result};
use lru::LruCache;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

const CACHED_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not 0");

/// The usage of recently changed accounts.
pub(super) struct Accounts {
    committed: LruCache<Account, Usage>,
    /// The totals in the batch that is being built.
    pending: BTreeMap<Account, Usage>,
}

/// The store, and the tree before and after an operation.
#[derive(Clone, Copy)]
pub(super) struct Trees<'a> {
    pub store: &'a dyn Read,
    pub before: &'a dyn Read,
    pub after: &'a dyn Read,
}

/// What an operation adds to each account.
#[derive(Default)]
struct Deltas(BTreeMap<Account, Usage>);

impl Deltas {
    fn add(&mut self, account: Account, usage: Usage) {
        let delta = self.0.entry(account).or_default();
        *delta = delta.plus(usage);
    }

    fn add_inode(&mut self, view: &dyn Read, attr: &Attr, usage: Usage) -> Result<()> {
        let accounts = accounts_of(view, attr.parent, attr.uid, attr.gid)?;
        accounts.into_iter().for_each(|account| self.add(account, usage));
        Ok(())
    }

    /// Adds to `dir` and its ancestors, up to the first one that is `detached` from its parent.
    fn add_above(
        &mut self,
        view: &dyn Read,
        dir: Ino,
        detached: &BTreeSet<Ino>,
        usage: Usage,
    ) -> Result<()> {
        for dir in lineage(view, dir)? {
            self.add(Account::Directory(dir), usage);
            if detached.contains(&dir) {
                break;
            }
        }
        Ok(())
    }
}

/// The attributes, if the inode counts. The root directory does not.
fn counted(attr: &Option<Attr>) -> Option<&Attr> {
    linked(attr).filter(|attr| attr.ino != Ino::ROOT)
}

fn changes_usage(changed: &&AttrChange) -> bool {
    let charge = |attr: &Attr| (attr.parent, attr.uid, attr.gid, attr.blocks);
    counted(&changed.old).map(charge) != counted(&changed.new).map(charge)
}

/// The usage that moves because files lose their last name in their home.
fn new_homes(trees: Trees<'_>, diff: &Diff) -> Result<Deltas> {
    let mut deltas = Deltas::default();
    for AttrChange { old, new } in diff.inodes.values() {
        if let Some((old, new)) = counted(old).zip(counted(new))
            && old.parent != new.parent
            && !diff.added.contains_key(&new.ino)
        {
            deltas.add_above(
                trees.before,
                old.parent,
                &BTreeSet::new(),
                Usage::of(old).negated(),
            )?;
            deltas.add_above(trees.after, new.parent, &BTreeSet::new(), Usage::of(old))?;
        }
    }
    Ok(deltas)
}

impl Accounts {
    pub fn new() -> Accounts {
        let mut committed = LruCache::unbounded();
        committed.resize(CACHED_MAX);
        Accounts { committed, pending: BTreeMap::new() }
    }

    /// Ends a batch.
    pub fn end(&mut self, is_committed: bool) {
        for (account, usage) in std::mem::take(&mut self.pending) {
            if is_committed {
                self.committed.put(account, usage);
            }
        }
    }

    /// Adds the totals to the batch. They are not differences, as a log record may be applied twice.
    pub fn write(&self, batch: &mut Batch) {
        for (account, usage) in &self.pending {
            batch.records.insert(Table::Usage.key_of(*account), records::store_usage(*usage));
        }
    }

    fn usage(&mut self, store: &dyn Read, account: Account) -> Result<Usage> {
        match self.pending.get(&account) {
            Some(usage) => Ok(*usage),
            None => self
                .committed
                .try_get_or_insert(account, || records::usage(store, account))
                .copied(),
        }
    }

    /// Counts an operation. Fails with `QuotaExceeded`.
    pub fn count(
        &mut self,
        trees: Trees<'_>,
        diff: &Diff,
        catalog: &Catalog,
        rule: Enforcement,
    ) -> Result<()> {
        for AttrChange { old, new } in diff.inodes.values() {
            if let (None, Some(new @ Attr { kind: Kind::Directory, .. })) = (old, new) {
                self.committed.put(Account::Directory(new.ino), Usage::default());
            }
        }
        let (deltas, exempt) = (self.deltas(trees, diff)?.0.into_iter(), new_homes(trees, diff)?.0);
        for (account, delta) in deltas.filter(|(_, delta)| *delta != Usage::default()) {
            let before = self.usage(trees.store, account)?;
            let quota = catalog.tables().quotas.get(&account).copied();
            let base = before.plus(exempt.get(&account).copied().unwrap_or_default());
            if quota.is_some_and(|quota| !quota.limits.admit(base, before.plus(delta), rule)) {
                return Err(exceeded(account));
            }
            self.pending.insert(account, before.plus(delta));
        }
        Ok(())
    }

    /// One transaction can move directories into each other, so all of them are detached from
    /// their old parents before any is attached to its new one.
    fn deltas(&mut self, trees: Trees<'_>, diff: &Diff) -> Result<Deltas> {
        let (mut deltas, mut detached) = (Deltas::default(), BTreeSet::new());
        let changed = || diff.inodes.values().filter(changes_usage);
        for old in changed().filter_map(|changed| counted(&changed.old)) {
            deltas.add_inode(trees.before, old, Usage::of(old).negated())?;
        }
        let moved =
            changed().filter_map(|changed| counted(&changed.old).zip(counted(&changed.new)));
        let moved =
            moved.filter(|(old, new)| old.kind == Kind::Directory && old.parent != new.parent);
        let mut contents = |deltas: &Deltas, dir| -> Result<Usage> {
            let account = Account::Directory(dir);
            let delta = deltas.0.get(&account).copied().unwrap_or_default();
            Ok(self.usage(trees.store, account)?.plus(delta))
        };
        for (old, _) in moved.clone() {
            let usage = contents(&deltas, old.ino)?;
            deltas.add_above(trees.before, old.parent, &detached, usage.negated())?;
            detached.insert(old.ino);
        }
        for (_, new) in moved {
            let usage = contents(&deltas, new.ino)?;
            deltas.add_above(trees.after, new.parent, &detached, usage)?;
            detached.remove(&new.ino);
        }
        for new in changed().filter_map(|changed| counted(&changed.new)) {
            deltas.add_inode(trees.after, new, Usage::of(new))?;
        }
        Ok(deltas)
    }
}
