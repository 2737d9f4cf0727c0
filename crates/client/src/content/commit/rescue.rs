//! Rescues unsaved bytes whose lease was lost: reacquires the lease, or else moves them to the
//! recovery area (PROTOCOL 2.3, 2.4).
//!
//! Unsaved bytes leave the cache only after the server or the recovery area has them.

use super::{Committer, sqlite_journal};
use crate::cache::{Unsaved, WorkingFile};
use crate::config::RdwrLease;
use crate::content::commit::sender::CommitSender;
use crate::content::file::File;
use crate::content::file::manifest::Manifest;
use crate::content::remote::{ContentRequest, system};
use crate::content::services::Services;
use crate::pending::queue::fences::Origin;
use crate::pending::queue::lost_lock;
use crate::pending::replay::{OwnCommit, OwnCommits};
use crate::recovered::{Entry, Meta, REFUSALS, RecoveryArea};
use dfs_core::attr::{Attr, SetTime};
use dfs_core::inode_state::{Effect, Event};
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::loss::{self, Author, Reason, Stamp};
use dfs_core::planted::{Fault, planted};
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a request to the server or a move to the recovery area is retried.
const RETRY: Duration = Duration::from_secs(5);

/// Saves unsaved work that has no lease.
pub(crate) struct Rescuer {
    services: Arc<Services>,
    sender: Arc<CommitSender>,
    committer: Arc<Committer>,
    /// The destination of unsaved bytes that cannot be committed.
    pub(crate) recovered: Arc<RecoveryArea>,
    /// The entries of each file there, oldest first.
    conflicts: Mutex<HashMap<Ino, Vec<Conflict>>>,
}

/// An entry of the recovery area.
#[derive(Clone)]
struct Conflict {
    name: String,
    /// The error of the write whose data it has, until the file is rewritten.
    error: Option<FsError>,
}

impl Rescuer {
    pub(crate) fn new(
        services: &Arc<Services>,
        sender: &Arc<CommitSender>,
        committer: &Arc<Committer>,
        recovered: Arc<RecoveryArea>,
    ) -> Arc<Rescuer> {
        Arc::new(Rescuer {
            services: Arc::clone(services),
            sender: Arc::clone(sender),
            committer: Arc::clone(committer),
            recovered,
            conflicts: Mutex::default(),
        })
    }

    /// Recovers the unsaved work of an earlier daemon, before any file is opened. In the
    /// background, each file is committed if its base is still current, and otherwise moved to the
    /// recovery area. Writers of such a file wait for that.
    pub(crate) fn recover(self: &Arc<Self>, commits: &OwnCommits) -> Result<()> {
        let mut found = Vec::new();
        for work in self.services.cache.unsaved()? {
            let Some(working) = self.services.cache.get(work.header.ino)? else { continue };
            if let Some(OwnCommit { version, content: Some(data), .. }) =
                commits.get(&work.header.ino)
                && is_saved_as(&working, data)
            {
                // Other clients may have changed or removed the file since.
                working.abandon(*version, data.len() as u64)?;
                continue;
            }
            let file = Arc::new(File::new(working, Some(work.header.owner.fence)));
            file.lock().origin = Origin { uid: work.header.owner.uid, position: 0 };
            let (owner, holders) = (&work.header.owner, &self.services.client.pending.holders);
            if holders.rejects_earlier(owner.uid, file.ino, &owner.path) {
                let mut state = file.lock();
                state.authors.add(Stamp { author: Author::UNKNOWN, position: 0 });
                state.losses.step(loss::Event::Rejected(Reason::LockLost));
            }
            self.services.files.insert(Arc::clone(&file));
            found.push((file, work));
        }
        // Only now, because the first task sends the creates of all files.
        for (file, work) in found {
            let rescuer = self.services.dispatcher.retain(self);
            let own = commits.get(&file.ino).map(|own| own.version);
            let task = async move { rescuer.recover_one(&file, &work, own).await };
            dfs_threads::spawn_on(&self.services.client.runtime, task);
        }
        Ok(())
    }

