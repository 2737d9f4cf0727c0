//! Restricts a change of a name to the inode that its client saw there
//! (`docs/internals/design/delegated-directories.md`).

use super::{Context, Flush, Op, Outcome, Txn, Verdict, rules};
use crate::storage::metadata::Read;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::quota::Enforcement;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// A removal or rename that fails with `Stale` if its name leads to another inode.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedInode<O> {
    /// The change, whose intents cover the name.
    pub(crate) op: O,
    pub(crate) dir: Ino,
    pub(crate) name: Name,
    /// `None` accepts any inode.
    pub(crate) ino: Option<Ino>,
}

impl<O: Op> Op for ExpectedInode<O> {
    fn verb(&self) -> &'static str {
        self.op.verb()
    }

    fn flush(&self) -> Flush {
        self.op.flush()
    }

    fn grows(&self) -> bool {
        self.op.grows()
    }

    fn quota_rule(&self) -> Enforcement {
        self.op.quota_rule()
    }

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.op.acknowledged_at()
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.op.intents(cx, view)
    }

    fn displaced(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<Ino>> {
        self.op.displaced(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let verdict = self.op.check(cx, view)?;
        let Some(expected) = self.ino else { return Ok(verdict) };
        if rules::named(cx, view, self.dir, &self.name)?.ino == expected {
            return Ok(verdict);
        }
        let text = format!("{}: '{}' is no longer inode {expected}", self.verb(), self.name);
        Err(FsError::new(Code::Stale, text))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.op.effect(cx, txn)
    }
}
