//! The path API: file operations for clients without a mount, shared by every protocol that offers
//! them.
//!
//! Each call opens an ephemeral session, resolves its paths, and runs ordinary name server
//! operations, so it obeys the same permissions, leases and invalidations as a mount. Timed locks
//! are the only state that this module keeps between calls.

mod change;
mod copy;
mod exact;
mod fetch;
mod fetched;
mod list;
mod locks;
mod names;
mod standing;
mod store;
mod strict;
mod table;
mod transaction;
mod watch;

pub use exact::{Seen, Xattrs};
pub use fetch::Fetched;
pub use fetched::{Callback, Known};
pub use list::{Filter, Page, Step};
pub use locks::Kept;
pub use names::paths_to;
pub use store::{Source, Storing};
pub use transaction::{Budget, Part, Parts};
pub use watch::{Found, Told};

pub use crate::nameserver::resolve::Place;

use crate::nameserver::NameServer;
use crate::nameserver::guests::Guest;
use crate::nameserver::resolve::no_directory;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use locks::Locks;
use std::sync::Arc;

/// The caller of a path API operation.
#[derive(Clone, Debug)]
pub struct User {
    /// The user's credentials.
    pub who: Credentials,
    /// The client's description of itself.
    pub client: String,
}

/// Decides whether a change may proceed, given the current attributes of its target.
pub type Precondition<'a> = &'a (dyn Fn(Option<&Attr>) -> Result<()> + Sync);

/// The default mode of new files.
pub const FILE_MODE: u32 = 0o644;
/// The default mode of new directories.
pub const DIR_MODE: u32 = 0o755;

/// One consecutive part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes, with their CRC-32C if the sender has it.
    Data(Bytes, Option<u32>),
    /// A hole of this many bytes.
    Hole(u64),
}

/// The path API of a name server.
#[derive(Clone)]
pub struct Paths {
    server: Arc<NameServer>,
    locks: Arc<Locks>,
    /// The caller is the server itself.
    own: bool,
}

impl Paths {
    /// The path API of this server. Clones share the table of timed locks.
    pub fn new(server: Arc<NameServer>) -> Paths {
        let locks = Arc::new(Locks::new(server.leader_epoch));
        Paths { server, locks, own: false }
    }

    /// The path API for the server's own use, without root squash.
    pub fn own(server: Arc<NameServer>) -> Paths {
        Paths { own: true, ..Paths::new(server) }
    }

    /// The underlying name server.
    pub fn server(&self) -> &Arc<NameServer> {
        &self.server
    }

    fn guest(&self, user: &User) -> Result<Guest> {
        let enter = if self.own { Guest::enter_as_is } else { Guest::enter };
        enter(&self.server, user.who.clone(), &user.client)
    }

    /// The attributes of a file or directory. Errors: `NotFound`, `AccessDenied`, `NotDirectory`.
    pub async fn stat(&self, user: &User, place: &Place) -> Result<Attr> {
        self.find(&self.guest(user)?, place).await
    }

    /// Resolves a place that a request has supplied.
    async fn find(&self, guest: &Guest, place: &Place) -> Result<Attr> {
        match place {
            Place::Path(path) => self.look(guest, path).await?.ok_or_else(not_found),
            Place::File(ino) => {
                let attr = self.reread(guest, *ino).await?;
                self.server.demand_path(&guest.caller(), &attr).await.map_err(stale_is_missing)?;
                Ok(attr)
            }
        }
    }

    /// The current attributes of an inode that the caller is known to have access to.
    async fn reread(&self, guest: &Guest, ino: Ino) -> Result<Attr> {
        let found = guest.ask(|caller| async move { self.server.attributes(&caller, ino).await });
        Ok(found.await.map_err(stale_is_missing)?.0)
    }

    async fn look(&self, guest: &Guest, path: &[Name]) -> Result<Option<Attr>> {
        guest
            .ask(|caller| async move {
                let root = caller.who.reach.root;
                self.server.lookup_path(&caller, root, path).await
            })
            .await
    }

    /// The parent directory, the last component, and its inode if it exists.
    async fn entry(&self, guest: &Guest, place: &Place) -> Result<(Attr, Name, Option<Attr>)> {
        let (name, above) = place.split()?;
        let dir = self.look(guest, above).await?.ok_or_else(no_directory)?;
        if dir.kind != Kind::Directory {
            return Err(FsError::new(Code::NotDirectory, "the parent is not a directory"));
        }
        let found =
            guest.ask(|caller| async move { self.server.lookup(&caller, dir.ino, name).await });
        let (found, _) = found.await?;
        Ok((dir, name.clone(), found))
    }
}

fn not_found() -> FsError {
    FsError::new(Code::NotFound, "the path does not exist")
}

fn stale_is_missing(error: FsError) -> FsError {
    if error.code == Code::Stale { not_found() } else { error }
}
