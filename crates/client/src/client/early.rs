//! Changes that are acknowledged as soon as they are sent
//! (`docs/internals/design/delegated-directories.md`). This is limited to inodes delegated to
//! this client, where no other client can observe whether the server has executed them yet.
//! Delegations are requested when changes keep waiting for the server.

use crate::client::{Client, lock_holders};
use crate::config::RetryPolicy;
use crate::direct_send;
use crate::interrupt;
use crate::metadata::{Key, LocalChange, RequestStamp};
use crate::pending::queue::{Place, SendOptions};
use crate::transport::{Call, Sent};
use dfs_core::access::Credentials;
use dfs_core::change_queue::{Change, ChangeKind, Order, Stage};
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, FsError, Ino, Result, Seq};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a change waits for its request for delegations. The server waits for readers
/// for at most a second.
const REPLY_WAIT: Duration = Duration::from_secs(5);

/// What the replies to all early changes have in common.
pub(crate) struct Confirmation {
    mark: Option<v1::Mark>,
    attr: Option<v1::Attr>,
    dir: Option<v1::Attr>,
    /// Whether the server has ample free space, if it says so.
    roomy: Option<bool>,
}

impl From<v1::EntryRep> for Confirmation {
    fn from(reply: v1::EntryRep) -> Confirmation {
        let roomy = Some(reply.roomy);
        Confirmation { mark: reply.mark, attr: reply.attr, dir: reply.dir, roomy }
    }
}

impl From<v1::RemoveRep> for Confirmation {
    fn from(reply: v1::RemoveRep) -> Confirmation {
        Confirmation { mark: reply.mark, attr: reply.attr, dir: reply.dir, roomy: None }
    }
}

impl From<v1::RenameRep> for Confirmation {
    fn from(reply: v1::RenameRep) -> Confirmation {
        Confirmation { mark: reply.mark, attr: reply.moved, dir: reply.from_dir, roomy: None }
    }
}

impl From<v1::AttrRep> for Confirmation {
    fn from(reply: v1::AttrRep) -> Confirmation {
        let roomy = reply.roomy.then_some(true);
        Confirmation { mark: reply.mark, attr: reply.attr, dir: None, roomy }
    }
}

impl Client {
    /// Whether this client ever acknowledges a change before the server has.
    pub(crate) fn acknowledges_early(&self) -> bool {
        // A soft mount can time out, which would undo the change.
        self.config.patience == RetryPolicy::Hard
            && self.session.predicts_callers()
            && !self.pending.is_synchronous()
    }

    /// Fetches the extended attributes of a delegated directory if they are not cached, because
    /// early changes of its names depend on its ACLs. Returns whether it fetched them.
    ///
    /// Errors: those of waiting for an unreachable server.
    pub(crate) async fn fetch_acls(&self, dir: Ino) -> Result<bool> {
        if !self.metadata.needs_acls(dir) || !self.acknowledges_early() {
            return Ok(false);
        }
        match Box::pin(self.xattrs(dir)).await {
            // The synchronous change reports a refusal.
            Err(error) if matches!(error.code, Code::AccessDenied | Code::Stale) => Ok(false),
            fetched => fetched.map(|_| true),
        }
    }

