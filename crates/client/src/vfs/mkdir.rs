//! mkdir. In a delegated directory it is acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::{Entry, Found, Vfs};
use crate::client::Client;
use crate::client::early::{ChangeScope, EarlyChange};
use crate::metadata::{Key, Parent, RequestStamp, Target};
use dfs_core::access::Credentials;
use dfs_core::attr::{Kind, MKDIR_MODE, MODE_MASK, NewMode};
use dfs_core::name::Name;
use dfs_core::{BootTime, Code, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

impl Vfs {
    /// Creates a directory. Errors: `Exists`, `AccessDenied`, `NotFound`, `NoSpace`, `ReadOnly`.
    pub async fn mkdir(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        mode: NewMode,
    ) -> Result<Entry> {
        let request = v1::MkdirReq {
            dir: dir.0,
            name: name.to_vec().into(),
            mode: mode.mode & MODE_MASK,
            umask: mode.umask,
            ..Default::default()
        };
        self.writable()?;
        if self.mkdir_early(creds, dir, &Name::new(name)?, mode, &request).await?
            && let Found::Entry(entry) = self.lookup(creds, dir, name).await?
        {
            return Ok(entry);
        }
        self.make(creds, dir, name, Vec::new(), request).await
    }

    /// Creates a directory locally in a delegated one, and sends `request` with its inode number
    /// and time. Returns true if it is in flight, and false if nothing was done.
    ///
    /// Errors: those of waiting for an unreachable server, and of the mkdir if it was not sent
    /// ahead.
    async fn mkdir_early(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &Name,
        mode: NewMode,
        request: &v1::MkdirReq,
    ) -> Result<bool> {
        let (client, now) = (&self.client, self.client.clock.now());
        // No early acknowledgement if the server might refuse.
        let possible = client.session.made_directories()
            && client.metadata.is_delegated(dir)
            && client.metadata.name(dir, name) == Some(Target::Absent)
            && client.pending.creates.has_room(now);
        if !possible {
            return Ok(false);
        }
        client.fetch_acls(dir).await?;
        let Some(reserved) = self.content.sender.take_inode(now) else { return Ok(false) };
        let mode = NewMode { mode: mode.mode & MKDIR_MODE, ..mode };
        let known_here = |at| {
            let child =
                |dir: &Parent| dir.new_child(creds, reserved.ino, Kind::Directory, mode, at);
            client.metadata.create_early(dir, name, child)?;
            let (ino, fence, at) = (reserved.ino.0, reserved.fence.0, Some(convert::time_to(at)));
            let request = v1::MkdirReq { ino, fence, at, ..request.clone() };
            Some((request, PendingMkdir { dir, name: name.clone(), ino: reserved.ino, now }))
        };
        // The parent's mkdir may still be in flight.
        let about =
            ChangeScope { dirs: vec![dir], of: reserved.ino, follows: dir, follows_within: false };
        match self.client.acknowledge_early(creds, about, known_here).await {
            // The session for which the inode number was reserved has ended.
            Err(error) if error.code == Code::Fenced => Ok(false),
            other => other,
        }
    }
}

/// A mkdir that the server has not confirmed.
#[derive(Debug)]
struct PendingMkdir {
    dir: Ino,
    name: Name,
    ino: Ino,
    now: BootTime,
}

impl EarlyChange<v1::EntryRep> for PendingMkdir {
    fn confirmed(&self, client: &Client, stamp: RequestStamp, reply: v1::EntryRep) -> Result<()> {
        let mark = reply.mark.unwrap_or_default();
        let (made, dir) = (convert::need_attr(reply.attr)?, convert::need_attr(reply.dir)?);
        client.pending.unflushed.add();
        client.pending.creates.record_free_space(reply.roomy, self.now);
        let stale = client.metadata.confirm_mkdir(stamp, &mark, dir, &self.name, made);
        client.forget_in_kernel(stale, None);
        Ok(())
    }

    fn refused(&self, client: &Client) {
        let PendingMkdir { dir, name, ino, .. } = self;
        client.forget_in_kernel(client.metadata.undo_mkdir(*dir, name, *ino), None);
        client.invalidate_kernel(&Key::touched_by(*dir, name));
    }

    /// If the new directory was not delegated, its pending changes must reach the server before
    /// other clients can see it. They cannot find it until the parent's delegation is released.
    async fn settled(&self, client: &Arc<Client>) {
        if !client.metadata.is_delegated(self.ino) {
            client.wait_for_changes_in(&[self.ino]).await;
            client.send_creates(client.pending.creates.within(self.ino)).await;
        }
    }
}
