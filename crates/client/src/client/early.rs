//! Changes that are acknowledged as soon as they are sent
//! (`docs/internals/design/delegated-directories.md`). This is limited to inodes delegated to
//! this client, where no other client can observe whether the server has executed them yet.

use crate::client::Client;
use crate::config::RetryPolicy;
use crate::interrupt;
use crate::metadata::RequestStamp;
use crate::pending::order::Step;
use crate::rpc::Order;
use crate::sending;
use crate::transport::{Call, Sent};
use dfs_core::access::Credentials;
use dfs_core::change_queue::Change;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::fmt::Debug;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A change applied locally but not yet on the server. A refusal fails the next `fsync`.
pub(crate) trait EarlyChange<Reply>: Debug + Send + 'static {
    /// Handles the reply; the change was applied locally at `stamp`. Fails on an invalid reply.
    fn confirmed(&self, client: &Client, stamp: RequestStamp, reply: Reply) -> Result<()>;

    /// Undoes the change locally, because the server refused it.
    fn refused(&self, client: &Client);

    /// Returns when nothing else must happen before the delegations may be released.
    fn settled(&self, _: &Arc<Client>) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// The inodes that a namespace change involves.
pub(crate) struct ChangeScope {
    /// Inodes whose delegation must be kept until the change completes.
    pub(crate) dirs: Vec<Ino>,
    /// The inode that gains or loses a name.
    pub(crate) of: Ino,
    /// The change is ordered after the last change of this inode.
    pub(crate) follows: Ino,
    /// It is also ordered after all changes in flight inside `follows`.
    pub(crate) follows_within: bool,
    /// What determines its order in the queue.
    pub(crate) change: Change,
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

    /// Applies a namespace change locally and sends it to the server. Returns true if it is in
    /// flight, and false if nothing was done and the caller must make a synchronous request.
    ///
    /// `known_here` applies the change with the given time, if possible, and returns the request.
    /// Errors: those of waiting for an unreachable server.
    pub(crate) async fn acknowledge_early<Q: Call, A: EarlyChange<Q::Reply>>(
        self: &Arc<Self>,
        creds: &Credentials,
        ChangeScope { dirs, of, follows, follows_within, change: queued }: ChangeScope,
        known_here: impl FnOnce(Timestamp) -> Option<(Q, A)>,
    ) -> Result<bool> {
        if !dirs.iter().all(|ino| self.metadata.is_exclusive(*ino)) || !self.acknowledges_early() {
            return Ok(false);
        }
        if self.pending.in_flight.is_full() {
            self.rpc.hurry();
        }
        let sent = Sent::default();
        let (step, end) = Step::begin(sent.clone());
        let concerned = [dirs.as_slice(), &[of]].concat();
        // Registered before the change is visible, so that a recall of the directory finds it.
        let begun = self.pending.in_flight.begin(dirs, step.clone());
        let under_way = interrupt::wait(begun).await?;
        if self.session.lease_left().is_none() || !self.rpc.is_answering() {
            return Ok(false);
        }
        let after = self.pending.order.last(follows);
        let possible = match &after {
            // An unsent predecessor may first need a request that waits for this change.
            Some(step) => {
                let on_its_way = step.sent().is_set() || planted(Fault::RenamedBeforeClose);
                self.session.ordered_calls() && on_its_way
            }
            // A file whose create is still deferred has no step to follow.
            None => !self.pending.creates.has(of),
        };
        let stamp = self.metadata.stamp();
        let known_here = possible.then(|| known_here(self.session.server_time())).flatten();
        let Some((request, change)) = known_here else { return Ok(false) };
        // Only now, so that everything visible locally is already in flight.
        let within = if follows_within { self.within(follows, &step) } else { Vec::new() };
        let after = after.into_iter().chain(within).collect();
        // Between the steps that it follows and those that can follow it, so no wait forms a cycle.
        let place = Some(self.pending.queue.push(queued, sent.clone()));
        let step = self.pending.order.follow(of, step, end);
        let order = Order { sent: Some(sent.clone()), after, place };
        let (answer, is_answered) = oneshot::channel();
        let (creds, client) = (creds.clone(), Arc::clone(self));
        let runtime = client.runtime.clone();
        let task = sending::begin(&runtime, async move {
            let reply = client.rpc.call_early(&creds, request, order).await;
            let done = reply.and_then(|reply| change.confirmed(&client, stamp, reply));
            if let Err(error) = &done {
                change.refused(&client);
                // A caller that still waits returns the error itself.
                if is_answered.await == Ok(true) {
                    tracing::warn!(?change, %error, "the server refused an acknowledged change: undoing it");
                    client.pending.refusals.add(&concerned, error);
                }
            }
            drop(step);
            change.settled(&client).await;
            drop(under_way);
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

    /// An order that lets a synchronous change follow all pending ones without waiting for their
    /// replies. `None` if there are none, or if one of them has not been sent.
    pub(crate) fn order_after_pending(&self) -> Option<Order> {
        let creates = self.pending.creates.all();
        let creates = creates.iter().map(|file| self.pending.order.last(file.reserved.ino));
        let mut after = creates.collect::<Option<Vec<Step>>>()?;
        after.extend(self.pending.in_flight.steps());
        let are_sent = !after.is_empty() && after.iter().all(|step| step.sent().is_set());
        (are_sent && self.session.calls_in_turn() && sending::may()).then(|| Order {
            sent: Some(Sent::default()),
            after,
            place: None,
        })
    }

    /// The changes in flight in a directory, other than `step`.
    fn within(&self, dir: Ino, step: &Step) -> Vec<Step> {
        let files = self.pending.creates.within(dir);
        let creates = files.iter().filter_map(|file| self.pending.order.last(file.reserved.ino));
        creates.chain(self.pending.in_flight.others_in(step, dir)).collect()
    }
}
