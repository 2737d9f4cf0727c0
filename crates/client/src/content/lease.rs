//! Acquiring and holding leases (PROTOCOL 4.1).
//!
//! [`LeaseManager`] sends one request per file at a time, under the file's lease queue. The version
//! in the reply is adopted before the grant is reported to the state machine, so a writer never
//! builds on older data. The release of a write lease needs a commit and is in `commit::recall`.

use crate::cache::Owner;
use crate::client::Client;
use crate::content::dispatcher::Dispatcher;
use crate::content::file::handle::Handle;
use crate::content::file::{File, State};
use crate::content::remote::{Remote, Update, system};
use crate::content::version::{VersionTracker, have_ver};
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::inode_state::{Effect, Event, HeldLease};
use dfs_core::limits::{LEASE_HOLD_MIN_APPEND, REPLY_DATA_MAX};
use dfs_core::{Code, FsError, Result, loss};
use dfs_proto::v1;
use std::sync::Arc;
use std::time::Duration;

/// The options of a lease request.
#[derive(Clone, Debug)]
pub(crate) struct LeaseRequest {
    /// The caller's credentials.
    pub(crate) creds: Credentials,
    /// Fail with `WouldBlock` instead of waiting.
    pub(crate) nonblock: bool,
    /// The handle appends.
    pub(crate) append: bool,
    /// Permission to write was checked at open.
    pub(crate) opened: bool,
    /// Include the data of a small file in the reply. Unset if it is about to be truncated.
    pub(crate) with_data: bool,
}

impl LeaseRequest {
    /// The request for a handle's first write.
    pub(crate) fn for_handle(handle: &Handle) -> LeaseRequest {
        LeaseRequest {
            creds: handle.creds.clone(),
            nonblock: false,
            append: handle.flags.append && !handle.file.lock().machine.is_locked(),
            opened: true,
            with_data: false,
        }
    }
}

component! {
    /// Acquires write leases, and read leases under `rwlock`.
    pub(crate) struct LeaseManager {
        client: Arc<Client>,
        remote: Arc<Remote>,
        dispatcher: Arc<Dispatcher>,
        versions: Arc<VersionTracker>,
    }
}

impl LeaseManager {
    /// Returns when a write lease is held. It may already be in release by then, so writers check
    /// again under the gate.
    ///
    /// Errors: `WouldBlock` with `nonblock`; `Busy` after `lease_wait`; `Interrupted`; `Io` if the
    /// refusal of an earlier change has cancelled the call.
    pub(crate) async fn lease(&self, file: &Arc<File>, lease_request: &LeaseRequest) -> Result<()> {
        let queue = &self.client.pending.queue;
        let place = queue.push_waiting_update(lease_request.creds.uid, Some(file.ino));
        self.acquire(file, lease_request).await.and_then(|()| place.check())
    }

    /// As [`lease`](Self::lease), but no refusal cancels it.
    pub(crate) async fn acquire(
        &self,
        file: &Arc<File>,
        lease_request: &LeaseRequest,
    ) -> Result<()> {
        let queue = &self.client.pending.queue;
        self.client.session.gate().await?;
        // New data must not be committed under old permissions.
        interrupt::wait(self.client.wait_for(queue.holding(|ino| *ino == file.ino))).await?;
        loop {
            let held = file.lock().machine.writable();
            if let Some(held) = held {
                let uid = lease_request.creds.uid;
                let earlier = std::mem::replace(&mut file.lock().writer, uid);
                // The lease outlasts a close, but a recovery entry must go to the next user.
                let is_next_user = earlier != uid && !file.view().working.has_work();
                return if is_next_user { self.record_owner(file, uid, held) } else { Ok(()) };
            }
            let _turn = match lease_request.nonblock {
                true => file.lease_queue.try_lock().map_err(|_| would_block(file))?,
                false => interrupt::wait(file.lease_queue.lock()).await?,
            };
            if file.lock().in_transit() {
                if lease_request.nonblock {
                    return Err(would_block(file));
                }
                interrupt::wait(file.wait_until(|state| !state.in_transit())).await?;
            }
            self.request(file, lease_request).await?;
        }
    }

    /// One request to the server, by the holder of the lease queue.
    async fn request(&self, file: &Arc<File>, lease_request: &LeaseRequest) -> Result<()> {
        if file.lock().machine.step(self.client.clock.now(), Event::Wanted) != Some(Effect::Request)
        {
            return Ok(());
        }
        file.changed.notify_waiters();
        // A request that is abandoned, even by a drop, leaves no state behind (row I3).
        let mut waiting =
            RequestGuard { dispatcher: &self.dispatcher, file, write: true, done: false };
        let (held, update) = self.send(file, lease_request, true).await?;
        if file.lock().machine.committable().is_some_and(|own| own.fence == held.fence) {
            // The reply to a concurrent create has brought this lease. Unsaved bytes belong to it.
            waiting.done = true;
            file.lock().appends_under = lease_request.append.then_some(held.fence);
            return Ok(());
        }
        if file.view().working.has_work() {
            // The recovery area is full: the bytes must not be mixed with newer ones.
            self.remote.release_grant(file.ino, held.grant, held.fence).await;
            let text = format!("unsaved bytes of inode {} wait for the recovery area", file.ino);
            return Err(FsError::new(Code::Io, text));
        }
        let version = update.attr.content_ver;
        file.lock().set_bytes_max(update.bytes_max);
        self.versions.adopt(file, update).await?;
        file.lock().losses.step(loss::Event::LeaseGranted(version));
        self.record_owner(file, lease_request.creds.uid, held)?;
        // The server counts the guaranteed time from the grant, and an appender's may be over
        // before the reply arrives. The lease would then pass from client to client unused.
        let least = if lease_request.append { LEASE_HOLD_MIN_APPEND } else { Duration::ZERO };
        let held = HeldLease { hold: held.hold.max(least), ..held };
        waiting.done = true;
        file.lock().appends_under = lease_request.append.then_some(held.fence);
        self.dispatcher.step(file, Event::Granted(held));
        Ok(())
    }