    /// Applies a change locally and sends it to the server. Returns true if it is in flight, and false
    /// if nothing was done and the caller must make a synchronous request. The delegations of `holds`
    /// are kept until it is confirmed.
    ///
    /// `apply` applies the change with the given time, if possible, and returns the request. It runs
    /// under the lock of the queue. Errors: those of waiting for an unreachable server.
    pub(crate) async fn acknowledge_early<Q: Call<Reply: Into<Confirmation>>>(
        self: &Arc<Self>,
        creds: &Credentials,
        change: Change,
        holds: Vec<Ino>,
        apply: impl FnOnce(Timestamp) -> Option<(Q, LocalChange)>,
    ) -> Result<bool> {
        if !holds.iter().all(|ino| self.metadata.is_exclusive(*ino)) || !self.acknowledges_early() {
            return Ok(false);
        }
        if !lock_holders::may_return_early(self, &holds) {
            return Ok(false);
        }
        interrupt::wait(self.enqueue_locks(creds.uid, change.inode)).await?;
        // Read before the lease is checked, so that no lapse can lie between the two.
        let last_lapse = self.session.last_lapse();
        if self.session.lease_left().is_none() || !self.rpc.is_answering() {
            return Ok(false);
        }
        let creates = &self.pending.creates;
        let deferred = Vec::from_iter(change.inode.and_then(|ino| creates.get(ino)));
        if !creates.are_sent(&deferred) && !planted(Fault::RenamedBeforeClose) {
            return Ok(false);
        }
        // A new inode has no location yet.
        let existing = change.inode.filter(|_| change.kind != ChangeKind::ExclusiveCreate);
        let concerned: Vec<Ino> = holds.iter().copied().chain(change.inode).collect();
        let targets = change.dir.into_iter().chain(existing).collect();
        let Ok(lock_guard) = lock_holders::admit(self, targets) else { return Ok(false) };
        let (sent, stamp, now) = (Sent::default(), self.metadata.stamp(), self.clock.now());
        let applied = self.pending.queue.push_applied(change, || {
            let (request, local) = apply(self.session.server_time())?;
            let (direct, precondition) = (Some(sent.clone()), (local.version, last_lapse));
            Some((
                (request, local),
                SendOptions { direct, holds, precondition, ..SendOptions::default() },
            ))
        });
        let Some(((request, local), place)) = applied else { return Ok(false) };
        place.under_lock(lock_guard);
        let (answer, is_answered) = oneshot::channel();
        let (creds, client) = (creds.clone(), Arc::clone(self));
        let task = direct_send::begin(&self.runtime, async move {
            let reply = client.rpc.call_at(&creds, request, Some(&place)).await;
            if let Some(create) = deferred.first() {
                // Replies are applied in the order of execution.
                place.earlier(Some(create.reserved.ino)).wait().await;
            }
            let done = reply.and_then(|reply| client.confirm(&local, stamp, now, reply.into()));
            if let Err(error) = &done {
                client.forget_in_kernel(client.metadata.undo(&local), None);
                client.invalidate_kernel(&local.keys());
                // A caller that still waits returns the error itself.
                if is_answered.await == Ok(true) {
                    tracing::warn!(change = ?local, %error, "the server refused an acknowledged change: undoing it");
                    client.pending.refuse(&concerned, error);
                }
            }
            if local.is_new_directory && !client.metadata.is_delegated(local.ino) {
                // Other clients find it once its parent is released, and would recall nothing.
                client.wait_for(client.pending.queue.holding(|ino| *ino == local.ino)).await;
                client.send_creates(client.pending.creates.within(local.ino)).await;
            }
            done
        });
        let is_sent = sent.is_set();
        // The task may have ended already.
        let _ = answer.send(is_sent);
        if !is_sent {
            let cut = |e| Err(FsError::new(Code::Io, format!("metadata change task failed: {e}")));
            interrupt::wait(task).await?.unwrap_or_else(cut)?;
        }
        Ok(true)
    }

    /// Sends the deferred creates of a user's files that were opened with `O_EXCL`, before a change
    /// of `ino` that may rely on them as locks. Waits for those that this thread cannot send.
    pub(crate) async fn enqueue_locks(&self, uid: u32, ino: Option<Ino>) {
        let unsent = || self.pending.creates.unsent_locks(uid, ino);
        let mut locks = unsent();
        if let Some(hooks) = self.hooks().filter(|_| !locks.is_empty() && direct_send::is_allowed())
        {
            locks.iter().for_each(|lock| hooks.send_create_now(lock.reserved.ino));
            locks = unsent();
        }
        if !locks.is_empty() {
            self.send_creates(locks).await;
        }
    }

