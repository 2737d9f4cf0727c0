//! Receives a store's list of replicas, as a stream or in separate requests.
//!
//! A store of this file system is admitted after the first part. A listing has no total deadline;
//! it is abandoned when the store sends no part for the store timeout.

use super::Cluster;
use super::registration::Registration;
use crate::storeserver::REGISTRATION_PART;
use crate::timers::timers;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::identity_from;
use dfs_proto::v1::{self, RegisterRep, RegisterReq};
use futures_util::{Stream, TryStreamExt};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The queue to the task that owns a registration, with the number of its listing.
pub(super) type PartQueue = (u64, mpsc::Sender<Part>);

/// A part after the first.
pub(super) struct Part {
    copies: Vec<v1::Copy>,
    is_last: bool,
    reply: oneshot::Sender<Result<RegisterRep>>,
}

/// Begins a registration with its first message.
async fn begin(cluster: &Arc<Cluster>, first: RegisterReq) -> Result<Registration> {
    let has_bucket = cluster.server.objects.bucket().is_some();
    require!(!has_bucket, NotSupported, "a name server with --bucket uses no file stores");
    let unnamed = || FsError::new(Code::Invalid, "the request has no file store address");
    let store = first.store.filter(|store| !store.address.is_empty()).ok_or_else(unnamed)?;
    let recorded = identity_from(first.identity);
    let mut registration = Box::pin(cluster.register(store, recorded, first.store_id)).await?;
    registration.add(first.copies).await?;
    Ok(registration)
}

/// See `NameServer.RegisterFilesAndTombstones`.
pub(crate) async fn register_stream(
    cluster: &Arc<Cluster>,
    mut stream: impl Stream<Item = Result<RegisterReq>> + Unpin,
) -> Result<RegisterRep> {
    let stalled = |_| FsError::new(Code::Stale, "the list of replicas has stopped arriving");
    let limit = timers().store_timeout();
    let first = timeout(limit, stream.try_next()).await.map_err(stalled)??.unwrap_or_default();
    // A third-party store need not bound its versions, and then only its whole list does.
    let (highest, is_long) = (first.highest, first.copies.len() >= REGISTRATION_PART);
    let mut registration = begin(cluster, first).await?;
    if is_long && highest > 0 {
        Box::pin(registration.admit_early(highest)).await?;
    }
    while let Some(more) = timeout(limit, stream.try_next()).await.map_err(stalled)?? {
        registration.add(more.copies).await?;
    }
    Box::pin(registration.finish(highest)).await
}

/// See `NameServer.RegisterPart`.
pub(crate) async fn register_part(
    cluster: &Arc<Cluster>,
    request: v1::RegisterPartReq,
) -> Result<RegisterRep> {
    let v1::RegisterPartReq { part, store, listing, is_last } = request;
    let part = part.unwrap_or_default();
    if listing == 0 {
        return Box::pin(first_part(cluster, part, is_last)).await;
    }
    let queue = cluster.parts.lock().get(&store).filter(|(number, _)| *number == listing).cloned();
    let (reply, replied) = oneshot::channel();
    if let Some((_, queue)) = queue
        && queue.send(Part { copies: part.copies, is_last, reply }).await.is_ok()
        && let Ok(result) = replied.await
    {
        return result;
    }
    // The reply to the last part may have been lost.
    let is_complete = cluster.registry().listings.is_complete(&store, listing);
    require!(is_complete, Stale, "the listing of file store {store} was abandoned");
    Ok(RegisterRep { listing, admitted: true, ..cluster.registration_reply() })
}

async fn first_part(
    cluster: &Arc<Cluster>,
    first: RegisterReq,
    is_last: bool,
) -> Result<RegisterRep> {
    let highest = first.highest;
    let mut registration = begin(cluster, first).await?;
    if is_last {
        return Box::pin(registration.finish(highest)).await;
    }
    Box::pin(registration.admit_early(highest)).await?;
    let (reply, (queue, parts)) = (registration.reply(), mpsc::channel(1));
    cluster.parts.lock().insert(registration.store().to_owned(), (reply.listing, queue));
    dfs_threads::spawn(later_parts(registration, highest, parts));
    Ok(reply)
}

/// Runs in a task, so that a request that times out does not interrupt the registration.
async fn later_parts(
    mut registration: Registration,
    highest: u64,
    mut parts: mpsc::Receiver<Part>,
) {
    while let Ok(Some(part)) = timeout(timers().store_timeout(), parts.recv()).await {
        // The store repeats a request whose reply it does not receive.
        match registration.add(part.copies).await {
            Ok(()) if part.is_last => {
                return drop(part.reply.send(Box::pin(registration.finish(highest)).await));
            }
            Ok(()) => drop(part.reply.send(Ok(registration.reply()))),
            Err(error) => return drop(part.reply.send(Err(error))),
        }
    }
}
