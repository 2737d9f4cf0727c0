//! Removes an empty directory (rmdir(2)).

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// Removes a directory. Its inode stays with `nlink` 0 until `FreeOrphan`, and accepts no entries.
#[derive(Clone, Debug)]
pub struct Rmdir {
    /// The parent directory.
    pub dir: Ino,
    /// The name. Fails with `NotDirectory` if it is not a directory.
    pub name: Name,
    /// The time at which the client applied it locally, if it did; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl Op for Rmdir {
    fn verb(&self) -> &'static str {
        "rmdir"
    }

    fn grows(&self) -> bool {
        false
    }

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        let mut intents = Intents::of_name(self.dir, &self.name);
        if let Some(child) = resolve::entry(cx.cookie_key, view, self.dir, &self.name)? {
            intents = intents.removed_dir(child.ino);
        }
        Ok(intents.done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let child = rules::named(cx, view, self.dir, &self.name)?;
        rules::removable(cx, view, &resolve::attr(view, self.dir)?, &child)?;
        rules::of_kind(&child, true)?;
        rules::empty(&child)?;
        let mut items = rules::names_items(self.dir, &[&self.name]);
        items.push(rules::unlink_item(&child));
        Ok(Verdict::Change(items))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.happened(self.at);
        let removed = txn.remove_name(cx, self.dir, &self.name)?;
        let object = txn.drop_link(removed.ino)?;
        let dir = txn.names_changed(self.dir)?;
        Ok(Outcome { object: Some(object), dir: Some(dir), ..Outcome::default() })
    }
}
