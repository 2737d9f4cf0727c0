//! Removes all persistent locks of a file, regardless of their owners and hold counts.

use super::intents::Intents;
use super::{Context, Flush, Op, Outcome, Txn, Verdict, holders};
use crate::nameserver::resolve::PERSISTENT_LOCK_XATTR;
use crate::storage::metadata::Read;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::{Code, FsError, Ino, Result};

/// Breaks the persistent locks of a file. Fails with `Invalid` if it has none.
///
/// It checks no permissions: the API admits only administrators.
#[derive(Clone, Debug)]
pub struct BreakLocks {
    /// The file.
    pub ino: Ino,
}

impl Op for BreakLocks {
    fn verb(&self) -> &'static str {
        "break_locks"
    }

    fn flush(&self) -> Flush {
        Flush::Always
    }

    fn grows(&self) -> bool {
        false
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, _: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        if holders(view, self.ino)?.0.is_empty() {
            let text = format!("inode {} has no persistent lock", self.ino);
            return Err(FsError::new(Code::Invalid, text));
        }
        Ok(Verdict::Change(Vec::new()))
    }

    fn effect(&self, _: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.batch.xattrs.insert((self.ino, PERSISTENT_LOCK_XATTR.to_vec()), None);
        Ok(Outcome::default())
    }
}
