//! Snapshots, versions, the trash and restores, with the checks of the caller's permissions.

mod attributes;
mod compare;
mod deletion;
mod moves;
mod plan;
mod restore;
mod snapshots;
mod trash;
mod versions;

pub(super) use restore::RestoreQueues;
pub use restore::{RestoreReport, Restored, Source as RestoreSource};
pub use snapshots::Listed;
pub use trash::{PurgePreview, Purged, TrashedName};
pub use versions::Version;

use super::{Paths, Place, User};
use crate::nameserver::NameServer;
use crate::nameserver::old_paths::Location;
use crate::nameserver::resolve::Context;
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::access::Credentials;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Result};

/// A request about the history of one path.
struct Request {
    session: EphemeralSession,
    /// The caller, after root squash.
    who: Credentials,
    /// The path from the caller's root.
    path: Vec<Name>,
    location: Location,
    /// Whether the file system accepts changes.
    writable: Result<()>,
}

fn names_of(place: &Place) -> Result<&[Name]> {
    match place {
        Place::Path(names) => Ok(names),
        Place::File(_) => Err(FsError::new(Code::Invalid, "expected a path, not an inode number")),
    }
}

impl Request {
    fn may_change(&self) -> Result<()> {
        match self.who.reach.read_only {
            true => Err(FsError::new(Code::ReadOnly, "this client may only read")),
            false => self.writable.clone(),
        }
    }
}

impl Paths {
    /// Locates a path, which need not exist, after the changes of its delegates have arrived.
    async fn request(&self, user: &User, place: &Place) -> Result<Request> {
        require!(!self.present_only, NotPermitted, "this link shows only present files");
        self.server.store.check_available()?;
        self.server.catalog.settings()?;
        let (session, path) = (self.session(user)?, names_of(place)?.to_vec());
        if let Err(error) = self.lookup_path(&session, &path).await
            && error.code != Code::NotDirectory
        {
            return Err(error);
        }
        let (who, names) = (session.caller().who, path.clone());
        let located =
            self.read_as(&who, move |cx, server| Location::of_path(cx, &*server.store, &names));
        let location = located.await?;
        if self.enters_history(&session, &path).await.unwrap_or(false) {
            fail!(Invalid, "give the live path, not one below .snapshots");
        }
        Ok(Request { session, who, path, location, writable: self.server.history.may_change() })
    }

    /// Reads the store for a caller, on a blocking thread.
    async fn read_as<T: Send + 'static>(
        &self,
        who: &Credentials,
        read: impl FnOnce(&Context<'_>, &NameServer) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let who = who.clone();
        let read = move |server: &NameServer| {
            read(&Context { who: &who, cookie_key: &server.cookie_key() }, server)
        };
        self.server.blocking(read).await
    }

    /// Has the acknowledged changes at and below the path of a request arrive.
    async fn recall_changes(&self, request: &Request) -> Result<()> {
        let Some(dir) = request.location.dir() else { return Ok(()) };
        request.session.retry(|_| self.server.coherence.recall_below(dir.ino)).await
    }
}
