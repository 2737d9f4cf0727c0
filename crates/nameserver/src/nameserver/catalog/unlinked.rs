//! Quotas for files without a name (`docs/internals/design/quotas.md`).
//!
//! Such a file is not part of any usage, so that a removal makes room immediately. Those that grow
//! share what their quotas have left.

use super::{Catalog, accounts_of_file};
use crate::storage::metadata::Read;
use dfs_core::attr::Attr;
use dfs_core::quota::{Account, Enforcement, Usage};
use dfs_core::{FsError, Ino, Result};
use std::collections::BTreeMap;

/// Ends the message of a refusal that other files cause. Only this tells a user where the room is.
const BY_OTHERS: &str = " together with other removed files that are still open";

/// The accounts and the stored bytes of a file.
#[derive(Debug)]
pub(in crate::nameserver) struct Charge(Vec<Account>, i64);

/// The files that have grown without a name.
#[derive(Debug, Default)]
pub(in crate::nameserver) struct Unlinked {
    files: BTreeMap<Ino, Charge>,
    totals: BTreeMap<Account, i128>,
    /// Counts the refusals that the close of another file can end.
    pub(in crate::nameserver) refusals: u64,
}

impl Unlinked {
    /// Sets or ends the charge of a file, and returns the previous one.
    pub fn replace(&mut self, ino: Ino, new: Option<Charge>) -> Option<Charge> {
        let old = self.files.remove(&ino);
        for (charge, sign) in [(&old, -1), (&new, 1)] {
            let Some(Charge(accounts, bytes)) = charge else { continue };
            for account in accounts {
                let total = self.totals.remove(account).unwrap_or(0) + sign * i128::from(*bytes);
                self.totals.extend((total != 0).then_some((*account, total)));
            }
        }
        self.files.extend(new.map(|new| (ino, new)));
        old
    }

    /// Ends the charges of closed files. Returns whether there were any.
    pub fn release(&mut self, is_open: impl Fn(Ino) -> bool) -> bool {
        let closed = Vec::from_iter(self.files.keys().copied().filter(|ino| !is_open(*ino)));
        for ino in &closed {
            self.replace(*ino, None);
        }
        !closed.is_empty()
    }

    fn bytes_of_others(&self, ino: Ino, account: &Account) -> i64 {
        let own = self.files.get(&ino).filter(|own| own.0.contains(account)).map_or(0, |own| own.1);
        i64::try_from(self.totals.get(account).unwrap_or(&0) - i128::from(own)).unwrap_or(i64::MAX)
    }
}

impl Catalog {
    /// Fails with `QuotaExceeded` unless a file without a name may grow to a total of `bytes`.
    pub(super) fn admit_unlinked(&self, ino: Ino, accounts: &[Account], bytes: i64) -> Result<()> {
        self.admit(accounts, |_, _| bytes)?;
        let mut unlinked = self.unlinked();
        let total =
            |account: &Account, _| unlinked.bytes_of_others(ino, account).saturating_add(bytes);
        let admitted = self.admit(accounts, total);
        unlinked.refusals += u64::from(admitted.is_err());
        admitted.map_err(|error| FsError::new(error.code, error.message + BY_OTHERS))
    }

    /// The charge of a file after it has changed from `old` to `new`. Fails with `QuotaExceeded`.
    pub(in crate::nameserver) fn unlinked_charge(
        &self,
        view: &dyn Read,
        old: &Attr,
        new: Option<&Attr>,
        rule: Enforcement,
    ) -> Result<Option<Charge>> {
        let Some(new) = new.filter(|new| new.nlink == 0) else { return Ok(None) };
        let grows = new.blocks > old.blocks && rule != Enforcement::Exempt;
        if !grows && !self.unlinked().files.contains_key(&new.ino) {
            return Ok(None);
        }
        let (accounts, bytes) = (accounts_of_file(view, new)?, Usage::of(new).bytes);
        if grows {
            self.admit_unlinked(new.ino, &accounts, bytes)?;
        }
        Ok(Some(Charge(accounts, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_follow_growth_a_new_owner_and_the_close() {
        let (mut unlinked, users) = (Unlinked::default(), [1, 2].map(Account::User));
        for (ino, user, bytes) in [(5, 0, 10), (6, 0, 20), (6, 0, 30), (7, 0, 1), (7, 1, 1)] {
            unlinked.replace(Ino(ino), Some(Charge(vec![users[user]], bytes)));
        }
        assert_eq!(users.map(|user| unlinked.bytes_of_others(Ino(5), &user)), [30, 1]);
        assert!(!unlinked.release(|_| true));
        assert!(unlinked.release(|ino| ino == Ino(5)));
        assert_eq!(unlinked.totals, [(users[0], 10)].into());
    }
}
