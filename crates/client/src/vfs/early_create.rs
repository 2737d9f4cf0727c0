//! Creation of directories and symbolic links that is acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::{Entry, Found, Vfs};
use crate::client::Client;
use crate::client::early::{ChangeScope, EarlyChange};
use crate::metadata::{Key, NewInode, Parent, RequestStamp, Target};
use crate::pending::creates::ReservedInode;
use crate::transport::Call;
use dfs_core::access::Credentials;
use dfs_core::attr::Kind;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::name::Name;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

impl Vfs {
    /// Creates `child`, which has this `kind`, locally in a delegated directory and sends
    /// `request`. Both are built with its inode number and time. Returns `None` if the caller must
    /// make a synchronous request.
    ///
    /// Errors: those of waiting for an unreachable server, and of the request if it was not sent
    /// ahead.
    pub(super) async fn create_early<Q: Call<Reply = v1::EntryRep>>(
        &self,
        creds: &Credentials,
        (dir, name): (Ino, &[u8]),
        kind: Kind,
        child: impl FnOnce(&Parent, Ino, Timestamp) -> Option<NewInode>,
        request: impl FnOnce(ReservedInode, Option<v1::Timestamp>) -> Q,
    ) -> Result<Option<Entry>> {
        self.writable()?;
        let (client, now, name) = (&self.client, self.client.clock.now(), Name::new(name)?);
        // No early acknowledgement if the server might refuse.
        let possible = client.metadata.is_delegated(dir)
            && !client.metadata.is_contended(dir)
            && client.metadata.name(dir, &name) == Some(Target::Absent)
            && client.pending.creates.has_room(now);
        if !possible {
            return Ok(None);
        }
        client.fetch_acls(dir).await?;
        let Some(reserved) = self.content.sender.take_inode(now) else { return Ok(None) };
        let ino = reserved.ino;
        let known_here = |at| {
            client.metadata.create_early(dir, &name, |dir: &Parent| child(dir, ino, at))?;
            let pending = PendingInode { dir, name: name.clone(), ino, kind, now };
            Some((request(reserved, Some(convert::time_to(at))), pending))
        };
        let is_overlooked = kind == Kind::Symlink && planted(Fault::SymlinkOverlooked);
        let dirs = if is_overlooked { Vec::new() } else { vec![dir] };
        let change = Change::new(ChangeKind::ExclusiveCreate, creds.uid, Some(ino));
        let change = change.with_names(dir, [name.clone()]);
        // The parent's mkdir may still be in flight.
        let about = ChangeScope { dirs, of: ino, follows: dir, follows_within: false, change };
        match client.acknowledge_early(creds, about, known_here).await {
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

/// A new inode that the server has not confirmed.
#[derive(Debug)]
struct PendingInode {
    dir: Ino,
    name: Name,
    ino: Ino,
    kind: Kind,
    now: BootTime,
}

impl EarlyChange<v1::EntryRep> for PendingInode {
    fn confirmed(&self, client: &Client, stamp: RequestStamp, reply: v1::EntryRep) -> Result<()> {
        let mark = reply.mark.unwrap_or_default();
        let (made, dir) = (convert::need_attr(reply.attr)?, convert::need_attr(reply.dir)?);
        client.pending.unflushed.add();
        client.pending.creates.record_free_space(reply.roomy, self.now);
        if self.kind == Kind::Directory {
            let stale = client.metadata.confirm_mkdir(stamp, &mark, dir, &self.name, made);
            client.forget_in_kernel(stale, None);
        } else {
            client.metadata.confirm_create(stamp, &mark, dir, &self.name, made);
        }
        Ok(())
    }

    fn refused(&self, client: &Client) {
        let PendingInode { dir, name, ino, .. } = self;
        client.forget_in_kernel(client.metadata.undo_mkdir(*dir, name, *ino), None);
        client.invalidate_kernel(&Key::touched_by(*dir, name));
    }

    /// If a new directory was not delegated, its pending changes must reach the server before
    /// other clients can see it. They cannot find it until the parent's delegation is released.
    async fn settled(&self, client: &Arc<Client>) {
        if self.kind == Kind::Directory && !client.metadata.is_delegated(self.ino) {
            client.wait_for_changes_in(&[self.ino]).await;
            client.send_creates(client.pending.creates.within(self.ino)).await;
        }
    }
}
