//! The directory on the server, addressed by paths that are relative to it.

use crate::error::{Refusal, StepError};
use dfs_core::Code;
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl};
use dfs_core::attr::Kind;
use dfs_core::new_inode::Original;
use dfs_core::sync::{EntryContent, RemoteState, State, SyncedAttrs, above};
use dfs_paths::client::{Client, Entry, Transfers};
use dfs_paths::path::TreePath;
use dfs_paths::xattrs;

/// The directory on the server.
pub struct Remote {
    pub client: Client,
    pub path: TreePath,
    /// Its inode number; 0 in a dry run if it does not exist.
    pub ino: u64,
}

impl Remote {
    /// The server path for a relative path.
    pub fn place(&self, path: &[u8]) -> TreePath {
        self.path.below(path)
    }

    pub async fn lookup(&self, path: &[u8]) -> dfs_core::Result<Option<Entry>> {
        self.client.lookup(&self.place(path)).await
    }

    pub async fn make_dir(&self, path: &[u8], mode: u32) -> dfs_core::Result<Entry> {
        self.client.make_single_dir(&self.place(path), mode).await
    }

    pub fn transfers(&self) -> &Transfers {
        self.client.transfers()
    }

    /// Fails if `to` exists.
    pub async fn rename(&self, from: &[u8], to: &[u8]) -> dfs_core::Result<()> {
        self.client.rename_no_replace(&self.place(from), &self.place(to)).await
    }

    /// Reads the server's entry and its permissions.
    pub async fn read(&self, path: &[u8]) -> Result<Option<(RemoteState, Original)>, StepError> {
        let place = self.place(path);
        let Some(entry) = self.client.lookup(&place).await? else { return Ok(None) };
        let (mut there, mut original) = (remote_state(&entry)?, Original::of(&entry.attr));
        if entry.attr.has_xattrs {
            let mut all = match self.client.xattrs_and_acls(&place).await {
                // A directory that cannot be read is reported later. Its ACL may exclude anybody.
                Err(error) if error.code == Code::AccessDenied && original.is_directory => {
                    original.mode &= !0o077;
                    Vec::new()
                }
                all => all?,
            };
            let mut take = |acl: &[u8]| {
                let found = all.iter().position(|(name, _)| name == acl);
                found.map(|at| Acl::decode(&all.remove(at).1)).transpose()
            };
            (original.acl, original.default_acl) = (take(ACL_ACCESS)?, take(ACL_DEFAULT)?);
            if entry.attr.kind == Kind::File {
                there.state.kept.xattrs = xattrs::checksum(&all);
            }
        }
        Ok(Some((there, original)))
    }

    /// Whether an ancestor of the path on the server is not a directory.
    pub async fn is_blocked(&self, path: &[u8]) -> Result<bool, StepError> {
        for above in above(path) {
            let found = self.lookup(above).await?;
            if found.as_ref().is_none_or(|found| found.attr.kind != Kind::Directory) {
                return Ok(found.is_some());
            }
        }
        Ok(false)
    }

    /// Checks that the remote path still leads to the synced directory.
    pub async fn check_is_present(&self) -> Result<(), StepError> {
        match self.client.lookup(&self.path).await? {
            Some(remote) if remote.attr.ino.0 == self.ino => Ok(()),
            _ => Err(StepError::Refused(Refusal::Rule(
                "not synced: the directory on the server was renamed or removed",
            ))),
        }
    }
}

/// Converts a server entry, without its extended attributes.
pub fn remote_state(entry: &Entry) -> Result<RemoteState, StepError> {
    let attr = &entry.attr;
    let content = match attr.kind {
        Kind::File => EntryContent::File { size: attr.size, checksum: None },
        Kind::Directory => EntryContent::Directory,
        Kind::Symlink => EntryContent::Link(attr.link_target.clone()),
        _ => {
            return Err(StepError::Refused(Refusal::Rule("skipped: a special file on the server")));
        }
    };
    let kept = SyncedAttrs::of(attr.kind, attr.mode, attr.mtime, 0);
    let version = if attr.kind == Kind::File { attr.content_ver } else { 0 };
    Ok(RemoteState { state: State { thing: content, kept }, version, ino: attr.ino.0 })
}
