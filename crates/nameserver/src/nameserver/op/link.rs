//! Gives an inode one more name (link(2)). A symbolic link is linked itself, not followed.

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::access::{READ, WRITE};
use dfs_core::attr::{Attr, Kind, S_ISGID, S_ISUID, S_IXGRP};
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// Creates a hard link.
#[derive(Clone, Debug)]
pub struct Link {
    /// Inode to link; a directory fails with `NotPermitted`, an unlinked inode with `NotFound`.
    pub ino: Ino,
    /// Directory of the new name.
    pub dir: Ino,
    /// New name.
    pub name: Name,
    /// The time at which the client applied it locally, if it did; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl Op for Link {
    constants!(verb = "link");

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_name(self.dir, &self.name).attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let child = resolve::attr(view, self.ino)?;
        let dir = rules::absent_name(cx, view, self.dir, &self.name)?;
        demand_safe_source(cx, view, &child)?;
        resolve::demand_writable(cx, view, &dir)?;
        require!(child.kind != Kind::Directory, NotPermitted, "{} is a directory", self.ino);
        require!(child.nlink != 0, NotFound, "inode {} was unlinked", self.ino);
        rules::check_link_limit(&child)?;
        let mut items = rules::names_items(self.dir, &[&self.name]);
        items.push(Item::Attr { ino: self.ino });
        Ok(Verdict::Change(items))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        let object = txn.change(self.ino, |attr| attr.nlink += 1)?;
        txn.set_name(cx, self.dir, &self.name, &object)?;
        let dir = txn.names_changed(self.dir)?;
        Ok(Outcome { object: Some(object), dir: Some(dir), ..Outcome::default() })
    }
}

/// The rule of `fs.protected_hardlinks` (proc_sys_fs(5)): a caller that does not own the inode may
/// link only a regular file that it can read and write and that runs without set-ID privileges.
pub(crate) fn may_link(cx: &Context<'_>, view: &dyn Read, attr: &Attr) -> Result<bool> {
    let is_set_id =
        attr.mode & S_ISUID != 0 || attr.mode & (S_ISGID | S_IXGRP) == S_ISGID | S_IXGRP;
    let is_plain = attr.kind == Kind::File && !is_set_id;
    Ok(cx.who.owns(attr) || is_plain && resolve::permits(cx, view, attr, READ | WRITE)?)
}

fn demand_safe_source(cx: &Context<'_>, view: &dyn Read, attr: &Attr) -> Result<()> {
    if may_link(cx, view, attr)? {
        return Ok(());
    }
    let text = format!("user {} may not link inode {} of another user", cx.who.uid, attr.ino);
    Err(FsError::new(Code::NotPermitted, text))
}
