//! The content layer's handlers for events from the metadata layer and the session.

use super::file::last_commit::LastCommit;
use super::read::mappings;
use super::{Content, lock_holders, lost_locks};
use crate::client::{BoxFuture, ContentHooks, ReclaimState};
use crate::direct_send;
use crate::transport::Sent;
use dfs_core::attr::Attr;
use dfs_core::inode_state::{Effect, Event, InodeState};
use dfs_core::limits::LEASE_HOLD_MIN_APPEND;
use dfs_core::planted::{Fault, planted};
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Fence, GrantId, Ino, Result, loss};
use dfs_proto::{convert, v1};
use std::time::Duration;
use tokio::task::JoinHandle;

impl ContentHooks for Content {
    fn is_open(&self, ino: Ino) -> bool {
        self.services.files.find(ino).is_some_and(|file| file.lock().open > 0)
    }

    fn has_other_handle(&self, ino: Ino, fh: u64) -> bool {
        self.services.files.handles.has_other(ino, fh)
    }

    fn open_files(&self) -> Vec<Ino> {
        let files = self.services.files.all().into_iter();
        files.filter(|file| file.lock().open > 0).map(|file| file.ino).collect()
    }

    fn recovery_count(&self) -> u32 {
        let (count, recount) = self.rescuer.recovered.recent_count();
        if let Some(recount) = recount {
            self.services.client.spawn_blocking(async move { recount() });
        }
        count
    }

