//! The path API: file operations for clients without a mount, shared by every protocol that offers
//! them.
//!
//! Each call opens an ephemeral session, resolves its paths, and runs ordinary name server
//! operations, so it obeys the same permissions, leases and invalidations as a mount. Timed locks
//! are the only state that this module keeps between calls.

mod accounts;
mod callbacks;
mod change;
mod conditional;
mod copy;
mod digests;
mod errors;
mod fetch;
mod history;
mod list;
mod names;
mod persistent_locks;
mod quotas;
mod resumable;
mod store;
mod strict;
mod table;
mod timed_locks;
mod transaction;
mod watch;

pub use callbacks::{Callback, FetchedVersions};
pub use conditional::{ExpectedEntry, Xattrs};
pub use digests::Digests;
#[doc(hidden)]
pub use fetch::RECHECK_EVERY;
pub use fetch::{Fetched, HeldVersion};
pub use history::{Listed, Purged, RestoreSource, Restored, TrashedName, Version};
#[doc(hidden)]
pub use history::{PurgePreview, RestoreReport};
pub use list::{Filter, Page, Step};
pub use names::paths_to;
pub use quotas::{EntryUsage, ListedQuota};
pub use resumable::{Base, ResumableSource};
pub use store::{Source, StoreOptions, UploadSource};
pub use timed_locks::TimedLock;
pub use transaction::{Budget, Part, Parts};
pub use watch::{Found, WatchEvent};

pub use crate::nameserver::data::stream::Piece;
pub use crate::nameserver::resolve::Place;

#[doc(hidden)]
pub use {
    ExpectedEntry as Seen, FetchedVersions as Known, ResumableSource as ResumingFeeder,
    TargetCheck as Precondition, TrashedName as Trashed, UploadSource as Feeder,
};
#[deprecated]
#[doc(hidden)]
pub use {StoreOptions as Storing, TimedLock as Kept, WatchEvent as Told};

use crate::nameserver::NameServer;
use crate::nameserver::resolve::{self, no_directory};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::history::SNAPSHOTS_DIR;
use dfs_core::history::view::is_old;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use timed_locks::Locks;

/// The caller of a path API operation.
#[derive(Clone, Debug)]
pub struct User {
    /// The user's credentials.
    pub who: Credentials,
    /// The client's description of itself.
    pub client: String,
}

/// Decides whether a change may proceed, given the current attributes of its target.
pub type TargetCheck<'a> = &'a (dyn Fn(Option<&Attr>) -> Result<()> + Sync);

/// The default mode of new files.
pub const FILE_MODE: u32 = 0o644;
/// The default mode of new directories.
pub const DIR_MODE: u32 = 0o755;
/// The same modes, except that a default ACL takes their place.
#[doc(hidden)]
pub const ANY_FILE_MODE: u32 = NewMode { mode: 0o666, umask: 0o022 }.pack();
#[doc(hidden)]
pub const ANY_DIR_MODE: u32 = NewMode { mode: 0o777, umask: 0o022 }.pack();

/// Changes in one transaction of a restore.
const RESTORE_STEP: usize = 5000;

/// The path API of a name server.
#[derive(Clone)]
pub struct Paths {
    server: Arc<NameServer>,
    locks: Arc<Locks>,
    digest_cache: Arc<digests::Cache>,
    accounts: Arc<accounts::AccountCache>,
    /// Old trees do not exist for the caller, and requests about history are refused.
    present_only: bool,
    /// The caller is the server itself.
    own: bool,
    /// Changes in one transaction of a restore.
    restore_step: usize,
    restores: Arc<history::RestoreQueues>,
}

impl Paths {
    /// The path API of this server. Clones share the table of timed locks.
    pub fn new(server: Arc<NameServer>) -> Paths {
        let locks = Arc::new(Locks::new(server.leader_epoch));
        let (accounts, own, present_only) = (Arc::default(), false, false);
        let (digest_cache, restores, restore_step) = (Arc::default(), Arc::default(), RESTORE_STEP);
        Paths { server, locks, digest_cache, accounts, present_only, own, restore_step, restores }
    }

    /// The path API for the server's own use, without root squash.
    pub fn own(server: Arc<NameServer>) -> Paths {
        Paths { own: true, ..Paths::new(server) }
    }

    /// Splits restores into transactions of so many changes, so that tests can interrupt small ones.
    #[doc(hidden)]
    #[must_use]
    pub fn with_restore_step(self, restore_step: usize) -> Paths {
        Paths { restore_step, ..self }
    }

