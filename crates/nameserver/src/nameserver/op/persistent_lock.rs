//! Takes, releases and breaks persistent locks. The holders are stored in the file's xattr table,
//! under a name that users cannot set.

use super::intents::Intents;
use super::{Context, Flush, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve::{self, PERSISTENT_LOCK_XATTR};
pub use crate::storage::metadata::number_names::PERSISTENT_LOCKS_USED_KEY;
use crate::storage::metadata::{Read, codec};
use dfs_core::access::{READ, WRITE};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::persistent_lock::{Holder, Holders, Owner};
use dfs_core::{Code, FsError, Ino, Result};

/// Takes or releases a persistent lock. Fails with `WouldBlock` on a conflict, or with `Fenced` if
/// the owner has no lock to release.
#[derive(Clone, Debug)]
pub struct SetPersistentLock {
    /// The file.
    pub ino: Ino,
    /// The lock owner.
    pub owner: Owner,
    /// `Some(true)` locks for writing, `Some(false)` for reading, and `None` unlocks.
    pub write: Option<bool>,
}

/// The holders of a file's persistent lock.
pub fn holders(view: &dyn Read, ino: Ino) -> Result<Holders> {
    let rows = view.xattrs(ino)?;
    let row = rows.iter().find(|(name, _)| name == PERSISTENT_LOCK_XATTR);
    row.map_or(Ok(Holders::default()), |(_, row)| codec::persistent_lock::load(row))
}

impl SetPersistentLock {
    /// The holders after the operation.
    fn changed(&self, view: &dyn Read) -> Result<Holders> {
        let mut holders = holders(view, self.ino)?;
        match self.write {
            Some(write) => {
                holders.take(&self.owner, write).map_err(|other| lock_conflict(self.ino, other))?
            }
            None if holders.release(&self.owner) => {}
            None => {
                let text = format!(
                    "cannot unlock inode {}: '{}' holds no persistent lock on it; the lock was \
                     never taken, was already released, or was broken by an administrator",
                    self.ino, self.owner.client
                );
                return Err(FsError::new(Code::Fenced, text));
            }
        }
        Ok(holders)
    }
}

/// The error for a request that conflicts with the lock of `other`.
pub fn lock_conflict(ino: Ino, other: &Holder) -> FsError {
    let Owner { uid, client } = &other.owner;
    FsError::new(Code::WouldBlock, format!("inode {ino} is locked by '{client}' of user {uid}"))
}

impl Op for SetPersistentLock {
    fn verb(&self) -> &'static str {
        if self.write.is_some() { "lock_file" } else { "unlock_file" }
    }

    fn grows(&self) -> bool {
        self.write.is_some()
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        if let Some(write) = self.write {
            let attr = resolve::attr(view, self.ino)?;
            resolve::demand_file(&attr)?;
            resolve::demand(cx, view, &attr, if write { WRITE } else { READ })?;
        }
        self.changed(view)?;
        Ok(Verdict::Change(Vec::new()))
    }

    fn effect(&self, _: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let holders = self.changed(&txn.view())?;
        let row = (!holders.0.is_empty()).then(|| codec::persistent_lock::store(holders));
        txn.batch.xattrs.insert((self.ino, PERSISTENT_LOCK_XATTR.to_vec()), row);
        if txn.view().number(PERSISTENT_LOCKS_USED_KEY)?.is_none() {
            txn.batch.numbers.insert(PERSISTENT_LOCKS_USED_KEY.into(), 1);
        }
        Ok(Outcome::default())
    }
}

/// Removes all persistent locks of a file, whatever their owners and hold counts. Fails with
/// `Invalid` if it has none. It checks no permissions: the API admits only administrators.
#[derive(Clone, Debug)]
pub struct BreakLocks {
    /// The file.
    pub ino: Ino,
}

impl Op for BreakLocks {
    constants!(verb = "break_locks", flush = Flush::Always, grows = false);

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, _: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        if holders(view, self.ino)?.0.is_empty() {
            fail!(Invalid, "inode {} has no persistent lock", self.ino);
        }
        Ok(Verdict::Change(Vec::new()))
    }

    fn effect(&self, _: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.batch.xattrs.insert((self.ino, PERSISTENT_LOCK_XATTR.to_vec()), None);
        Ok(Outcome::default())
    }
}
