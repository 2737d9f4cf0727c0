//! Conditional removal of a directory entry.

use super::{Context, Flush, Op, Outcome, Txn, Verdict, rules};
use crate::storage::metadata::Read;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};

/// Runs a removal only if the entry is unchanged; fails with `StaleVersion` otherwise.
#[derive(Clone, Debug)]
pub struct Exactly<T> {
    /// The removal. Its intents must cover the entry's inode.
    pub op: T,
    /// Its directory.
    pub dir: Ino,
    /// Its name.
    pub name: Name,
    /// The expected inode; `None` matches any.
    pub ino: Option<Ino>,
    /// The expected content version; `None` matches any.
    pub version: Option<u64>,
}

impl<T: Op> Op for Exactly<T> {
    fn verb(&self) -> &'static str {
        self.op.verb()
    }

    fn flush(&self) -> Flush {
        self.op.flush()
    }

    fn grows(&self) -> bool {
        self.op.grows()
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.op.intents(cx, view)
    }

    fn displaced(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<Ino>> {
        self.op.displaced(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let found = rules::named(cx, view, self.dir, &self.name)?;
        let is_seen = self.ino.is_none_or(|ino| ino == found.ino)
            && self.version.is_none_or(|version| version == found.content_ver);
        if !is_seen {
            let text = format!("{} has changed: it is version {}", self.name, found.content_ver);
            return Err(FsError::new(Code::StaleVersion, text));
        }
        self.op.check(cx, view)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.op.effect(cx, txn)
    }
}
