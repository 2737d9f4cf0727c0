//! Changes mode, owner, group and times (chmod(2), chown(2), utimensat(2)). A new size is content
//! and goes through `Truncate`.

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, attributes};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::attr::SetAttr;
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// Changes the attributes of an inode, except its size.
#[derive(Clone, Debug)]
pub struct SetAttributes {
    /// The inode, which may be unlinked.
    pub ino: Ino,
    /// What to change; a size fails with `Invalid`. If empty, the current attributes are returned.
    pub set: SetAttr,
    /// Permission to write was checked when the handle was opened; counts for `drop_suid` and for
    /// times set to now.
    pub opened: bool,
    /// The time at which the client applied it locally, if it did; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl Op for SetAttributes {
    constants!(verb = "setattr", grows = false);

    fn only_sets_attributes(&self) -> bool {
        true
    }

    fn sets_owner(&self) -> bool {
        self.set.uid.is_some() || self.set.gid.is_some()
    }

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let attr = resolve::attr(view, self.ino)?;
        require!(self.set.size.is_none(), Invalid, "use truncate to change the size");
        if self.set.is_empty() {
            return Ok(Verdict::Done(Outcome::of(attr)));
        }
        attributes::permit(cx, view, &attr, &self.set, self.opened)?;
        Ok(Verdict::Change(vec![Item::Attr { ino: self.ino }]))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        let mut row = txn.inode(self.ino)?;
        attributes::change(cx, txn, &mut row, &self.set, false)?;
        Ok(Outcome::of(txn.put_changed(row)))
    }
}
