//! Creates a symbolic link (symlink(2)).

use super::commit::near;
use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::storage::metadata::Read;
use dfs_core::attr::Kind;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::limits::SYMLINK_MAX;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// Creates a symbolic link.
#[derive(Clone, Debug)]
pub struct Symlink {
    /// Directory.
    pub dir: Ino,
    /// Name.
    pub name: Name,
    /// The target: 1 to 4095 bytes without NUL, otherwise uninterpreted. An empty one fails with
    /// `NotFound`, a longer one with `NameTooLong`.
    pub target: Vec<u8>,
}

impl Op for Symlink {
    constants!(verb = "symlink");

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_name(self.dir, &self.name).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        require!(!self.target.is_empty(), NotFound, "empty target of a symbolic link");
        if self.target.len() > SYMLINK_MAX {
            let text =
                format!("target of {} bytes is longer than {SYMLINK_MAX}", self.target.len());
            return Err(FsError::new(Code::NameTooLong, text));
        }
        require!(!self.target.contains(&0), Invalid, "target of a symbolic link contains NUL");
        rules::new_name(cx, view, self.dir, &self.name)?;
        Ok(Verdict::Change(rules::names_items(self.dir, &[&self.name])))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.node().make(cx, txn, self.dir, &self.name)
    }
}

impl Symlink {
    fn node(&self) -> NewNode<'_> {
        NewNode { link_target: &self.target, ..NewNode::new(Kind::Symlink, 0o777.into()) }
    }
}

/// A symbolic link that the client has already created locally
/// (`docs/internals/design/delegated-directories.md`).
#[derive(Clone, Debug)]
pub struct MakeSymlink {
    /// The link.
    pub link: Symlink,
    /// Its preallocated inode number.
    pub ino: Ino,
    /// The time of the local creation; clamped near the server's clock.
    pub at: Timestamp,
}

impl Op for MakeSymlink {
    fn verb(&self) -> &'static str {
        self.link.verb()
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.link.intents(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let verdict = self.link.check(cx, view)?;
        rules::check_local_creation(view, (self.ino, self.at)).map(|()| verdict)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let made = Some((self.ino, near(self.at, txn.now)));
        NewNode { made, ..self.link.node() }.make(cx, txn, self.link.dir, &self.link.name)
    }
}
