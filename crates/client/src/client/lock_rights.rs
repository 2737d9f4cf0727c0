//! Grants locks without the server under a lock right, and returns such rights
//! (`docs/internals/design/cached-locks.md`). [`RightCache`] makes the decisions.
//!
//! Its mutex is held while the locks change under a right, so that a return reports all of them. It
//! precedes the mutex of the locks. The lease is checked outside of it, because a lapse takes it.

use super::Client;
use crate::config::RetryPolicy;
use crate::handover::{Key, Kind, Table};
use crate::locks::comparable;
use crate::types::RecordLock;
use crate::wait;
use dfs_core::access::Credentials;
use dfs_core::lock::{self, LocalDecision, Recalled, RightCache};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The interval between attempts to return a right.
const RETRY: Duration = Duration::from_millis(250);

/// The lock rights of a client.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    cache: Mutex<RightCache>,
    /// Notified when the server has confirmed a return.
    returned: Notify,
    /// For the tasks that session events start.
    client: OnceLock<Weak<Client>>,
}

impl Rights {
    /// The rights that `table` lists.
    pub(crate) fn new(table: &Table) -> Rights {
        let mut cache = RightCache::default();
        for (Key(_, ino, _), id) in table.all::<u64>(Kind::LockRight) {
            cache.inherit(Ino(ino), id);
        }
        Rights { cache: Mutex::new(cache), ..Rights::default() }
    }
}

/// Begins to return the rights of an earlier daemon. Call it before the session's first event.
pub(crate) fn start(client: &Arc<Client>) {
    client.lock_rights.client.get_or_init(|| Arc::downgrade(client));
    end_all(client);
}

/// Whether the client can decide on the locks of an inode at the moment.
pub(crate) fn is_usable(client: &Client, ino: Ino) -> bool {
    client.session.lease_left().is_some()
        && client.lock_rights.cache.lock().use_right(client.clock.now(), ino)
}

/// Decides on a lock request, and records a granted lock.
pub(crate) fn lock(
    client: &Client,
    ino: Ino,
    (lock, one_client): (&RecordLock, bool),
    wait: bool,
) -> LocalDecision {
    if client.session.lease_left().is_none() {
        return LocalDecision::AskServer;
    }
    let mut cache = client.lock_rights.cache.lock();
    let wanted = comparable(lock, one_client);
    let decision = cache.lock(client.clock.now(), ino, &client.locks.of(ino), (&wanted, wait));
    if decision == LocalDecision::Granted {
        client.locks.add(ino, lock, one_client);
    }
    decision
}

/// Unlocks a range. Returns false, without a change, if the server must do that.
pub(crate) fn unlock(client: &Client, ino: Ino, lock: &RecordLock) -> bool {
    if client.session.lease_left().is_none() {
        return false;
    }
    let mut cache = client.lock_rights.cache.lock();
    let is_local = cache.may_change(client.clock.now(), ino, client.locks.of(ino).len());
    if is_local {
        client.locks.remove(ino, lock);
    }
    is_local
}

/// The result of F_GETLK; `None` if only the server knows it.
pub(crate) fn test(client: &Client, ino: Ino, lock: &RecordLock) -> Option<Option<RecordLock>> {
    client.session.lease_left()?;
    let mut cache = client.lock_rights.cache.lock();
    if !cache.use_right(client.clock.now(), ino) {
        return None;
    }
    let wanted = comparable(lock, false);
    Some(lock::first_conflict(&client.locks.of(ino), &wanted).map(|held| RecordLock {
        owner: held.owner.owner,
        kind: held.kind,
        pid: held.pid,
        exclusive: held.exclusive,
        start: held.range.start,
        end: lock::last_byte(held.range),
    }))
}

/// A request that reads or changes the locks of an inode at the server. It lasts until the client's
/// locks reflect the reply.
pub(crate) struct Request<'a> {
    client: &'a Client,
    ino: Ino,
}