    /// Applies the reply to a change that began at `stamp` and `now`. Fails on an invalid reply.
    fn confirm(
        &self,
        change: &LocalChange,
        stamp: RequestStamp,
        now: BootTime,
        reply: Confirmation,
    ) -> Result<()> {
        let attr = convert::need_attr(reply.attr)?;
        let dir = change.dir.map(|_| convert::need_attr(reply.dir)).transpose()?;
        let (is_new, is_removal) = (change.version == 0, dir.is_some() && change.added.is_none());
        if is_new || is_removal {
            self.pending.unflushed.add();
        }
        if is_removal {
            self.keep_orphan(&attr, &[]);
        }
        // The reply to a link does not report the free space.
        if let Some(roomy) = reply.roomy.filter(|roomy| is_new || *roomy) {
            self.pending.creates.record_free_space(roomy, now);
        }
        let mark = reply.mark.unwrap_or_default();
        self.forget_in_kernel(self.metadata.confirm(stamp, &mark, change, dir, attr), None);
        Ok(())
    }

    /// Appends a change that the server executes after all pending changes, so that it need not
    /// wait for their replies. `None` if there are none, or if one of them has not been sent.
    pub(crate) fn push_after_pending(&self, change: Change) -> Option<Arc<Place>> {
        let (creates, queue) = (&self.pending.creates, &self.pending.queue);
        let are_sent = creates.are_sent(&creates.all()) && queue.is_all_sent();
        (are_sent && self.session.calls_in_turn() && direct_send::is_allowed()).then(|| {
            let (direct, order) = (Some(Sent::default()), Some(Order::Serial));
            let sending = SendOptions { direct, order, ..SendOptions::default() };
            queue.push(change, Stage::Waiting, sending)
        })
    }

    /// Reports the directories of a completed change that are still not delegated.
    pub(super) async fn changed_names_synchronously(
        self: &Arc<Self>,
        creds: &Credentials,
        keys: &[Key],
    ) {
        let mut dirs = keys.iter().filter_map(|key| match key {
            Key::Name(dir, _) => Some(*dir),
            Key::Attr(_) | Key::Listing(_) | Key::Dir(_) => None,
        });
        if let Some(dir) = dirs.find(|dir| !self.metadata.is_delegated(*dir)) {
            self.missed_delegation(creds, dir).await;
        }
    }

    /// Reports a change that waited for the server because `ino` is not delegated. May request
    /// delegations, and then waits for the reply. An eviction after the change has returned would
    /// race with readers that react to it, and their kernel would discard the new attributes.
    pub(crate) async fn missed_delegation(self: &Arc<Self>, creds: &Credentials, ino: Ino) {
        if !self.session.delegates() || !self.acknowledges_early() {
            return;
        }
        let (client, creds) = (Arc::clone(self), creds.clone());
        let Some(budget) = self.metadata.missed_delegation(ino) else { return };
        let request = dfs_threads::spawn_on(&self.runtime, async move {
            let wanted = client.metadata.wanted_delegations(ino, budget);
            let (stamp, inos) = (client.metadata.stamp(), wanted.iter().map(|ino| ino.0).collect());
            let reply = match wanted.is_empty() {
                true => Ok(v1::DelegateRep::default()),
                false => client.rpc.call(&creds, v1::DelegateReq { caller: None, inos }).await,
            };
            let reply = reply.inspect_err(|error| tracing::debug!(%error, "no delegations"));
            let v1::DelegateRep { as_of, inos, has_owner_quotas, .. } = reply.unwrap_or_default();
            client.metadata.has_owner_quotas.fetch_or(has_owner_quotas, Ordering::SeqCst);
            let granted: Vec<Ino> = inos.into_iter().map(Ino).collect();
            client.metadata.delegations_granted(stamp, Seq(as_of), &wanted, &granted);
        });
        // The change has succeeded, however the wait ends.
        let _ = Box::pin(interrupt::wait(timeout(REPLY_WAIT, request))).await;
    }
}