    pub(crate) async fn recover_one(
        &self,
        file: &Arc<File>,
        work: &Unsaved,
        own_version: Option<u64>,
    ) {
        // The file itself may not be known to the server.
        self.sender.send_recovered_creates().await;
        if work.size == 0 && self.services.client.config.rdwr_lease == RdwrLease::UntilClose {
            // Nothing but a truncation that was never flushed: the old content is worth more.
            return self.give_up(file, Reason::Unwritten);
        }
        let origin = file.lock().origin;
        if self.services.client.pending.queue.is_fenced(origin) {
            // It may have been written under the lock.
            return self.give_up(file, Reason::Cancelled(lost_lock().message));
        }
        let is_corrupt = file.view().working.is_corrupt();
        if work.same_boot && !is_corrupt {
            // Work that the server has in full must not be committed again with a new `mtime`.
            if let Some(version) = own_version.filter(|own| *own > work.header.base_ver)
                && self.saved_as(file).await.is_none()
            {
                let mut state = file.lock();
                (state.own_version, state.unsure) = (version, true);
            }
            self.rescue(file, work.header.owner.fence).await;
            return self.committer.commit_in_background(file).await;
        }
        // Unflushed bytes may read as zero now, so the user must inspect the file.
        self.give_up(file, if work.same_boot { Reason::Corrupt } else { Reason::MachineStopped });
    }

    /// Starts to move unsaved work without a lease to the recovery area.
    fn give_up(&self, file: &Arc<File>, reason: Reason) {
        let mut state = file.lock();
        state.losses.step(loss::Event::Endangered(reason));
        self.services.dispatcher.step_locked(file, &mut state, Event::RescueRefused);
    }

