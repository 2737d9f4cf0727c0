//! Changes of attributes and extended attributes that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::Vfs;
use crate::metadata::{AttrChange, Xattrs};
use crate::transport::Call;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::{Ino, Result};
use dfs_proto::{convert, v1};

impl Vfs {
    /// Applies `change` to a delegated inode and sends `request`, built with the time of the
    /// change. Returns true if it is in flight, and false if nothing was done.
    ///
    /// Errors: those of waiting for an unreachable server.
    pub(super) async fn change_attr_early<Q: Call<Reply = v1::AttrRep>>(
        &self,
        creds: &Credentials,
        ino: Ino,
        change: impl FnOnce(&Attr, Option<&Xattrs>) -> Option<AttrChange>,
        request: impl FnOnce(v1::Timestamp) -> Q,
    ) -> Result<bool> {
        let (client, creates) = (&self.client, &self.client.pending.creates);
        // An unsent create would change the directory's times afterwards.
        if !client.metadata.is_exclusive(ino) || !creates.are_sent(&creates.within(ino)) {
            return Ok(false);
        }
        if client.locks.has_exclusive(ino) || creates.has(ino) && !self.content.is_work_sent(ino) {
            return Ok(false);
        }
        let apply = |at| {
            // A running commit could overtake the change. A later open waits for it
            // (`LeaseManager::lease`).
            let is_idle = !self.content.has_writers(ino) || self.content.awaits_first_commit(ino);
            let is_file_allowed = client.session.delegates() && is_idle;
            let change = |attr: &Attr, xattrs: Option<&Xattrs>| {
                change(attr, xattrs).filter(|_| attr.kind == Kind::Directory || is_file_allowed)
            };
            Some((request(convert::time_to(at)), client.metadata.apply_early(ino, at, change)?))
        };
        // Other clients reach a private file only through its directory.
        let dir = client.metadata.home(ino);
        let change = Change { dir, ..Change::new(ChangeKind::Update, creds.uid, Some(ino)) };
        client.acknowledge_early(creds, change, [ino].into_iter().chain(dir).collect(), apply).await
    }

    /// Reports a change of attributes that waited for the server.
    pub(super) async fn changed_attr_synchronously(&self, creds: &Credentials, ino: Ino) {
        if !self.client.metadata.is_exclusive(ino) && !self.content.has_writers(ino) {
            self.client.missed_delegation(creds, ino).await;
        }
    }
}
