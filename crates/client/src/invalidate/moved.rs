//! Directories that others move while somebody works in them here.
//!
//! The kernel finds out where a directory is when its new name is looked up. Until then getcwd(2) tells who
//! works in it, or below, the old path, and fails once the old name was looked for. So the new name is looked
//! up as soon as the server has it. The server asks for that: behind the move it pushes a change of no name,
//! whose answer the mover waits for.

use crate::client::Client;
use crate::metadata::{Stale, Target};
use dfs_core::access::Credentials;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::inval_item::What;
use dfs_proto::{convert, v1};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Longest time that a mover waits: whoever looks up a path may be in the way of a program that waits.
const FOLLOWED: Duration = Duration::from_millis(50);

/// Whether a push asks that moved directories were looked up.
pub(super) fn is_behind_a_move(push: &v1::Inval) -> bool {
    let no_names = |what: &What| matches!(what, What::DirNames(dir) if dir.names.is_empty());
    push.items.iter().filter_map(|item| item.what.as_ref()).all(no_names)
}

impl Client {
    /// Makes the kernel forget, then acknowledges, as soon as moved directories were looked up.
    pub(super) fn ack_when_followed(self: &Arc<Self>, stale: Stale, ack: Option<v1::Ack>) {
        let client = Arc::clone(self);
        self.runtime.spawn(async move {
            let followed = tokio::time::timeout(FOLLOWED, client.following.write()).await;
            tracing::debug!(in_time = followed.is_ok(), "moved directories were looked up");
            drop(followed);
            client.forget_in_kernel(stale, ack);
        });
    }

    /// Has the kernel look where these directories are from now on. `names`: those that are about to change.
    pub(super) fn follow_moved(self: &Arc<Self>, dirs: Vec<Ino>, names: &[(Ino, Name)]) {
        for dir in dirs {
            let (client, names) = (Arc::clone(self), names.to_vec());
            let under_way = Arc::clone(&self.following).try_read_owned();
            self.runtime.spawn(async move {
                match client.way_from(dir, &names).await {
                    Ok(path) => client.kernel.look_up(path, Box::new(move || drop(under_way))),
                    Err(error) => {
                        tracing::debug!(%dir, %error, "a moved directory is not looked up")
                    }
                }
            });
        }
    }

    /// The way to a directory when the change is over that was pushed.
    async fn way_from(&self, dir: Ino, names: &[(Ino, Name)]) -> Result<PathBuf> {
        let old = (self.metadata.last_dir(dir), self.metadata.last_name(dir));
        // A change of nothing waits for its turn, as every other one.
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
        Ok(self.way_to(above).await?.join(OsStr::from_bytes(name.as_bytes())))
    }

    /// The way to a directory from the root of this mount on.
    async fn way_to(&self, dir: Ino) -> Result<PathBuf> {
        let (mut at, mut names) = (dir, Vec::new());
        while at != self.metadata.root() {
            let above = self.attr(at).await?.parent;
            if above == at {
                return Err(FsError::new(Code::NotFound, "it is outside of this mount"));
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
                self.metadata.saw(above, &name, Target::Present(dir));
                return Ok(name);
            }
            if page.end {
                break;
            }
        }
        Err(FsError::new(Code::NotFound, format!("directory {above} does not name it")))
    }
}
