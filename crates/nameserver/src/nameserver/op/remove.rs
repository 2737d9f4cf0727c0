//! Removes a directory entry (unlink(2) and rmdir(2)).

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// Removes an entry. An inode that loses its last link stays with `nlink` 0 until `FreeOrphan`.
#[derive(Clone, Debug)]
pub struct Unlink {
    /// Directory.
    pub dir: Ino,
    /// The name. Fails with `IsDirectory` if it is a directory.
    pub name: Name,
    /// The time at which the client applied it locally, if it did; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl Op for Unlink {
    constants!(verb = "unlink", grows = false);

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        let mut intents = Intents::of_name(self.dir, &self.name);
        if let Some(child) = resolve::entry(cx.cookie_key, view, self.dir, &self.name)? {
            intents = intents.attr(child.ino);
        }
        Ok(intents.done())
    }

    fn displaced(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<Ino>> {
        let entry = resolve::entry(cx.cookie_key, view, self.dir, &self.name)?;
        Ok(entry.map(|entry| entry.ino).into_iter().collect())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        check(cx, view, self.dir, &self.name, false)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        remove(cx, txn, self.dir, &self.name)
    }
}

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
    constants!(verb = "rmdir", grows = false);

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
        check(cx, view, self.dir, &self.name, true)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        remove(cx, txn, self.dir, &self.name)
    }
}

fn check(
    cx: &Context<'_>,
    view: &dyn Read,
    dir: Ino,
    name: &Name,
    is_dir: bool,
) -> Result<Verdict> {
    let child = rules::named(cx, view, dir, name)?;
    rules::removable(cx, view, &resolve::attr(view, dir)?, &child)?;
    rules::of_kind(&child, is_dir)?;
    rules::empty(&child)?;
    let mut items = rules::names_items(dir, &[name]);
    items.push(rules::unlink_item(&child));
    Ok(Verdict::Change(items))
}

fn remove(cx: &Context<'_>, txn: &mut Txn<'_>, dir: Ino, name: &Name) -> Result<Outcome> {
    let removed = txn.remove_name(cx, dir, name)?;
    let object = txn.drop_link(removed.ino)?;
    let dir = txn.names_changed(dir)?;
    Ok(Outcome { object: Some(object), dir: Some(dir), ..Outcome::default() })
}
