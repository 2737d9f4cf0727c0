//! Operations that wrap another operation, to add a [`Precondition`] or the client's time.

use super::{Commit, Context, Flush, Op, Outcome, Precondition, Txn, Verdict, rules};
use crate::nameserver::resolve::{self, Place};
use crate::storage::metadata::Read;
use dfs_core::access::WRITE;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::name::Name;
use dfs_core::quota::Enforcement;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// Implements the listed methods of [`Op`] by calling those of a field.
macro_rules! delegate {
    ($op:ident: $($method:ident),+) => { $(delegate!($op.$method);)+ };
    ($op:ident.verb) => { delegate!($op.verb() -> &'static str); };
    ($op:ident.flush) => { delegate!($op.flush() -> Flush); };
    ($op:ident.grows) => { delegate!($op.grows() -> bool); };
    ($op:ident.quota_rule) => { delegate!($op.quota_rule() -> Enforcement); };
    ($op:ident.acknowledged_at) => { delegate!($op.acknowledged_at() -> Option<Timestamp>); };
    ($op:ident.intents) => {
        delegate!($op.intents(cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>>);
    };
    ($op:ident.displaced) => {
        delegate!($op.displaced(cx: &Context<'_>, view: &dyn Read) -> Result<Vec<Ino>>);
    };
    ($op:ident.check) => {
        delegate!($op.check(cx: &Context<'_>, view: &dyn Read) -> Result<Verdict>);
    };
    ($op:ident.effect) => {
        delegate!($op.effect(cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome>);
    };
    ($op:ident.$method:ident($($arg:ident: $kind:ty),*) -> $result:ty) => {
        fn $method(&self, $($arg: $kind),*) -> $result {
            self.$op.$method($($arg),*)
        }
    };
}

/// Runs a removal only if the entry is unchanged; fails with `StaleVersion` otherwise.
#[derive(Clone, Debug)]
pub struct ConditionalRemove<T> {
    /// The removal. Its intents must cover the entry's inode.
    pub op: T,
    /// Its directory.
    pub dir: Ino,
    /// Its name.
    pub name: Name,
    /// The expected inode; `None` matches any.
    pub ino: Option<Ino>,
    /// The expected content version; `None` matches any.
    pub version: Option<u64>,
}

impl<T: Op> Op for ConditionalRemove<T> {
    delegate!(op: verb, flush, grows, intents, displaced, effect);

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let found = rules::named(cx, view, self.dir, &self.name)?;
        let required = [self.ino.map(Precondition::Inode), self.version.map(Precondition::Version)];
        if !required.iter().flatten().all(|precondition| precondition.holds(&found)) {
            fail!(StaleVersion, "{} has changed: it is version {}", self.name, found.content_ver);
        }
        self.op.check(cx, view)
    }
}

/// A removal or rename that fails with `Stale` if its name leads to another inode than its client
/// saw there (`docs/internals/design/delegated-directories.md`).
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct ExpectedInode<O> {
    /// The change, whose intents cover the name.
    pub op: O,
    pub dir: Ino,
    pub name: Name,
    /// `None` accepts any inode.
    pub ino: Option<Ino>,
}

impl<O: Op> Op for ExpectedInode<O> {
    delegate!(op: verb, flush, grows, quota_rule, acknowledged_at, intents, displaced, effect);

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let verdict = self.op.check(cx, view)?;
        let Some(expected) = self.ino else { return Ok(verdict) };
        if Precondition::Inode(expected).holds(&rules::named(cx, view, self.dir, &self.name)?) {
            return Ok(verdict);
        }
        let text = format!("{}: '{}' is no longer inode {expected}", self.verb(), self.name);
        Err(FsError::new(Code::Stale, text))
    }
}

/// A commit that fails with `StaleVersion` if its file has lost its name, and with `AccessDenied`
/// if the caller may no longer write it. A change of either needs the commit's intent on the file.
#[doc(hidden)]
pub struct AtPath {
    pub(crate) commit: Commit,
    pub(crate) place: Place,
}

/// The error of an upload whose target has changed.
pub fn target_changed() -> FsError {
    let text = "the file was renamed, replaced or removed during the upload; nothing was changed";
    FsError::new(Code::StaleVersion, text)
}

impl Op for AtPath {
    delegate!(commit: verb, flush, intents, effect);

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let required = Precondition::Inode(self.commit.ino);
        let found = self.place.find(cx, view)?.filter(|found| required.holds(found));
        resolve::demand(cx, view, &found.ok_or_else(target_changed)?, WRITE)?;
        self.commit.check(cx, view)
    }
}

/// A change of extended attributes with the time that programs were shown
/// (`docs/internals/design/delegated-directories.md`).
#[derive(Clone, Debug)]
pub struct Backdated<O> {
    /// The change.
    pub op: O,
    /// Its time, if the client has applied it; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl<O: Op> Op for Backdated<O> {
    delegate!(op: verb, grows, intents, check);

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        self.op.effect(cx, txn)
    }
}
