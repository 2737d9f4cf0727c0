//! Creates a file without a name (open(2) with `O_TMPFILE`), and gives it its first one.
//!
//! Until then it is an orphan: it is freed when no session has it open.

use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Link, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::attr::{Kind, NewMode};
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::{Ino, Result};

/// Creates a regular file with no links. The directory is not changed.
#[derive(Clone, Debug)]
pub struct CreateUnnamed {
    /// The directory that decides the permission, the group and the access control list.
    pub dir: Ino,
    /// Permissions.
    pub mode: NewMode,
}

impl Op for CreateUnnamed {
    constants!(verb = "create");

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::default().attr_shared(self.dir).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        resolve::demand_writable(cx, view, &resolve::search(cx, view, self.dir)?)?;
        Ok(Verdict::Change(Vec::new()))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let object = Some(NewNode::new(Kind::File, self.mode).create(cx, txn, self.dir, false)?);
        Ok(Outcome { object, created: true, ..Outcome::default() })
    }
}

/// As [`Link`], but the owner of a regular file may also give it its first name.
#[derive(Clone, Debug)]
pub struct LinkUnnamed(pub Link);

impl Op for LinkUnnamed {
    fn verb(&self) -> &'static str {
        self.0.verb()
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.0.intents(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let Link { ino, dir, name, .. } = &self.0;
        let file = resolve::attr(view, *ino)?;
        if file.nlink > 0 || file.kind != Kind::File {
            return self.0.check(cx, view);
        }
        rules::new_name(cx, view, *dir, name)?;
        if !cx.who.owns(&file) {
            fail!(NotPermitted, "only the owner of inode {ino} may give it its first name");
        }
        let mut items = rules::names_items(*dir, &[name]);
        items.push(Item::Attr { ino: *ino });
        Ok(Verdict::Change(items))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.0.effect(cx, txn)
    }
}