    /// The same API without any access to history. It is meant for read-only callers, because a
    /// transaction can copy an old inode by number.
    #[doc(hidden)]
    #[must_use]
    pub fn present_only(self) -> Paths {
        Paths { present_only: true, ..self }
    }

    /// Whether history is enabled, and available through this API.
    #[doc(hidden)]
    pub fn has_history(&self) -> bool {
        !self.present_only && self.server.catalog.settings().is_ok()
    }

    fn hides(&self, ino: Ino) -> bool {
        self.present_only && is_old(ino)
    }

    /// The underlying name server.
    pub fn server(&self) -> &Arc<NameServer> {
        &self.server
    }

    fn session(&self, user: &User) -> Result<EphemeralSession> {
        let enter =
            if self.own { EphemeralSession::open_unsquashed } else { EphemeralSession::open };
        enter(&self.server, user.who.clone(), &user.client)
    }

    /// The attributes of a file or directory. Errors: `NotFound`, `AccessDenied`, `NotDirectory`.
    pub async fn stat(&self, user: &User, place: &Place) -> Result<Attr> {
        let result = async { self.find(&self.session(user)?, place).await }.await;
        self.explain(user, &[place], result).await
    }

    /// Resolves a place that a request has supplied.
    async fn find(&self, session: &EphemeralSession, place: &Place) -> Result<Attr> {
        match place {
            Place::Path(path) => {
                let attr = self.lookup_path(session, path).await?.ok_or_else(not_found)?;
                self.server.access.recall_original(&session.caller(), attr.ino).await?;
                Ok(attr)
            }
            Place::File(ino) => {
                let attr = self.reread(session, *ino).await?;
                self.server
                    .access
                    .demand_path(&session.caller(), &attr)
                    .await
                    .map_err(stale_is_missing)?;
                Ok(attr)
            }
        }
    }

    /// The current attributes of an inode that the caller is known to have access to.
    async fn reread(&self, session: &EphemeralSession, ino: Ino) -> Result<Attr> {
        if self.hides(ino) {
            return Err(not_found());
        }
        let found = session
            .retry(|caller| async move { self.server.reader.attributes(&caller, ino).await });
        Ok(found.await.map_err(stale_is_missing)?.0)
    }

    async fn lookup_path(&self, session: &EphemeralSession, path: &[Name]) -> Result<Option<Attr>> {
        // The walk must not begin: its errors would reveal old names.
        if self.present_only && Box::pin(self.enters_history(session, path)).await? {
            return Ok(None);
        }
        self.walk_path(session, path).await
    }

    /// Whether a path leads through a `.snapshots` that is not a real entry.
    async fn enters_history(&self, session: &EphemeralSession, path: &[Name]) -> Result<bool> {
        for (at, name) in path.iter().enumerate() {
            if name.as_bytes() == SNAPSHOTS_DIR.as_bytes()
                && self.walk_path(session, &path[..=at]).await?.is_some_and(|dir| is_old(dir.ino))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn walk_path(&self, session: &EphemeralSession, path: &[Name]) -> Result<Option<Attr>> {
        session
            .retry(|caller| async move {
                let root = caller.who.reach.root;
                self.server.reader.lookup_path(&caller, root, path).await
            })
            .await
    }

    /// The parent directory, the last component, and its inode if it exists.
    async fn entry(
        &self,
        session: &EphemeralSession,
        place: &Place,
    ) -> Result<(Attr, Name, Option<Attr>)> {
        let (name, above) = place.split()?;
        let dir = self.lookup_path(session, above).await?.ok_or_else(no_directory)?;
        require!(dir.kind == Kind::Directory, NotDirectory, "the parent is not a directory");
        let found = self.lookup(session, dir.ino, name).await?;
        Ok((dir, name.clone(), found))
    }

    async fn lookup(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        name: &Name,
    ) -> Result<Option<Attr>> {
        let reader = &self.server.reader;
        let found = session.retry(|caller| async move { reader.lookup(&caller, dir, name).await });
        Ok(found.await?.0.filter(|attr| !self.hides(attr.ino)))
    }

    /// A page of a directory, with attributes.
    async fn read_dir(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        cookie: u64,
        limit: usize,
    ) -> Result<resolve::Page> {
        let reader = &self.server.reader;
        let list = |caller| async move { reader.list(&caller, dir, cookie, limit, true).await };
        Ok(session.retry(list).await?.0)
    }
}

fn not_found() -> FsError {
    FsError::new(Code::NotFound, "the path does not exist")
}

fn stale_is_missing(error: FsError) -> FsError {
    if error.code == Code::Stale { not_found() } else { error }
}
