//! Tracks directories that another client moves while a local process works in them.
//!
//! The kernel learns a directory's new location only by looking up its new name. Until then
//! getcwd(2) in or below it returns the old path, and fails once the old name has been looked up.
//! So the new name is looked up as soon as the server has it. After the move, the server sends an
//! invalidation without names, and the moving client waits for its acknowledgement.
//!
//! Only a promise on the old name brings that notice. When promises are lost, the driver has those
//! above the working directories requested again.

use crate::client::Client;
use crate::metadata::{Stale, Target};
use dfs_core::access::Credentials;
use dfs_core::history::view::is_old;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::inval_item::What;
use dfs_proto::{convert, v1};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum delay of the moving client, because the lookup may be blocked by a waiting program.
const FOLLOWED: Duration = Duration::from_millis(50);
/// Lookups of a path, which can change again meanwhile.
const ATTEMPTS: usize = 3;

/// Whether an invalidation waits for the lookup of moved directories.
pub(super) fn follows_a_move(push: &v1::Inval) -> bool {
    let no_names = |what: &What| matches!(what, What::DirNames(dir) if dir.names.is_empty());
    push.items.iter().filter_map(|item| item.what.as_ref()).all(no_names)
}

impl Client {
    /// Waits until directories that the kernel has may need [`follow_directory`].
    ///
    /// [`follow_directory`]: Self::follow_directory
    #[doc(hidden)]
    pub async fn until_promises_are_lost(&self) {
        self.promises_lost.notified().await;
    }

    /// Makes the kernel look up the current path of a directory, unless promises cover that path.
    #[doc(hidden)]
    pub async fn follow_directory(&self, dir: Ino) {
        for _ in 0..ATTEMPTS {
            if is_old(dir) || self.metadata.keep_path(dir) {
                return;
            }
            let path = match self.path_of(dir).await {
                Ok(path) => path,
                Err(error) => return tracing::debug!(%dir, %error, "cannot follow a directory"),
            };
            let (done, looked_up) = oneshot::channel::<()>();
            self.kernel.look_up(path, Box::new(move || drop(done)));
            let _ = looked_up.await;
        }
    }

    /// Invalidates the kernel and acknowledges, once moved directories were looked up.
    pub(super) fn ack_when_followed(self: &Arc<Self>, stale: Stale, ack: Option<v1::Ack>) {
        let client = Arc::clone(self);
        dfs_threads::spawn_on(&self.runtime, async move {
            let followed = tokio::time::timeout(FOLLOWED, client.following.write()).await;
            tracing::debug!(in_time = followed.is_ok(), "moved directories were looked up");
            drop(followed);
            client.forget_in_kernel(stale, ack);
        });
    }

    /// Makes the kernel look up the new paths of `dirs`. `names` are the names about to change.
    pub(super) fn follow_moved(self: &Arc<Self>, dirs: Vec<Ino>, names: &[(Ino, Name)]) {
        for dir in dirs {
            let (client, names) = (Arc::clone(self), names.to_vec());
            let lookup_guard = Arc::clone(&self.following).try_read_owned();
            dfs_threads::spawn_on(&self.runtime, async move {
                match client.path_after_move(dir, &names).await {
                    Ok(path) => client.kernel.look_up(path, Box::new(move || drop(lookup_guard))),
                    Err(error) => {
                        tracing::debug!(%dir, %error, "cannot look up a moved directory")
                    }
                }
            });
        }
    }

    /// The path of a directory after the announced change has completed.
    async fn path_after_move(&self, dir: Ino, names: &[(Ino, Name)]) -> Result<PathBuf> {
        let old = (self.metadata.last_dir(dir), self.metadata.last_name(dir));
        // An empty change queues behind the move like any other change.
        let set = Some(v1::SetAttr::default());
        let request = v1::SetAttrReq { ino: dir.0, set, ..Default::default() };
        let reply = self.rpc.call(&Credentials::root(), request).await?;
        let above = convert::need_attr(reply.attr)?.parent;
        let is_new = |(at, name): &&(Ino, Name)| {
            *at == above && (Some(*at), Some(name)) != (old.0, old.1.as_ref())
        };
        let name = match names.iter().find(is_new) {
            Some((_, name)) => name.clone(),
            None => self.name_in(above, dir).await?,
        };
        Ok(self.path_of(above).await?.join(OsStr::from_bytes(name.as_bytes())))
    }

    /// The path of a directory relative to the root of this mount.
    async fn path_of(&self, dir: Ino) -> Result<PathBuf> {
        let (mut at, mut names) = (dir, Vec::new());
        while at != self.metadata.root() {
            let above = self.attr(at).await?.parent;
            if above == at {
                return Err(FsError::new(Code::NotFound, "the directory is outside this mount"));
            }
            names.push(self.name_in(above, at).await?);
            at = above;
        }
        Ok(names.iter().rev().map(|name| OsStr::from_bytes(name.as_bytes())).collect())
    }

    async fn name_in(&self, above: Ino, dir: Ino) -> Result<Name> {
        let known = |name: &Name| self.metadata.name(above, name) == Some(Target::Present(dir));
        if let Some(name) = self.metadata.last_name(dir).filter(known) {
            return Ok(name);
        }
        let mut pages = self.rpc.read_dir(&Credentials::root(), above, 0, false);
        while let Some(page) = pages.next().await? {
            if let Some(entry) = page.entries.iter().find(|entry| entry.ino == dir.0) {
                let name = Name::new(&entry.name)?;
                self.metadata.record_location(above, &name, Target::Present(dir));
                return Ok(name);
            }
            if page.end {
                break;
            }
        }
        Err(FsError::new(Code::NotFound, format!("directory {above} has no entry for it")))
    }
}
