//! Sends unlock requests, and repeats those that failed because the mount was cut off.
//!
//! The session of a suspended or disconnected soft mount can continue later, with all its locks.
//! The program that held one may be gone by then.

use crate::client::Client;
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::UnlockReq;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between attempts in the background.
const RETRY: Duration = Duration::from_secs(1);

/// Unlocks at the server. If the mount is cut off, this fails and the request is repeated later.
pub(super) async fn send(
    client: &Arc<Client>,
    creds: &Credentials,
    request: UnlockReq,
) -> Result<()> {
    let sent = client.change(creds, Vec::new(), request.clone(), |_, _| Ok(())).await.map(drop);
    if sent.as_ref().is_err_and(|error| is_cut_off(client, error)) {
        let mut unsent = client.locks.unsent.lock();
        unsent.push_back(request);
        if unsent.len() == 1 {
            client.runtime.spawn(keep_resending(Arc::downgrade(client)));
        }
    }
    sent
}

/// Returns when no request is left to repeat. One could otherwise release a newer lock.
pub(super) async fn catch_up(client: &Arc<Client>) -> Result<()> {
    if client.locks.unsent.lock().is_empty() {
        return Ok(());
    }
    // In a task, so that a signal leaves no request in flight without its turn.
    let resent = interrupt::wait(client.runtime.spawn(resend(Arc::clone(client)))).await?;
    resent.unwrap_or_else(|error| Err(FsError::new(Code::Io, format!("cannot unlock: {error}"))))
}

async fn resend(client: Arc<Client>) -> Result<()> {
    let first = || client.locks.unsent.lock().front().cloned();
    let _turn = client.locks.resending.lock().await;
    while let Some(request) = first() {
        match client.change(&Credentials::root(), Vec::new(), request, |_, _| Ok(())).await {
            Err(error) if is_cut_off(&client, &error) => return Err(error),
            _ => drop(client.locks.unsent.lock().pop_front()),
        }
    }
    Ok(())
}

async fn keep_resending(client: Weak<Client>) {
    loop {
        tokio::time::sleep(RETRY).await;
        let Some(client) = client.upgrade() else { return };
        if resend(client).await.is_ok() {
            return;
        }
    }
}

fn is_cut_off(client: &Client, error: &FsError) -> bool {
    match error.code {
        // A soft mount has timed out.
        Code::Io => client.session.lease_left().is_none(),
        code => code == Code::NotPermitted,
    }
}
