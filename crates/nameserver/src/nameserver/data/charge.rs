//! Charges an upload to the quotas of its file while it grows, so that it cannot fill the disk
//! before its commit is refused (`docs/internals/design/quotas.md`).

use crate::nameserver::catalog::{Catalog, accounts_of, exceeded};
use crate::storage::metadata::Read;
use dfs_core::quota::{Account, Enforcement, Usage};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// What an upload has stored beyond the file that it replaces. Dropping it ends the charge.
pub(crate) struct Charge {
    catalog: Arc<Catalog>,
    /// The directory, owner and group of the file.
    of: (Ino, u32, u32),
    /// Found with the first charge.
    accounts: Vec<Account>,
    /// The usage of the replaced file; none for a new one.
    replaced: Usage,
    /// The stored bytes, including those that were refused.
    pub(super) received: u64,
    charged: i64,
    /// Other changes of its commit may remove any file.
    is_in_transaction: bool,
}

impl Charge {
    /// For a file with this directory, owner and group, which has the `present` usage.
    pub(crate) fn new(catalog: &Arc<Catalog>, of: (Ino, u32, u32), present: Usage) -> Charge {
        let (catalog, replaced) = (catalog.clone(), present);
        let (accounts, received, charged, is_in_transaction) = Default::default();
        Charge { catalog, of, accounts, replaced, received, charged, is_in_transaction }
    }

    /// Charges a file of `size` bytes that a transaction stores. Which files that removes is not yet
    /// known, so this fails with `QuotaExceeded` only if even an empty account would refuse it.
    pub(crate) fn in_transaction(mut self, store: &dyn Read, size: u64) -> Result<Charge> {
        self.is_in_transaction = true;
        self.reserve(store, size).map(|()| self)
    }

    /// Fails with `QuotaExceeded` if the file is new and a quota has no room for its inode.
    pub(super) fn check_inode(&self, store: &dyn Read) -> Result<()> {
        if self.replaced.inodes > 0 || self.catalog.tables().quotas.is_empty() {
            return Ok(());
        }
        let accounts = accounts_of(store, self.of.0, self.of.1, self.of.2)?;
        let (tables, inode) = (self.catalog.tables(), Usage { inodes: 1, ..Usage::default() });
        let is_full = |account: &Account| {
            let quota = tables.quotas.get(account);
            quota.is_some_and(|it| {
                !it.limits.admit(it.usage, it.usage.plus(inode), Enforcement::Exact)
            })
        };
        accounts.into_iter().find(is_full).map_or(Ok(()), |account| Err(exceeded(account)))
    }

    /// Adds stored bytes. Fails with `QuotaExceeded`.
    pub(super) fn grow(&mut self, store: &dyn Read, bytes: u64) -> Result<()> {
        self.received = self.received.saturating_add(bytes);
        self.reserve(store, 0)
    }

    /// Charges `more` bytes before they are stored. Fails with `QuotaExceeded`.
    pub(super) fn reserve(&mut self, store: &dyn Read, more: u64) -> Result<()> {
        let lacking = (-self.replaced.bytes - self.charged)
            .saturating_add_unsigned(self.received.saturating_add(more));
        if lacking <= 0 || self.catalog.tables().quotas.is_empty() {
            return Ok(());
        }
        if self.accounts.is_empty() {
            self.accounts = accounts_of(store, self.of.0, self.of.1, self.of.2)?;
        }
        self.catalog.charge(&self.accounts, lacking, self.is_in_transaction)?;
        self.charged += lacking;
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.catalog.discharge(&self.accounts, self.charged);
    }
}
