//! Replaces part of a stripe with one object that has the same bytes (PROTOCOL 4.2 "Compaction").
//! Content and version are unchanged, so no invalidation is needed.

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve;
use crate::storage::metadata::{Read, Stripe};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::extent::{self, ObjectName, compaction};
use dfs_core::quota::Enforcement;
use dfs_core::{Code, FsError, Ino, Result};

/// Points the extents that were copied at the new object.
#[derive(Clone, Debug)]
pub struct Compact {
    /// File.
    pub ino: Ino,
    /// Index of the stripe.
    pub index: u64,
    /// The extents that were copied. Those overwritten since keep their new data, so that a
    /// continuously written file is still compacted. `StaleVersion` if all were overwritten.
    pub read: Stripe,
    /// The object that holds the extents of `read` back to back.
    pub object: ObjectName,
}

impl Compact {
    /// The stripe before and after the replacement.
    fn records(&self, view: &dyn Read) -> Result<(Stripe, Stripe)> {
        let mut found = view.stripes(self.ino, self.index, self.index)?;
        let now = found.pop().map(|(_, stripe)| stripe).unwrap_or_default();
        let size = resolve::inode(view, self.ino)?.attr.size;
        let new = extent::cut(&compaction::replace(&now, &self.read, self.object), size);
        if new != now {
            return Ok((now, new));
        }
        let text = format!("stripe {} of inode {} has changed", self.index, self.ino);
        Err(FsError::new(Code::StaleVersion, text))
    }
}

impl Op for Compact {
    constants!(verb = "compact", grows = false, quota_rule = Enforcement::Exempt);

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, _: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        self.records(view)?;
        Ok(Verdict::Change(Vec::new()))
    }

    fn effect(&self, _: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        // It runs without intents, so that it delays no writer: only the record decides.
        let (now, record) = self.records(&txn.view())?;
        let mut row = txn.inode(self.ino)?;
        // Filled holes take space; that is no change of the file, so `attr_ver` stays.
        row.attr.blocks += extent::blocks(&record);
        row.attr.blocks -= extent::blocks(&now);
        let object = Some(row.attr.clone());
        txn.put(row);
        txn.batch.stripes.insert((self.ino, self.index), Some(record));
        Ok(Outcome { object, ..Outcome::default() })
    }
}
