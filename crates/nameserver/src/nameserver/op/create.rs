//! Creates a regular file, or finds the one that is there (open(2) with `O_CREAT`).

use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::attr::{Kind, NewMode};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::{Ino, Result};

/// Creates a regular file, or returns the existing entry.
#[derive(Clone, Debug)]
pub struct Create {
    /// Directory.
    pub dir: Ino,
    /// Name.
    pub name: Name,
    /// Permissions.
    pub mode: NewMode,
    /// Fail with `Exists` if the name exists (`O_EXCL`). Otherwise the existing inode is returned,
    /// whatever its kind; opening it is a separate request.
    pub exclusive: bool,
}

impl Op for Create {
    constants!(verb = "create");

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_name(self.dir, &self.name).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        if !self.exclusive
            && let Some(object) = resolve::lookup(cx, view, self.dir, &self.name)?
        {
            let dir = Some(resolve::attr(view, self.dir)?);
            return Ok(Verdict::Done(Outcome { object: Some(object), dir, ..Outcome::default() }));
        }
        rules::new_name(cx, view, self.dir, &self.name)?;
        Ok(Verdict::Change(rules::names_items(self.dir, &[&self.name])))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        NewNode::new(Kind::File, self.mode).make(cx, txn, self.dir, &self.name)
    }
}
