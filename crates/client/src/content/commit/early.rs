//! Sends the data of a new file while its create is in flight
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A shell redirection closes the empty file and then writes through a duplicate descriptor. The
//! second close orders its commit after the create, so neither close waits for a reply.

use crate::client::Client;
use crate::metadata::Key;
use crate::pending::order::Step;
use crate::rpc::Order;
use crate::sending;
use crate::transport::Sent;
use dfs_core::access::Credentials;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::{Ino, Result};
use dfs_proto::{convert, v1};

/// A close that returns once its request is sent.
#[derive(Clone, Debug)]
pub(crate) struct EarlyClose {
    pub(super) sent: Sent,
    /// The user who opened the file.
    pub(super) uid: u32,
    /// The file's last change in flight, if an earlier close has sent the create.
    pub(super) after: Option<Step>,
}

impl EarlyClose {
    /// Sends a commit that follows the create in flight, and waits for both replies. `None` if the
    /// caller must send it in the normal way: the create is not in flight, other clients may know
    /// the file, or the server has postponed the create.
    pub(super) async fn follow_create(
        &self,
        client: &Client,
        creds: &Credentials,
        request: &v1::CommitReq,
    ) -> Option<Result<v1::CommitRep>> {
        let (ino, pending) = (Ino(request.ino), &client.pending);
        let after = self.after.clone().filter(|_| client.session.ordered_calls())?;
        let dir = client.metadata.home(ino).filter(|_| sending::may())?;
        if pending.in_flight.is_full() {
            client.rpc.hurry();
        }
        let (step, _end) = Step::begin(self.sent.clone());
        let _under_way = pending.in_flight.begin(vec![dir], step).await;
        // Checked again, because only a later recall of the directory waits for this commit.
        client.metadata.home(ino)?;
        // The server chooses the `ctime`, so programs get no attributes until it has replied.
        let hidden = [Key::Attr(ino)];
        client.metadata.begin_change(&hidden);
        let outcome = self.commit_after(client, creds, request.clone(), after).await;
        client.metadata.end_change(&hidden);
        (outcome.is_ok() || !pending.creates.has(ino)).then_some(outcome)
    }

    async fn commit_after(
        &self,
        client: &Client,
        creds: &Credentials,
        request: v1::CommitReq,
        after: Step,
    ) -> Result<v1::CommitRep> {
        let (stamp, answered) = (client.metadata.stamp(), client.pending.unflushed.answered());
        let is_unflushed = request.later && client.session.relaxed();
        let change = Change::new(ChangeKind::Update, self.uid, Some(Ino(request.ino)));
        let place = Some(client.pending.queue.push(change, self.sent.clone()));
        let order = Order { sent: Some(self.sent.clone()), after: vec![after.clone()], place };
        let outcome = client.rpc.call_early(creds, request, order).await;
        // Replies are applied in the order of execution.
        after.over().await;
        let reply = outcome?;
        client.pending.unflushed.committed(answered, is_unflushed);
        let attr = convert::need_attr(reply.attr.clone())?;
        client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
        Ok(reply)
    }
}
