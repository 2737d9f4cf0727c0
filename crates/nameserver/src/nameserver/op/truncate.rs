//! Changes the size of a file, and attributes with it (truncate(2)): a commit without extents.

use super::install::{NewContent, demand_size};
use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, attributes};
use crate::nameserver::resolve;
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::Privilege;
use dfs_core::attr::SetAttr;
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::{Ino, Result};

/// Sets the size of a file. If the size is unchanged, only the times change, not the version.
#[derive(Clone, Debug)]
pub struct Truncate {
    /// File. A directory fails with `IsDirectory`, anything else with `Invalid`.
    pub ino: Ino,
    /// New size in bytes; over 2^63-1 fails with `FileTooBig`.
    pub size: u64,
    /// Attribute changes to apply as well; its size is ignored.
    pub set: SetAttr,
    /// Permission to write was checked when the handle was opened (ftruncate(2)).
    pub opened: bool,
}

impl Truncate {
    /// The content change, if there is one.
    fn content(&self, row: &Inode) -> Option<NewContent> {
        let min_size = self.size.min(row.attr.size);
        (self.size != row.attr.size).then(|| NewContent {
            min_size,
            size: self.size,
            changes: Vec::new(),
        })
    }
}

impl Op for Truncate {
    constants!(verb = "truncate", grows = false);

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let row = resolve::inode(view, self.ino)?;
        resolve::demand_file(&row.attr)?;
        // With the size, so that write permission is checked.
        let set = SetAttr { size: Some(self.size), ..self.set };
        attributes::permit(cx, view, &row.attr, &set, self.opened)?;
        demand_size(self.size)?;
        let item = self.content(&row).map_or(Item::Attr { ino: self.ino }, |new| new.item(&row));
        Ok(Verdict::Change(vec![item]))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let mut row = txn.inode(self.ino)?;
        if let Some(content) = self.content(&row) {
            content.install(txn, &mut row)?;
        }
        row.attr.mtime = txn.now;
        let drop_suid = self.set.drop_suid || !cx.who.has_privilege_on(Privilege::SetId, &row.attr);
        attributes::change(cx, txn, &mut row, &SetAttr { drop_suid, ..self.set }, true)?;
        Ok(Outcome::of(txn.put_changed(row)))
    }
}
