//! Runs a metadata change to completion (PROTOCOL 2.7, 3.2, 3.3).

use crate::client::{Client, lock_holders};
use crate::direct_send::{self, StartedTask};
use crate::interrupt;
use crate::metadata::Key;
use crate::pending::queue::Place;
use crate::transport::{Call, Verb};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// After this time, or as soon as the server is unresponsive, a signal can interrupt the wait.
const INTERRUPTIBLE_AFTER: Duration = Duration::from_secs(2);

/// Marks the keys that a running change touches. They are not served from the cache meanwhile.
struct ChangeGuard {
    client: Arc<Client>,
    touched: Vec<Key>,
}

impl Drop for ChangeGuard {
    fn drop(&mut self) {
        self.client.metadata.end_change(&self.touched);
    }
}

/// Implements [`Client::change`].
///
/// The change runs as its own task because the caller may be interrupted. The server sends no
/// invalidations for our own changes, so the reply must always be processed.
pub(crate) async fn run<Q: Call>(
    client: &Arc<Client>,
    creds: &Credentials,
    touched: Vec<Key>,
    request: Q,
    place: Arc<Place>,
    apply: impl FnOnce(&Client, &Q::Reply) -> Result<()> + Send + 'static,
) -> Result<Q::Reply> {
    // The data of a commit has other authors than the current call.
    if !matches!(Q::VERB, Verb::Commit) {
        let targets = lock_holders::targets(&touched);
        lock_holders::wait_for_close(client, &targets).await;
        place.under_lock(lock_holders::admit(client, targets)?);
    }
    client.session.gate().await?;
    client.metadata.begin_change(&touched);
    let running = ChangeGuard { client: Arc::clone(client), touched };
    let (creds, interruptible_at) = (creds.clone(), Instant::now() + INTERRUPTIBLE_AFTER);
    let sends = place.direct().is_some();
    let awaits_pending = !Q::VERB.skips_pending_creates();
    // The server orders it after the pending changes (`push_after_pending`).
    let follows = awaits_pending && sends;
    let work = async move {
        let client = &running.client;
        if awaits_pending && !follows {
            client.send_pending_changes().await;
        }
        let outcome = client.rpc.call_at(&creds, request, Some(&place)).await;
        if follows {
            // Replies are applied in the order of execution.
            place.earlier(None).wait().await;
        }
        let outcome = outcome.and_then(|reply| apply(client, &reply).map(|()| reply));
        match &outcome {
            Ok(_) => client.changed_names_synchronously(&creds, &running.touched).await,
            Err(error) => handle_failure(client, &running.touched, error),
        }
        let changes_names = || running.touched.iter().any(|key| matches!(key, Key::Name(..)));
        if outcome.is_ok() && client.pending.is_synchronous() && changes_names() {
            Box::pin(client.flush()).await?;
        }
        outcome
    };
    let mut task = match sends {
        true => direct_send::begin(&client.runtime, work),
        false => StartedTask::Running(dfs_threads::spawn_on(&client.runtime, work)),
    };
    if follows {
        client.rpc.poll_replies_now();
    }
    let interruptible = async {
        tokio::select! {
            () = sleep_until(interruptible_at) => {}
            () = client.rpc.silence() => {}
        }
    };
    let joined = tokio::select! {
        biased;
        joined = &mut task => joined,
        () = interruptible => interrupt::wait(task).await?,
    };
    joined.unwrap_or_else(|e| {
        Err(FsError::new(Code::Io, format!("metadata change task failed: {e}")))
    })
}

/// Handles a failed change. Its keys are dropped, in case the refusal contradicts the cache. After
/// any failure but a plain refusal the change may have happened, so the kernel is invalidated too.
fn handle_failure(client: &Client, touched: &[Key], error: &FsError) {
    client.metadata.forget(touched);
    if error.code == Code::Busy {
        // The error number alone names neither the cause nor the remedy.
        tracing::warn!(%error, "the server refused a change");
    }
    if matches!(error.code, Code::Io | Code::Unavailable | Code::SessionExpired) {
        client.invalidate_kernel(touched);
    }
}
