//! Changes of attributes and extended attributes that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::Vfs;
use crate::client::Client;
use crate::client::early::{ChangeScope, EarlyChange};
use crate::metadata::{AttrChange, Key, RequestStamp, Xattrs};
use crate::pending::creates::PendingCreate;
use crate::transport::Call;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::{BootTime, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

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
        let (client, now) = (&self.client, self.client.clock.now());
        let pending = &client.pending;
        let is_sent = |file: &Arc<PendingCreate>| {
            pending.order.last(file.reserved.ino).is_some_and(|step| step.sent().is_set())
        };
        // An unsent create would change the directory's times afterwards.
        if !client.metadata.is_exclusive(ino) || !pending.creates.within(ino).iter().all(is_sent) {
            return Ok(false);
        }
        let known_here = |at| {
            // A commit could overtake the change. A later open waits for it (`LeaseManager::lease`).
            let is_file_allowed = client.session.delegates() && !client.is_open(ino);
            let change = |attr: &Attr, xattrs: Option<&Xattrs>| {
                change(attr, xattrs).filter(|_| attr.kind == Kind::Directory || is_file_allowed)
            };
            let number = client.metadata.apply_early(ino, at, change)?;
            Some((request(convert::time_to(at)), PendingAttr { ino, number, now }))
        };
        let dirs = client.metadata.recalled_for(ino);
        let change = Change::new(ChangeKind::Update, creds.uid, Some(ino));
        let about = ChangeScope { dirs, of: ino, follows: ino, follows_within: true, change };
        client.acknowledge_early(creds, about, known_here).await
    }

    /// Reports a change of attributes that waited for the server.
    pub(super) async fn changed_attr_synchronously(&self, creds: &Credentials, ino: Ino) {
        if !self.client.metadata.is_exclusive(ino) && !self.client.is_open(ino) {
            self.client.missed_delegation(creds, ino).await;
        }
    }
}

/// A change of attributes that the server has not confirmed.
#[derive(Debug)]
struct PendingAttr {
    ino: Ino,
    number: u64,
    now: BootTime,
}

impl EarlyChange<v1::AttrRep> for PendingAttr {
    fn confirmed(&self, client: &Client, stamp: RequestStamp, reply: v1::AttrRep) -> Result<()> {
        let attr = convert::need_attr(reply.attr)?;
        if reply.roomy {
            client.pending.creates.record_free_space(true, self.now);
        }
        client.metadata.confirm_set_attr(stamp, &reply.mark.unwrap_or_default(), attr, self.number);
        Ok(())
    }

    fn refused(&self, client: &Client) {
        client.metadata.undo_set_attr(self.ino, self.number);
        client.invalidate_kernel(&[Key::Attr(self.ino)]);
    }
}
