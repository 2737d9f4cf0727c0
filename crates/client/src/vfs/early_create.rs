//! Creation of directories and symbolic links that is acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::{Entry, Found, Vfs};
use crate::metadata::{LocalChange, NewInode, Parent, Target};
use crate::pending::creates::ReservedInode;
use crate::transport::Call;
use dfs_core::access::Credentials;
use dfs_core::attr::Kind;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::name::Name;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, Ino, Result};
use dfs_proto::{convert, v1};

impl Vfs {
    /// Creates `child`, which has this `kind`, locally in an unfinished directory and sends
    /// `request`. Both are built with its inode number and time. Returns `None` if the caller must
    /// make a synchronous request.
    ///
    /// Errors: those of waiting for an unreachable server, and of the request if it was not sent
    /// ahead.
    pub(super) async fn create_early<Q: Call<Reply = v1::EntryRep>>(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        kind: Kind,
        child: impl FnOnce(&Parent, Ino, Timestamp) -> Option<NewInode>,
        request: impl FnOnce(ReservedInode, Option<v1::Timestamp>) -> Q,
    ) -> Result<Option<Entry>> {
        self.writable()?;
        let (client, now, name) = (&self.client, self.client.clock.now(), Name::new(name)?);
        // No early acknowledgement if the server might refuse.
        let possible = client.metadata.is_delegated(dir)
            && client.metadata.keep_unfinished(dir)
            && client.metadata.name(dir, &name) == Some(Target::Absent)
            && client.pending.creates.has_room(now);
        if !possible {
            return Ok(None);
        }
        client.fetch_acls(dir).await?;
        let Some(reserved) = self.content.sender.take_inode(now) else { return Ok(None) };
        let ino = reserved.ino;
        let apply = |at| {
            // Again, because the call may have waited since.
            client.metadata.keep_unfinished(dir).then_some(())?;
            client.metadata.create_early(dir, &name, |dir: &Parent| child(dir, ino, at))?;
            if kind == Kind::Directory {
                client.metadata.add_unfinished(ino, true);
            }
            let local = LocalChange::creation(dir, &name, ino, kind);
            Some((request(reserved, Some(convert::time_to(at))), local))
        };
        let is_overlooked = kind == Kind::Symlink && planted(Fault::SymlinkOverlooked);
        let dirs = if is_overlooked { Vec::new() } else { vec![dir] };
        let change = Change::new(ChangeKind::ExclusiveCreate, creds.uid, Some(ino));
        let change = change.with_names(dir, [name.clone()]);
        match client.acknowledge_early(creds, change, dirs, apply).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            // The session for which the inode number was reserved has ended.
            Err(error) if error.code == Code::Fenced => return Ok(None),
            Err(error) => return Err(error),
        }
        Ok(match self.lookup(creds, dir, name.as_bytes()).await? {
            Found::Entry(entry) => Some(entry),
            Found::Absent { .. } => None,
        })
    }
}
