//! Sends commit requests and deferred creates (`docs/internals/design/delegated-directories.md`).
//!
//! A file that was created locally reaches the server with its first commit, or in a commit without
//! data if another request depends on it. One task at a time sends a file's create. After a final
//! refusal the file is removed locally and its data goes to the recovery area.

use super::CommitPurpose;
use crate::cache::Cache;
use crate::client::{Client, change};
use crate::content::file::File;
use crate::content::file::last_commit::{ChangeTimes, LastCommit};
use crate::content::lock_holders::commit_guard;
use crate::content::remote::system;
use crate::content::services::Services;
use crate::direct_send;
use crate::early_deadline::early_deadline;
use crate::metadata::{Key, LocalChange};
use crate::pending::compat::read_deferred;
use crate::pending::creates::{CreateSendGuard, DEFER_MAX, PendingCreate, ReservedInode, is_final};
use crate::pending::journal::{Record, Slot};
use crate::pending::queue::fences::Origin;
use crate::pending::queue::{SendOptions, lost_lock};
use crate::recovered::{Meta, RecoveryArea};
use crate::transport::Sent;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::change_queue::{Change, ChangeKind, Order, Stage};
use dfs_core::inode_state::Event;
use dfs_core::limits::RESERVED_PER_REQUEST;
use dfs_core::loss::{self, Reason};
use dfs_core::{BootTime, Code, Fence, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Delay before a refused create is retried.
const RETRY: Duration = Duration::from_secs(1);

/// Sends commits and deferred creates to the name server.
pub(crate) struct CommitSender {
    services: Arc<Services>,
    recovered: Arc<RecoveryArea>,
    /// Deferred creates of an earlier daemon. Locked while they are sent.
    left_over: tokio::sync::Mutex<Vec<(Option<Slot>, Record)>>,
}

impl CommitSender {
    pub(crate) fn new(
        services: &Arc<Services>,
        recovered: &Arc<RecoveryArea>,
    ) -> Arc<CommitSender> {
        Arc::new(CommitSender {
            services: Arc::clone(services),
            recovered: Arc::clone(recovered),
            left_over: tokio::sync::Mutex::default(),
        })
    }

    /// Sends a commit, including the file's create if that is still deferred.
    pub(crate) async fn send_commit(
        &self,
        file: &Arc<File>,
        request: v1::CommitReq,
        carried: ChangeTimes,
        purpose: &CommitPurpose,
    ) -> Result<v1::CommitRep> {
        let record = |attr: &Attr| file.lock().last_commit = LastCommit::new(carried, attr);
        let (uid, made_at) = last_write(file);
        self.services.client.enqueue_locks(uid, Some(file.ino)).await;
        if let Some(close) = purpose.early().filter(|close| close.follows_create) {
            let creds = self.commit_credentials(file.ino).await?;
            let client = &self.services.client;
            let data = (&**file, made_at, commit_guard(&self.services, file.ino, None, true));
            let following = close.follow_create(client, &creds, &request, data, record);
            if let Some(outcome) = Box::pin(following).await {
                return outcome;
            }
        }
        let create_guard = self.services.client.pending.creates.begin(file.ino).await;
        let sent = purpose.early().map(|close| close.sent.clone());
        let reply =
            self.send_with_create(file.ino, Some(file), create_guard, request, sent).await?;
        record(&convert::need_attr(reply.attr.clone())?);
        Ok(reply)
    }

    /// Sends a commit, with the deferred create `create_guard` if there is one.
    async fn send_with_create(
        &self,
        ino: Ino,
        file: Option<&Arc<File>>,
        create_guard: Option<CreateSendGuard>,
        mut request: v1::CommitReq,
        sent: Option<Sent>,
    ) -> Result<v1::CommitRep> {
        let create = create_guard.as_ref().map(|create_guard| Arc::clone(&create_guard.file));
        if let Some(create) = &create {
            create.attach_to(&mut request, self.services.files.changed_at(ino));
            if !request.attrs_only || request.set != Some(v1::SetAttr::default()) {
                self.services.client.metadata.begin_first_commit(ino);
            }
        }
        let direct = sent.filter(|_| create.is_some() && direct_send::is_allowed());
        // No other client knows the file, so the cached attributes stay valid.
        let touched = if direct.is_some() { Vec::new() } else { vec![Key::Attr(ino)] };
        // Empty lock files do not wait for each other.
        let is_lock = request.attrs_only && create.as_ref().is_some_and(|file| file.is_exclusive);
        let order = (direct.is_none() && !is_lock).then_some(Order::AfterLocks);
        let (uid, made_at) = file.map(|file| last_write(file)).unwrap_or_default();
        let (pending, is_probed) = (&self.services.client.pending, !request.attrs_only);
        let sending = SendOptions { direct, order, made_at, is_probed, ..SendOptions::default() };
        let update = Change::new(ChangeKind::Update, uid, Some(ino));
        let place = match &create {
            Some(create) => pending.creates.enqueue(create, sending),
            None => pending.queue.push(update, Stage::Waiting, sending),
        };
        let has_data = !request.attrs_only || create.is_none();
        place.under_lock(commit_guard(&self.services, ino, create.as_deref(), has_data));
        let now = self.services.client.clock.now();
        let (stamp, late) = (
            self.services.client.metadata.stamp(),
            self.services.client.pending.unflushed.answered(),
        );
        let early = request.attrs_only && create.is_some()
            || request.later && self.services.client.session.relaxed();
        let apply = move |client: &Client, reply: &v1::CommitRep| {
            client.pending.unflushed.committed(late, early);
            let (attr, mark) = (convert::need_attr(reply.attr.clone())?, reply.mark);
            let mark = mark.unwrap_or_default();
            match create {
                None => {
                    client.metadata.own_attr(stamp, &mark, attr);
                    if let Some(mark) = &reply.dir_mark {
                        let dir = convert::need_attr(reply.dir.clone())?;
                        client.metadata.store_attr(stamp, mark, dir);
                    }
                }
                Some(create) => {
                    client.pending.creates.record_free_space(reply.roomy, now);
                    let dir = convert::need_attr(reply.dir.clone())?;
                    client.metadata.confirm(stamp, &mark, &local_change(&create), Some(dir), attr);
                }
            }
            Ok(())
        };
        let creds = match request.create {
            Some(_) => self.create_credentials(&request),
            None => self.commit_credentials(ino).await?,
        };
        let change =
            change::run(&self.services.client, &creds, touched, request, Arc::clone(&place), apply);
        let outcome = Box::pin(change).await;
        let Some(create_guard) = create_guard else {
            return outcome.inspect_err(|_| _ = file.inspect(|it| it.reject_if_cancelled(&place)));
        };
        let outcome = outcome.map_err(|error| self.create_refused(&create_guard.file, file, error));
        if outcome.as_ref().err().is_none_or(is_final) {
            self.services.client.pending.creates.end(create_guard);
        }
        outcome
    }

    /// The credentials for a commit. The lease authorizes the data, but only the owner may set the
    /// timestamps sent with it, so with root squashing the owner's IDs are used.
    pub(crate) async fn commit_credentials(&self, ino: Ino) -> Result<Credentials> {
        if !self.services.client.session.root_squash() {
            return Ok(system());
        }
        let attr = self.services.client.attr(ino).await?;
        Ok(Credentials::new(attr.uid, attr.gid, Vec::new()))
    }

    /// The credentials for a commit that creates its file. With root squashing the owner is the
    /// creator, in the group that a permitted chown(2) has chosen since.
    fn create_credentials(&self, request: &v1::CommitReq) -> Credentials {
        let creator = request.create.as_ref().and_then(|file| file.who.as_ref());
        let Some(creator) = creator.filter(|_| self.services.client.session.root_squash()) else {
            return system();
        };
        let gid = request.set.as_ref().and_then(|set| set.gid).unwrap_or(creator.gid);
        Credentials::new(creator.uid, gid, creator.groups.clone())
    }

    /// Takes a preallocated inode number, and then reserves more if few are left. In this order
    /// the result does not depend on how soon the server replies.
    pub(crate) fn take_inode(&self, now: BootTime) -> Option<ReservedInode> {
        let reserved = self.services.client.pending.creates.take_reserved(now);
        self.reserve_inodes();
        reserved
    }

    fn reserve_inodes(&self) {
        let Some(age) = self.services.client.pending.creates.refill_generation() else { return };
        let client = Arc::clone(&self.services.client);
        dfs_threads::spawn_on(&self.services.client.runtime, async move {
            let request = v1::ReserveReq { caller: None, count: RESERVED_PER_REQUEST };
            let reply = client.call(&Credentials::root(), request).await;
            let reply = reply.inspect_err(|error| tracing::debug!(%error, "cannot reserve inodes"));
            let v1::ReserveRep { count, first_ino, first_grant, .. } = reply.unwrap_or_default();
            let numbers = (0..u64::from(count))
                .map(|n| ReservedInode { ino: Ino(first_ino + n), fence: Fence(first_grant + n) });
            client.pending.creates.fill(age, numbers);
        });
    }

    /// Starts the timer that sends the creates of files that stay open.
    pub(crate) fn start_create_timer(self: &Arc<Self>) {
        if self.services.client.pending.creates.watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let sender = self.services.dispatcher.retain(self);
        dfs_threads::spawn_on(&self.services.client.runtime, async move {
            let creates = &sender.services.client.pending.creates;
            let deferral = early_deadline(DEFER_MAX);
            loop {
                let pause = if creates.is_paused(sender.services.client.clock.now()) {
                    RETRY
                } else {
                    deferral
                };
                tokio::time::sleep(pause).await;
                let now = sender.services.client.clock.now();
                let due = creates.all().into_iter().filter(|f| now.since(f.created) >= deferral);
                sender.services.client.send_creates(due.collect()).await;
                if creates.is_empty() {
                    creates.watched.store(false, Ordering::Release);
                    // A file may have been created meanwhile by a thread that saw the timer
                    // running.
                    if creates.is_empty() || creates.watched.swap(true, Ordering::AcqRel) {
                        return;
                    }
                }
            }
        });
    }

    /// Returns when the server has created the file. Errors: those of the create.
    pub(crate) async fn send_create(self: &Arc<Self>, ino: Ino) -> Result<()> {
        if !self.services.client.pending.creates.has(ino) {
            return Ok(());
        }
        self.services.client.rpc.poll_replies_now();
        let cut = |e| Err(FsError::new(Code::Io, format!("deferred create task failed: {e}")));
        crate::interrupt::wait(self.spawn_deferred_create(ino)).await?.unwrap_or_else(cut)
    }

    /// Sends a deferred create in a task that continues if the caller stops waiting.
    pub(crate) fn spawn_deferred_create(self: &Arc<Self>, ino: Ino) -> JoinHandle<Result<()>> {
        let sender = self.services.dispatcher.retain(self);
        dfs_threads::spawn_on(&self.services.client.runtime, async move {
            sender.send_create_only(ino, None).await
        })
    }

    /// Prepares the removal of a file's name. Returns true if its create failed and is abandoned;
    /// its unsaved bytes then go to the recovery area.
    pub(crate) async fn prepare_removal(self: &Arc<Self>, ino: Ino) -> Result<bool> {
        match self.send_create(ino).await {
            Ok(()) => return Ok(false),
            Err(error) if error.code == Code::Interrupted => return Err(error),
            Err(_) => {}
        }
        let Some(create_guard) = self.services.client.pending.creates.begin(ino).await else {
            return Ok(true);
        };
        let file = self.services.files.find(ino).inspect(|file| file.lock().unlinked = true);
        self.abandon_create(&create_guard.file, file.as_ref());
        self.services.client.pending.creates.end(create_guard);
        Ok(true)
    }

    /// Sends a deferred create without the data, which a later commit sends.
    pub(crate) async fn send_create_only(&self, ino: Ino, sent: Option<Sent>) -> Result<()> {
        let Some(create_guard) = self.services.client.pending.creates.begin(ino).await else {
            return Ok(());
        };
        let request = create_guard.file.create_request();
        let known = self.services.files.find(ino);
        self.send_with_create(ino, known.as_ref(), Some(create_guard), request, sent)
            .await
            .map(drop)
    }

    /// Opens the journal and finds the deferred creates that an earlier daemon left. Called once, at
    /// startup.
    pub(crate) fn open_journal(&self, cache: &Cache) -> Result<()> {
        let queue = &self.services.client.pending.queue;
        let journal = &queue.journal;
        let mut left = self.left_over.try_lock().expect("not shared yet");
        for (slot, record) in journal.open(cache)? {
            match record.number {
                0 if record.call.is_none() => match record.hold {
                    Some(hold) => self.services.client.pending.holders.inherit(hold, slot),
                    None => queue.fence_recovered_work(record.change().uid, Some(slot)),
                },
                0 => left.push((Some(slot), record)),
                // It was not replayed, and its session has been replaced.
                _ => journal.clear(Some(slot)),
            }
        }
        let session = &self.services.client.session;
        journal.set_session(session.file_system(), session.verifier());
        for record in read_deferred(&cache.deferred_file())?.into_iter().map(Record::of_create) {
            let mut slot = None;
            journal.write(&mut slot, record.clone());
            left.push((slot, record));
        }
        left.sort_by_key(|(_, record)| Reverse(record.position));
        // If it stays, the server refuses its inode numbers next time.
        let _ = std::fs::remove_file(cache.deferred_file());
        Ok(())
    }

    /// Whether deferred creates of an earlier daemon remain to be sent.
    pub(crate) fn has_recovered_creates(&self) -> bool {
        !self.left_over.try_lock().is_ok_and(|left| left.is_empty())
    }

    /// Sends the deferred creates left by an earlier daemon, in their order. The data of a refused
    /// one goes to the recovery area.
    pub(crate) async fn send_recovered_creates(&self) {
        let (mut left, queue) = (self.left_over.lock().await, &self.services.client.pending.queue);
        while let Some((_, record)) = left.last() {
            if let Some(request) = record.create() {
                let (uid, is_lock) =
                    (creator(request), record.change().kind == ChangeKind::ExclusiveCreate);
                let is_fenced = queue.is_fenced(Origin { uid, position: 0 });
                let known = (!record.refusal.is_empty()).then(|| record.refusal.clone());
                let known = known.or_else(|| is_fenced.then(|| lost_lock().to_string()));
                let is_stopped =
                    record.is_under_lock && self.services.client.pending.holders.has_stopped(uid);
                let known = known.or_else(|| is_stopped.then(|| Reason::LockLost.to_string()));
                let refusal = match &known {
                    Some(text) => Some(refusal_reason(text, record.is_name_taken && !is_lock)),
                    None => match self
                        .send_recovered_create(request, queue.journal.is_unsent(record))
                        .await
                    {
                        Ok(()) => None,
                        Err(error) if error.code == Code::NotConnected => return,
                        Err(error) => {
                            // Whatever the reason, another client may hold that lock by now.
                            if is_lock && is_final(&error) {
                                queue.fence_recovered_work(uid, None);
                            }
                            Some(refusal_reason(&error, error.code == Code::Exists && !is_lock))
                        }
                    },
                };
                tracing::info!(
                    ino = request.ino,
                    refusal = refusal.as_ref().map(Reason::to_string),
                    "a deferred create of the previous daemon"
                );
                if let Some(refusal) = refusal {
                    self.recovered_create_refused(request, refusal, known.is_some());
                }
            }
            queue.journal.clear(left.pop().and_then(|(slot, _)| slot));
        }
    }

    /// Records the reason for the recovery area. Unless the refusal `is_certain`, the earlier daemon
    /// may have received the confirmation.
    fn recovered_create_refused(&self, request: &v1::CommitReq, reason: Reason, is_certain: bool) {
        let ino = Ino(request.ino);
        if let Some(file) = self.services.files.find(ino).filter(|file| file.lock().has_work()) {
            file.lock().losses.step(loss::Event::Endangered(reason));
        } else if let Some(new) = request.create.as_ref().filter(|_| is_certain) {
            self.recover_empty(ino, new.name.to_vec(), creator(request), reason);
        }
    }

    async fn send_recovered_create(&self, request: &v1::CommitReq, is_unsent: bool) -> Result<()> {
        // Root squashing is known only once there is a lease.
        self.services.client.session.gate().await?;
        let (creds, unsent) = (self.create_credentials(request), request.clone());
        // A successor continues the unsaved work under this lease.
        let file = self.services.files.find(Ino(request.ino));
        let release = file.is_none_or(|file| file.lock().machine.committable().is_none());
        let unsent = v1::CommitReq { release, ..unsent };
        let mut left_over = unsent.clone();
        left_over.create.iter_mut().for_each(|file| file.left_over = true);
        match self.services.client.call(&creds, left_over).await {
            // The server has restarted, and cannot rule out that others have removed the file.
            Err(error) if error.code == Code::Fenced && is_unsent => {
                self.services.client.call(&creds, unsent).await.map(drop)
            }
            sent => sent.map(drop),
        }
    }

    /// Handles a refused create. If the refusal is final, the file is removed locally and its data
    /// goes to the recovery area.
    fn create_refused(
        &self,
        create: &PendingCreate,
        file: Option<&Arc<File>>,
        error: FsError,
    ) -> FsError {
        if error.code != Code::Interrupted {
            self.services.client.pending.creates.pause(self.services.client.clock.now());
        }
        if !is_final(&error) {
            self.services.client.metadata.still_deferred(create.reserved.ino);
            return error;
        }
        let PendingCreate { reserved, dir, name, .. } = create;
        tracing::warn!(ino = %reserved.ino, %dir, %name, %error, "a new file was refused");
        self.services.client.pending.refuse(&[*dir], &error);
        if let Some(file) = file {
            let reason = refusal_reason(&error, error.code == Code::Exists && !create.is_exclusive);
            file.lock().losses.step(loss::Event::Endangered(reason.clone()));
            let is_empty_and_closed = {
                let state = file.lock();
                !state.has_work() && (state.open == 0 || state.closed)
            };
            if is_empty_and_closed {
                let path = self.services.client.metadata.last_path(file.ino);
                self.recover_empty(file.ino, path, create.creds.uid, reason);
            }
        }
        self.abandon_create(create, file);
        let error = FsError::new(Code::Io, format!("the new file {name} was refused: {error}"));
        if let Some(mut state) = file.map(|file| file.lock()) {
            // For the close of a file without data.
            (state.failures, state.failure) = (state.failures + 1, Some(error.clone()));
        }
        error
    }

    /// Gives a closed, empty file its entry in the recovery area. It has no data to rescue.
    fn recover_empty(&self, ino: Ino, path: Vec<u8>, uid: u32, reason: Reason) {
        let reason = reason.to_string();
        let meta = Meta { path, uid, reason, time: self.services.client.clock.wall() };
        let save = |file: Arc<File>| self.recovered.save(&file.view().working, meta, 0, 0);
        if let Err(error) = self.services.files.file(ino, 0, 0).and_then(save) {
            tracing::error!(%error, "cannot add an empty file to the recovery area");
        }
    }

    /// Abandons a deferred create.
    fn abandon_create(&self, create: &PendingCreate, file: Option<&Arc<File>>) {
        let (reserved, change) = (create.reserved, local_change(create));
        self.services.client.metadata.undo(&change);
        self.services.client.invalidate_kernel(&Key::touched_by(create.dir, &create.name));
        self.services.client.pending.creates.remove(reserved.ino);
        if let Some(file) = file {
            self.services.dispatcher.step(file, Event::Revoked(reserved.fence));
        }
    }
}

/// The user on whose behalf a commit creates its file.
fn creator(request: &v1::CommitReq) -> u32 {
    request.create.as_ref().and_then(|file| file.who.as_ref()).map_or(0, |who| who.uid)
}

/// The user who wrote a file's unsaved data, and the position of its origin.
fn last_write(file: &File) -> (u32, Option<u64>) {
    let state = file.lock();
    match state.has_work() {
        true => (state.origin.uid, Some(state.origin.position)),
        false => (state.writer, None),
    }
}

/// The reason that the recovery area records for a refused create.
fn refusal_reason(refusal: impl std::fmt::Display, is_name_taken: bool) -> Reason {
    let reason = if is_name_taken { Reason::NameTaken } else { Reason::CreateRefused };
    reason(refusal.to_string())
}

fn local_change(create: &PendingCreate) -> LocalChange {
    LocalChange::creation(create.dir, &create.name, create.reserved.ino, Kind::File)
}