    fn before_change(&self, ino: Ino) -> Option<BoxFuture<'static, ()>> {
        mappings::before_change(&self.services, ino)
    }

    fn drop_mappable_pages(&self) -> Vec<BoxFuture<'static, ()>> {
        let mut drops = mappings::drop_all_pages(&self.services);
        drops.extend(self.tokens.drop_all_pages());
        drops
    }

    fn data_changed(&self, ino: Ino, old_ver: u64, _unchanged_below: Option<u64>) -> Option<u64> {
        // Unchanged ranges are found by comparing extents, which also works across versions.
        let file = self.services.files.find(ino)?;
        let mut state = file.lock();
        self.services.dispatcher.announce(&file, &mut state);
        let keep = state.snapshots > 0 && state.view.working.version() == old_ver;
        if keep {
            let handles = state.snapshots;
            state.pins.insert(old_ver, handles);
        }
        keep.then_some(old_ver)
    }

    fn attr_changed(&self, ino: Ino) {
        // An open handle needs a promise on its inode, or a hold.
        let Some(file) = self.services.files.find(ino).filter(|file| file.lock().open > 0) else {
            return;
        };
        match self.services.files.is_read_here(ino) {
            true => self.services.dispatcher.dispatch(&file, Effect::Advance),
            false => self.services.client.open_hold(ino),
        }
    }

    fn overlay(&self, attr: &mut Attr) -> bool {
        let Some(file) = self.services.files.find(attr.ino) else {
            return self.tokens.overlay(attr);
        };
        let is_unsaved = file.lock().overlay(attr, self.services.client.session.first_version());
        self.tokens.overlay(attr) || is_unsaved
    }

    fn recall(&self, recall: v1::Recall) {
        let (grant, fence) = (GrantId(recall.grant), Fence(recall.fence));
        if recall.part.is_some() {
            return self.tokens.recall(Ino(recall.ino), grant, convert::range_from(recall.part));
        }
        let hold = Duration::from_millis(recall.hold_ms.into());
        let Some(file) = self.services.files.find_or_mark_released(Ino(recall.ino), fence) else {
            let content = self.arc();
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                content.services.remote.release_grant(Ino(recall.ino), grant, fence).await
            });
            return;
        };
        let hold = {
            // An appender's guaranteed time starts when the grant arrives.
            let state = file.lock();
            let awaits_grant = state.appenders > 0 && state.machine.is_waiting();
            if awaits_grant { hold.max(LEASE_HOLD_MIN_APPEND) } else { hold }
        };
        let event = Event::Recall { grant, fence, hold };
        let (is_written, is_read) = {
            let state = file.lock();
            let has = |machine: &InodeState| {
                machine.committable().is_some_and(|held| held.fence == fence)
            };
            // Only one request runs at a time, so an unknown grant is the reply to that one.
            (has(&state.machine), has(&state.readers) || state.readers.is_waiting())
        };
        match (is_written && !planted(Fault::SharedLeaseKept), is_read) {
            // A reader that joined a write lease shares its grant, which is released only once.
            (true, _) => {
                self.services.dispatcher.step_reader(&file, Event::Revoked(fence));
                self.services.dispatcher.step(&file, event);
            }
            (false, true) => self.services.dispatcher.step_reader(&file, event),
            (false, false) => self.services.dispatcher.step(&file, event),
        }
        if file.lock().appenders > 0 {
            // The next periodic deadline check would be too late.
            let content = self.arc();
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                tokio::time::sleep(LEASE_HOLD_MIN_APPEND).await;
                content.services.dispatcher.tick_file(&file);
            });
        }
    }

    fn revoked(&self, revoked: v1::Revoked) {
        self.grant_lost(Ino(revoked.ino), Fence(revoked.fence));
    }

    fn lost(&self, lost: v1::Lost) {
        match lost.what {
            Some(v1::lost::What::Fence(fence)) => self.grant_lost(Ino(lost.ino), Fence(fence)),
            Some(v1::lost::What::Locks(true)) => {
                lost_locks::fail_handles(&self.services, Ino(lost.ino))
            }
            Some(v1::lost::What::Locks(false)) | None => {}
        }
    }

    fn holders_stopped(&self) {
        lock_holders::reject_data(&self.services).into_iter().for_each(|it| self.tokens.reject(it));
    }

    fn versions_lost(&self, lost: &RangeSet) {
        for file in self.services.files.all() {
            let mut state = file.lock();
            let version = state.view.working.version();
            if lost.overlaps(Range::of_len(version, 1)) {
                state.losses.step(loss::Event::VersionLost(version));
            }
        }
    }

    fn quotas_changed(&self) {
        self.services.files.forget_quotas(None);
    }

    fn session_replaced(&self) {
        self.services.files.spares.clear();
        self.tokens.doubt_all();
        for file in self.services.files.all() {
            self.services.dispatcher.step(&file, Event::SessionGone);
            self.services.dispatcher.step_reader(&file, Event::SessionGone);
            let mut state = file.lock();
            // The new session has no pins, so further snapshot reads need cached data.
            state.pins.clear();
            state.uploading.clear();
            state.batch = None;
            state.last_commit = LastCommit::default();
        }
    }

    fn lapsed(&self) {
        // Cached files name their version and never become wrong, only old (PROTOCOL 2.3 step 3).
        // Tokens may be revoked from now on, and the next renewal can overtake that news.
        if !planted(Fault::TokensOutliveLapse) {
            self.tokens.doubt_all();
        }
    }

    fn resumed(&self) {
        // Callback promises are gone, so open files must be revalidated or held.
        for file in self.services.files.all() {
            file.lock().delayed_acks.keep_current = false;
            // A restarted server may have lost the commit.
            file.lock().last_commit = LastCommit::default();
            self.attr_changed(file.ino);
        }
    }

    fn tell(&self, ino: Ino) -> JoinHandle<Result<()>> {
        self.sender.spawn_deferred_create(ino)
    }

    fn send_create_now(&self, ino: Ino) {
        let sender = self.services.dispatcher.retain(&self.sender);
        let work = async move { sender.send_create_only(ino, Some(Sent::default())).await };
        direct_send::begin(&self.services.client.runtime, work);
    }

    fn restate(&self) -> ReclaimState {
        self.services.files.reclaim_state()
    }

    fn reclaim_tokens(&self) -> Vec<v1::ReclaimGrant> {
        self.tokens.reclaim()
    }

    fn removed(&self, ino: Ino) {
        if let Some(file) = self.services.files.find(ino) {
            file.lock().unlinked = true;
            if self.services.files.refusals.lock().contains_key(&ino) {
                // The attempt drops the file, which would otherwise stay unsaved for a minute.
                let committer = self.services.dispatcher.retain(&self.committer);
                let last_attempt = async move { committer.commit_in_background(&file).await };
                dfs_threads::spawn_on(&self.services.client.runtime, last_attempt);
            }
        }
        self.services.files.add_unlinked(ino);
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop())
    }
}

impl Content {
    /// A grant is gone.
    fn grant_lost(&self, ino: Ino, fence: Fence) {
        if let Some(file) = self.services.files.find(ino) {
            self.services.dispatcher.step(&file, Event::Revoked(fence));
            self.services.dispatcher.step_reader(&file, Event::Revoked(fence));
        }
    }
}