    /// Requests the lost lease on the same base (rows I9, I10), retrying until the server replies.
    /// A refusal moves the bytes to the recovery area.
    pub(crate) async fn rescue(&self, file: &Arc<File>, fence: Fence) {
        loop {
            // A commit in flight may have saved the work before the lease was lost.
            file.wait_until(|state| !state.is_sending || planted(Fault::DirtyWithoutLease)).await;
            let base_ver = file.view().working.version();
            let (base_ver, uid) = {
                let mut state = file.lock();
                if !state.machine.in_transit() {
                    return;
                }
                if !state.has_work() {
                    let version = state.machine.is_locked().then_some(base_ver);
                    state.losses.step(loss::Event::LeaseLost(version));
                    self.services.dispatcher.step_locked(file, &mut state, Event::RescueRefused);
                    return self.services.dispatcher.dispatch(file, Effect::Advance);
                }
                if state.losses.is_rejected() {
                    return self.services.dispatcher.step_locked(
                        file,
                        &mut state,
                        Event::RescueRefused,
                    );
                }
                (base_ver.max(state.own_version), state.origin.uid)
            };
            match self.services.remote.request_rescue(file.ino, base_ver, fence).await {
                Ok((held, _)) => {
                    if let Err(error) = self.services.leases.record_owner(file, uid, held) {
                        tracing::warn!(path = self.services.client.metadata.named(file.ino), %error, "cannot record the new lease");
                    }
                    tracing::info!(
                        path = self.services.client.metadata.named(file.ino),
                        "unsaved work is rescued"
                    );
                    self.services.dispatcher.step(file, Event::Rescued(held));
                    return;
                }
                Err(error) if is_refusal(&error) => {
                    // The server may have the work already. Otherwise the recovery area reports it.
                    tracing::info!(path = self.services.client.metadata.named(file.ino), %error, "the lease is not granted again");
                    let is_base_lost = file.lock().is_lost();
                    return self.give_up(file, loss_reason(&error, is_base_lost));
                }
                Err(error) => {
                    tracing::warn!(path = self.services.client.metadata.named(file.ino), %error, "cannot reacquire a lost lease");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// Moves the unsaved bytes to the recovery area and switches to the newest version. While the
    /// area is full they stay in the cache, but their handles still fail.
    pub(crate) async fn move_to_recovery_area(&self, file: &Arc<File>) {
        loop {
            let saved = self.try_move_to_recovery_area(file).await;
            file.lock().losses.step(loss::Event::AttemptEnded);
            file.changed.notify_waiters();
            match saved {
                Ok(()) => break,
                // The file was removed meanwhile, and its data with it.
                Err(e) if e.code == Code::Stale && file.view().working.unsaved().is_none() => break,
                Err(error) => {
                    tracing::error!(path = self.services.client.metadata.named(file.ino), %error, "cannot move unsaved work to the recovery area");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
        self.services.page_cache.invalidate(file, 0);
        // Open readers see the newest version as soon as it is here.
        self.services.dispatcher.dispatch(file, Effect::Advance);
    }

    async fn try_move_to_recovery_area(&self, file: &Arc<File>) -> Result<()> {
        // Without a reply the old version suffices; the next reader fetches the newest.
        let saved = self.saved_as(file).await;
        if saved.is_none() && file.view().working.has_work() {
            Box::pin(sqlite_journal::give_up_database(&self.committer, file)).await?;
        }
        let target = self.newest(file).await;
        let _gate = file.gate.write().await;
        let view = file.view();
        if let Some(Target { ver, size }) = saved {
            tracing::info!(
                path = self.services.client.metadata.named(file.ino),
                ver,
                "unsaved work was already committed; the reply was lost"
            );
            *view.manifest() = Manifest::new(ver, size);
            file.lock().losses.step(loss::Event::FoundOnServer);
            self.services.client.session.rollbacks.saw(file.ino, ver);
            self.services.page_cache.update_version(file, ver, size);
            return view.working.abandon(ver, size);
        }
        let Some(work) = view.working.unsaved() else { return Ok(()) };
        let known = self.services.client.metadata.last_path(file.ino);
        let refusal = self.services.files.refusals.lock().get(&file.ino).map(|error| error.code);
        let ending = REFUSALS.iter().find(|(code, _)| Some(*code) == refusal);
        let meta = Meta {
            // A path known to this daemon is more recent than the journal's.
            path: if known.starts_with(b"/") { known } else { work.header.owner.path },
            uid: work.header.owner.uid,
            reason: file.lock().losses.reason().to_string() + ending.map_or("", |(_, text)| text),
            time: self.services.client.clock.wall(),
        };
        let entry = self.recovered.save(&view.working, meta, target.ver, target.size)?;
        *view.manifest() = Manifest::new(target.ver, target.size);
        self.services.page_cache.update_version(file, target.ver, target.size);
        if file.lock().losses.is_ordinary_conflict()
            && !entry.dirty.is_empty()
            && let Err(error) = self.recovered.request_copy(&entry.name)
        {
            tracing::warn!(entry = entry.name, %error, "cannot request a conflict copy");
        }
        self.add_conflict(ending.map(|(code, _)| *code), entry);
        self.services.files.refusals.lock().remove(&file.ino);
        file.lock().losses.step(loss::Event::Moved);
        Ok(())
    }

    /// The newest version of a small file if it equals the unsaved work, which means that our
    /// commit succeeded and its reply was lost.
    async fn saved_as(&self, file: &File) -> Option<Target> {
        let working = Arc::clone(&file.view().working);
        if !working.has_work() || working.size() > u64::from(REPLY_DATA_MAX) {
            return None;
        }
        let wanted =
            ContentRequest { have_ver: 0, data_max: REPLY_DATA_MAX, from: 0, opened: true };
        let newest = self.services.remote.get_content(&system(), file.ino, wanted).await.ok()?;
        let (data, Attr { content_ver: ver, size, .. }) =
            (newest.data.unwrap_or_default(), newest.attr);
        (size == data.len() as u64 && is_saved_as(&working, &data)).then_some(Target { ver, size })
    }

    /// Makes the next commit keep the server's `mtime`, if it only repeats one of an earlier daemon.
    /// A program may have set that time since.
    pub(crate) async fn keep_saved_mtime(&self, file: &File) {
        let base = file.view().working.version();
        if self.saved_as(file).await.is_some_and(|saved| saved.ver > base)
            && let Ok(attr) = self.services.client.attr(file.ino).await
        {
            file.lock().staged.mtime.get_or_insert(SetTime::To(attr.mtime));
        }
    }

    async fn newest(&self, file: &File) -> Target {
        match self.services.client.attr(file.ino).await {
            Ok(attr) => Target { ver: attr.content_ver, size: attr.size },
            Err(error) => {
                tracing::debug!(ino = %file.ino, %error, "no newer version is known");
                // The file is not empty for that reason, so a read must ask the server.
                let mut state = file.lock();
                state.must_reach = state.must_reach.max(1);
                Target { ver: 0, size: 0 }
            }
        }
    }

    /// Implements [`Content::conflict_of`](crate::content::Content::conflict_of).
    pub(crate) fn conflict_of(&self, ino: Ino) -> Option<String> {
        let mut names = self.conflicts.lock().get(&ino).cloned()?.into_iter().map(|it| it.name);
        // The user may have restored or discarded it.
        names.rfind(|name| self.recovered.has(name))
    }

    pub(crate) fn has_conflicts(&self) -> bool {
        !self.conflicts.lock().is_empty()
    }

    /// Fails as its commit did if a file lacks refused data that is in the recovery area.
    pub(crate) fn check_not_refused(&self, ino: Ino) -> Result<()> {
        let entries = self.conflicts.lock().get(&ino).cloned().unwrap_or_default();
        let kept =
            entries.into_iter().filter(|it| it.error.is_some() && self.recovered.has(&it.name));
        kept.filter_map(|conflict| conflict.error).next().map_or(Ok(()), Err)
    }

    /// Records that a program writes a file again from the start.
    pub(crate) fn supersede(&self, ino: Ino) {
        self.conflicts.lock().get_mut(&ino).into_iter().flatten().for_each(|it| it.error = None);
    }

    /// Records the newest entry of a file in the recovery area. `code` is the error of its write.
    pub(crate) fn add_conflict(&self, code: Option<Code>, entry: Entry) {
        let error = code.map(|code| FsError::new(code, entry.meta.reason));
        let conflict = Conflict { name: entry.name, error };
        self.conflicts.lock().entry(entry.ino).or_default().push(conflict);
    }
}

/// Whether a version with this content has all unsaved changes of a file.
fn is_saved_as(working: &WorkingFile, content: &[u8]) -> bool {
    let Ok(work) = working.dirty_snapshot() else { return false };
    if working.is_corrupt() || work.size != content.len() as u64 {
        return false;
    }
    let mut changed = content[..work.min_size.min(work.size) as usize].to_vec();
    changed.resize(content.len(), 0);
    let apply = |range: &Range| {
        let bytes = working.read_dirty(&[*range]).ok()?;
        changed.get_mut(range.start as usize..range.end as usize)?.copy_from_slice(&bytes);
        Some(())
    };
    work.ranges.iter().map(apply).all(|applied| applied.is_some()) && changed == content
}

/// Whether the error is a definitive refusal by the server.
fn is_refusal(error: &FsError) -> bool {
    matches!(
        error.code,
        Code::Fenced
            | Code::StaleVersion
            | Code::NotFound
            | Code::Stale
            | Code::WouldBlock
            | Code::Busy
            | Code::Invalid
            | Code::IsDirectory
            | Code::NotPermitted
    )
}

/// The reason that the recovery area records for a refused rescue.
fn loss_reason(refusal: &FsError, is_base_lost: bool) -> Reason {
    match refusal.code {
        Code::NotFound | Code::Stale => Reason::FileGone,
        Code::NotPermitted => Reason::MountRefused,
        _ if is_base_lost => Reason::BaseLost,
        _ => Reason::Conflict,
    }
}

/// A version to switch to.
#[derive(Clone, Copy, Debug)]
struct Target {
    /// Its number; 0: any other one is newer.
    ver: u64,
    /// Its size in bytes.
    size: u64,
}
