//! Creates a directory (mkdir(2)), which the client may already have created locally
//! (`docs/internals/design/delegated-directories.md`).

use super::commit::near;
use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::storage::metadata::Read;
use dfs_core::attr::{Kind, MKDIR_MODE, NewMode};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// Creates a directory.
#[derive(Clone, Debug)]
pub struct Mkdir {
    /// Directory to create it in.
    pub dir: Ino,
    /// Name.
    pub name: Name,
    /// Permissions.
    pub mode: NewMode,
    /// The inode number and time of a local creation. The time is clamped near the server's clock.
    pub made: Option<(Ino, Timestamp)>,
}

impl Op for Mkdir {
    constants!(verb = "mkdir");

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_name(self.dir, &self.name).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let dir = rules::new_name(cx, view, self.dir, &self.name)?;
        rules::check_link_limit(&dir)?;
        self.made.map_or(Ok(()), |made| rules::check_local_creation(view, made))?;
        Ok(Verdict::Change(rules::names_items(self.dir, &[&self.name])))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let mode = NewMode { mode: self.mode.mode & MKDIR_MODE, ..self.mode };
        let made = self.made.map(|(ino, at)| (ino, near(at, txn.now)));
        let node = NewNode { made, ..NewNode::new(Kind::Directory, mode) };
        node.make(cx, txn, self.dir, &self.name)
    }
}