    /// Tells the server whether a held lease is used for appending, so that an open on another
    /// client has the appends published first. Not needed while the file's create is deferred.
    pub(crate) async fn update_append_flag(
        &self,
        file: &Arc<File>,
        lease_request: &LeaseRequest,
    ) -> Result<()> {
        let is_known = {
            let state = file.lock();
            let fence = state.machine.writable().map(|held| held.fence);
            let appends = fence.is_some() && state.appends_under == fence;
            // The flag stays set while any handle appends.
            fence.is_none() || appends == lease_request.append || appends && state.appenders > 0
        };
        if is_known || self.client.pending.creates.get(file.ino).is_some() {
            return Ok(());
        }
        let (held, _) = self.send(file, lease_request, true).await?;
        {
            let mut state = file.lock();
            if state.machine.is_waiting() {
                // The lease was released meanwhile, and this may be the next one. The waiter gets
                // it along with the data that other clients have committed since.
                return Ok(());
            }
            state.appends_under = lease_request.append.then_some(held.fence);
        }
        // The same lease, unless it was just revoked.
        self.dispatcher.step(file, Event::Granted(held));
        Ok(())
    }

    /// Clears the append flag after the last appending handle is closed while others still write.
    pub(crate) fn clear_append_flag(self: &Arc<Self>, file: &Arc<File>) {
        let (leases, file) = (self.dispatcher.retain(self), Arc::clone(file));
        let (creds, append) = (system(), false);
        let lease_request =
            LeaseRequest { creds, nonblock: false, append, opened: true, with_data: false };
        dfs_threads::spawn_on(&self.client.runtime, async move {
            if let Err(error) = leases.update_append_flag(&file, &lease_request).await {
                tracing::debug!(ino = %file.ino, %error, "cannot clear the lease's append flag");
            }
        });
    }

    async fn send(
        &self,
        file: &File,
        lease_request: &LeaseRequest,
        write: bool,
    ) -> Result<(HeldLease, Update)> {
        let data_max = if lease_request.with_data { REPLY_DATA_MAX } else { 0 };
        let request = v1::AcquireReq {
            caller: None,
            ino: file.ino.0,
            write,
            nonblock: lease_request.nonblock,
            wait_ms: self.client.config.lease_wait.as_millis().min(u128::from(u32::MAX)) as u32,
            opened: lease_request.opened,
            have_ver: have_ver(&file.view().working, data_max),
            data_max_bytes: data_max,
            token: None,
            append: lease_request.append,
        };
        interrupt::wait(self.remote.acquire(&lease_request.creds, request)).await?
    }

    /// Records the writer and the fence for the journal.
    pub(crate) fn record_owner(&self, file: &File, uid: u32, held: HeldLease) -> Result<()> {
        let mut path = self.client.metadata.last_path(file.ino);
        // Only an earlier daemon may have known the path.
        if !path.starts_with(b"/")
            && let Some(work) = file.view().working.unsaved()
        {
            path = work.header.owner.path;
        }
        file.view().working.set_owner(Owner { fence: held.fence, path, uid })
    }

    /// Takes a read lease under `rwlock`, which is kept until the server recalls it.
    pub(crate) async fn read_lease(
        &self,
        file: &Arc<File>,
        lease_request: &LeaseRequest,
    ) -> Result<()> {
        loop {
            if file.lock().readers.writable().is_some() {
                return Ok(());
            }
            let _turn = interrupt::wait(file.lease_queue.lock()).await?;
            self.end_idle_lease(file);
            let in_transit = |s: &State| s.readers.in_transit() || s.machine.in_transit();
            interrupt::wait(file.wait_until(|state| !in_transit(state))).await?;
            if file.lock().readers.step(self.client.clock.now(), Event::Wanted)
                != Some(Effect::Request)
            {
                continue;
            }
            let mut waiting =
                RequestGuard { dispatcher: &self.dispatcher, file, write: false, done: false };
            let (held, update) = self.send(file, lease_request, false).await?;
            self.versions.adopt(file, update).await?;
            waiting.done = true;
            self.dispatcher.step_reader(file, Event::Granted(held));
        }
    }

    /// Releases a write lease kept after a close. Otherwise the server would grant it to the reader
    /// too and then recall both at once.
    fn end_idle_lease(&self, file: &Arc<File>) {
        let idle = {
            let state = file.lock();
            state.machine.writable().filter(|_| state.machine.writers() == 0)
        };
        if let Some(HeldLease { grant, fence, .. }) = idle {
            self.dispatcher.step(file, Event::Recall { grant, fence, hold: Duration::ZERO });
        }
    }
}

fn would_block(file: &File) -> FsError {
    FsError::new(Code::WouldBlock, format!("the lease on inode {} is not free", file.ino))
}

/// A request for the write or the read lease, withdrawn if dropped before it completes.
struct RequestGuard<'a> {
    dispatcher: &'a Arc<Dispatcher>,
    file: &'a Arc<File>,
    write: bool,
    done: bool,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        match self.write {
            _ if self.done => {}
            true => self.dispatcher.step(self.file, Event::Refused),
            false => self.dispatcher.step_reader(self.file, Event::Refused),
        }
    }
}
