//! Creates a file that a client has already created locally in a delegated directory, together with
//! the first commit of its content or attributes (`docs/internals/design/delegated-directories.md`).

use super::commit::{Commit, near};
use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Flush, Op, Outcome, Txn, Verdict, rules};
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::Credentials;
use dfs_core::attr::{Kind, NewMode};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::name::Name;
use dfs_core::quota::Enforcement;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result, new_inode};

/// A deferred file creation with its first commit.
#[derive(Clone, Debug)]
pub struct MakeFile {
    /// The credentials of the creator. The caller's apply to the commit.
    pub who: Credentials,
    /// Directory.
    pub dir: Ino,
    /// Name, which must be absent.
    pub name: Name,
    /// Permissions.
    pub mode: NewMode,
    /// The creation time; clamped near the server's clock.
    pub at: Timestamp,
    /// The time of the last local change, if known; also clamped.
    pub changed_at: Option<Timestamp>,
    /// The first commit, based on version 0. Its inode is the new file.
    pub commit: Commit,
}

impl MakeFile {
    /// The context with the creator's credentials.
    fn creator_context<'a>(&'a self, cx: &Context<'a>) -> Context<'a> {
        Context { who: &self.who, cookie_key: cx.cookie_key }
    }

    fn commits(&self) -> bool {
        !self.commit.attrs_only || !self.commit.set.is_empty()
    }
}

impl Op for MakeFile {
    constants!(verb = "make", quota_rule = Enforcement::Acknowledged(1));

    fn flush(&self) -> Flush {
        if self.commit.attrs_only { Flush::AsSet } else { self.commit.flush() }
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_name(self.dir, &self.name).attr(self.commit.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let dir = rules::new_name(&self.creator_context(cx), view, self.dir, &self.name)?;
        self.changed_at.map_or(Ok(()), rules::valid_time)?;
        let ino = self.commit.ino;
        rules::check_local_creation(view, (ino, self.at))?;
        let attr = new_inode::plain_child(ino, Kind::File, self.mode, &dir, &self.who, self.at);
        self.commit.check_on(cx, view, &Inode { attr, unit: STRIPE_UNIT })?;
        Ok(Verdict::Change(rules::names_items(self.dir, &[&self.name])))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let at = near(self.at, txn.now);
        let made = Some((self.commit.ino, at));
        let node = NewNode { made, ..NewNode::new(Kind::File, self.mode) };
        let made = node.make(&self.creator_context(cx), txn, self.dir, &self.name)?;
        if !self.commits() {
            return Ok(made);
        }
        // The creator has already seen this timestamp.
        let now = self.changed_at.map_or(txn.now, |changed| near(changed, txn.now).max(at));
        let mut then = Txn { now, store: txn.store, batch: txn.batch, numbers: txn.numbers };
        let object = self.commit.effect(cx, &mut then)?.object;
        Ok(Outcome { object, ..made })
    }
}