impl<'a> Request<'a> {
    /// Begins a request when the inode has no right any more. Errors: those of [`Request::ready`].
    pub(crate) async fn after_return(client: &'a Client, ino: Ino) -> Result<Request<'a>> {
        loop {
            {
                let mut cache = client.lock_rights.cache.lock();
                if !cache.has_right(ino) {
                    cache.begin_request(ino);
                    return Ok(Request { client, ino });
                }
                begin_return(client, &mut cache, ino);
            }
            Box::pin(until_returned(client, ino)).await?;
        }
    }

    /// Begins a request immediately. It must not be sent before [`Request::ready`].
    pub(crate) fn begin(client: &'a Client, ino: Ino) -> Request<'a> {
        let mut cache = client.lock_rights.cache.lock();
        cache.begin_request(ino);
        begin_return(client, &mut cache, ino);
        Request { client, ino }
    }

    /// Waits for the return of the inode's right. Errors: `Interrupted` while the server is
    /// unresponsive; `Io` when a soft mount times out; the server's refusal of this client.
    pub(crate) async fn ready(&self) -> Result<()> {
        if !self.client.lock_rights.cache.lock().has_right(self.ino) {
            return Ok(());
        }
        Box::pin(until_returned(self.client, self.ino)).await
    }

    /// Whether this lock request should ask for a right.
    pub(crate) fn wants_right(&self) -> bool {
        self.client.lock_rights.cache.lock().wants_right(self.client.clock.now(), self.ino)
    }

    /// Ends the request with the right in its reply; 0 stands for none.
    pub(crate) fn finish(self, id: u64) {
        let Request { client, ino } = self;
        if id == 0 {
            return;
        }
        let mut cache = client.lock_rights.cache.lock();
        if !cache.accept(client.clock.now(), ino, id, client.locks.of(ino).len()) {
            return spawn_return(client, ino, id, None);
        }
        client.table().put(Kind::LockRight.of(ino.0), || id);
        let weak = client.lock_rights.client.get().cloned().unwrap_or_default();
        dfs_threads::spawn_on(&client.runtime, return_when_idle(weak, ino, id));
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.client.lock_rights.cache.lock().end_request(self.ino);
    }
}

/// Handles the server's recall of a right.
pub(crate) fn recall(client: &Client, ino: Ino, id: u64) {
    let mut cache = client.lock_rights.cache.lock();
    if cache.recalled(ino, id) == Recalled::Unknown {
        spawn_return(client, ino, id, None);
    }
    begin_return(client, &mut cache, ino);
}

/// Stops using all rights, because the server may no longer honour them.
pub(crate) fn end_all(client: &Client) {
    let mut cache = client.lock_rights.cache.lock();
    for ino in cache.inodes() {
        begin_return(client, &mut cache, ino);
    }
}

/// Handles a report that the locks of an inode are lost. Returns whether a program may rely on one.
/// If none does, the server has only revoked an idle right.
pub(crate) fn lose(client: &Client, ino: Ino) -> bool {
    let mut cache = client.lock_rights.cache.lock();
    begin_return(client, &mut cache, ino);
    cache.has_requests(ino)
        || !client.locks.of(ino).is_empty()
        || client.locks.unsent.lock().iter().any(|request| request.ino == ino.0)
}

fn begin_return(client: &Client, cache: &mut RightCache, ino: Ino) {
    if let Some(id) = cache.end(ino) {
        let locks = client.locks.claims_of(ino);
        spawn_return(client, ino, id, Some(locks));
    }
}

/// `locks` is `None` for a right that was not accepted.
fn spawn_return(client: &Client, ino: Ino, id: u64, locks: Option<Vec<v1::ReclaimLock>>) {
    let weak = client.lock_rights.client.get().cloned().unwrap_or_default();
    let right =
        v1::ReturnedLockRight { id, unused: locks.is_none(), locks: locks.unwrap_or_default() };
    dfs_threads::spawn_on(&client.runtime, send_return(weak, ino, right));
}

/// Repeats a return until the server confirms it, or the client stops.
async fn send_return(client: Weak<Client>, ino: Ino, right: v1::ReturnedLockRight) {
    let is_accepted = !right.unused;
    // The server may have been replaced by one that knows no rights. There, this unlocks nothing.
    let request = v1::UnlockReq {
        ino: ino.0,
        owner: u64::MAX,
        kind: v1::LockKind::Flock.into(),
        right: Some(right),
        ..Default::default()
    };
    while let Some(client) = client.upgrade() {
        // The operations of an earlier daemon come first.
        client.succession.until_complete().await;
        // Each unlock has waited for the pending changes, so this need not.
        match client.rpc.call(&Credentials::root(), request.clone()).await {
            Err(error) if error.code != Code::NotConnected => {
                tracing::debug!(%ino, %error, "cannot return a lock right");
            }
            Ok(_) if is_accepted => {
                client.table().remove(Kind::LockRight.of(ino.0));
                client.lock_rights.cache.lock().returned(ino);
                return client.lock_rights.returned.notify_waiters();
            }
            _ => return,
        }
        drop(client);
        sleep(RETRY).await;
    }
}

async fn return_when_idle(client: Weak<Client>, ino: Ino, id: u64) {
    let time_left = || {
        let client = client.upgrade()?;
        let mut cache = client.lock_rights.cache.lock();
        let left = cache.idle_at(ino, id)?.since(client.clock.now());
        if left.is_zero() {
            begin_return(&client, &mut cache, ino);
            return None;
        }
        Some(left)
    };
    while let Some(left) = time_left() {
        sleep(left).await;
    }
}

async fn until_returned(client: &Client, ino: Ino) -> Result<()> {
    let rights = &client.lock_rights;
    let is_over = || (!rights.cache.lock().is_returning(ino)).then_some(());
    let returned = async {
        tokio::select! {
            biased;
            () = wait::until(&rights.returned, is_over) => Ok(()),
            refusal = client.session.until_refused() => Err(refusal),
        }
    };
    let returned = client.wait_for_save(Box::pin(returned));
    match client.config.patience {
        RetryPolicy::Hard => returned.await?,
        RetryPolicy::Soft(limit) => timeout(limit, returned)
            .await
            .map_err(|_| FsError::new(Code::Io, "the server does not answer"))??,
    }
}
