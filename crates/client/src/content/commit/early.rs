//! Sends the data of a new file after its create, without waiting for the reply
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A shell redirection closes the empty file and then writes through a duplicate descriptor. The
//! second close orders its commit after the create, so neither close waits for a reply. The same
//! serves a file whose exclusive creation has waited for the server.

use crate::client::Client;
use crate::content::file::File;
use crate::direct_send;
use crate::metadata::Key;
use crate::pending::queue::{Guard, Place, SendOptions};
use crate::transport::Sent;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::{Ino, Result};
use dfs_proto::{convert, v1};

/// A close that returns once its request is sent.
#[derive(Clone, Debug)]
pub(crate) struct EarlyClose {
    pub(super) sent: Sent,
    /// The user who opened the file.
    pub(super) uid: u32,
    /// An earlier request has carried the create.
    pub(super) follows_create: bool,
}

impl EarlyClose {
    /// Sends a commit that follows the create, and waits for both replies. `None` if the caller must
    /// send it in the normal way: other clients may know the file, or the server has postponed the
    /// create. `record` gets the new attributes before programs can.
    pub(super) async fn follow_create(
        &self,
        client: &Client,
        creds: &Credentials,
        request: &v1::CommitReq,
        (file, made_at, lock_guard): (&File, Option<u64>, Option<Guard>),
        record: impl FnOnce(&Attr),
    ) -> Option<Result<v1::CommitRep>> {
        let (ino, pending) = (Ino(request.ino), &client.pending);
        let is_possible = client.session.ordered_calls() && direct_send::is_allowed();
        let dir = client.metadata.home(ino).filter(|_| is_possible)?;
        let change = Change::new(ChangeKind::Update, self.uid, Some(ino)).with_names(dir, []);
        let direct = Some(self.sent.clone());
        let sending = SendOptions { direct, holds: vec![dir], made_at, ..SendOptions::default() };
        // Checked again, because only a later recall of the directory waits for this commit.
        let (_, place) =
            pending.queue.push_applied(change, || Some((client.metadata.home(ino)?, sending)))?;
        place.under_lock(lock_guard);
        // The server chooses the `ctime`, so programs get no attributes until it has replied.
        let hidden = [Key::Attr(ino)];
        client.metadata.begin_change(&hidden);
        let outcome = commit_at(client, creds, request.clone(), &place, record).await;
        client.metadata.end_change(&hidden);
        if outcome.is_err() && !pending.creates.has(ino) {
            file.reject_if_cancelled(&place);
        }
        (outcome.is_ok() || !pending.creates.has(ino)).then_some(outcome)
    }
}

async fn commit_at(
    client: &Client,
    creds: &Credentials,
    request: v1::CommitReq,
    place: &Place,
    record: impl FnOnce(&Attr),
) -> Result<v1::CommitRep> {
    let (stamp, answered) = (client.metadata.stamp(), client.pending.unflushed.answered());
    let (ino, is_unflushed) = (Ino(request.ino), request.later && client.session.relaxed());
    let outcome = client.rpc.call_at(creds, request, Some(place)).await;
    // Replies are applied in the order of execution.
    place.earlier(Some(ino)).wait().await;
    let reply = outcome?;
    client.pending.unflushed.committed(answered, is_unflushed);
    let attr = convert::need_attr(reply.attr.clone())?;
    record(&attr);
    client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
    Ok(reply)
}
