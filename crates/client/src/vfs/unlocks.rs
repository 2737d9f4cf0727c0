//! Sends unlock requests, and repeats those that failed because the mount was cut off.
//!
//! The session of a suspended or disconnected soft mount can continue later, with all its locks.
//! The program that held one may be gone by then.

use crate::client::Client;
use crate::client::lock_rights::Request;
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::UnlockReq;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between attempts in the background.
const RETRY: Duration = Duration::from_secs(1);

/// Unlocks at the server. If the mount is cut off, this fails and the request is repeated later.
pub(super) async fn send(
    client: &Arc<Client>,
    creds: &Credentials,
    running: &Request<'_>,
    request: UnlockReq,
) -> Result<()> {
    let ready = running.ready().await;
    let is_unsent = ready.is_err();
    let sent = match ready {
        Ok(()) => client.change(creds, Vec::new(), request.clone(), |_, _| Ok(())).await.map(drop),
        failure => failure,
    };
    if is_unsent || sent.as_ref().is_err_and(is_cut_off) {
        let ino = Ino(request.ino);
        client.locks.unsent.lock().push(request);
        dfs_threads::spawn_on(&client.runtime, keep_resending(Arc::downgrade(client), ino));
    }
    sent
}

/// Returns when no request for `ino` is left to repeat. One could otherwise release a newer lock.
pub(super) async fn catch_up(client: &Arc<Client>, ino: Ino) -> Result<()> {
    if oldest(client, ino).is_none() {
        return Ok(());
    }
    // In a task, so that a signal leaves no request in flight without its turn.
    let resent =
        interrupt::wait(dfs_threads::spawn_on(&client.runtime, resend(Arc::clone(client), ino)))
            .await?;
    resent.unwrap_or_else(|error| Err(FsError::new(Code::Io, format!("cannot unlock: {error}"))))
}

async fn keep_resending(client: Weak<Client>, ino: Ino) {
    loop {
        tokio::time::sleep(RETRY).await;
        let Some(client) = client.upgrade() else { return };
        if resend(client, ino).await.is_ok() {
            return;
        }
    }
}

async fn resend(client: Arc<Client>, ino: Ino) -> Result<()> {
    // Only the holder of the turn removes requests, so their indexes stay valid.
    let _turn = client.locks.resending.lock().await;
    while let Some((index, request)) = oldest(&client, ino) {
        let running = Request::begin(&client, ino);
        running.ready().await?;
        match client.change(&Credentials::root(), Vec::new(), request, |_, _| Ok(())).await {
            Err(error) if is_cut_off(&error) => return Err(error),
            _ => drop(client.locks.unsent.lock().remove(index)),
        }
    }
    Ok(())
}

/// The oldest request to repeat for `ino`, with its index.
fn oldest(client: &Client, ino: Ino) -> Option<(usize, UnlockReq)> {
    let unsent = client.locks.unsent.lock();
    unsent.iter().position(|request| request.ino == ino.0).map(|at| (at, unsent[at].clone()))
}

/// Whether the server refuses the mount, or a soft mount has timed out.
fn is_cut_off(error: &FsError) -> bool {
    matches!(error.code, Code::NotPermitted | Code::Io)
}
