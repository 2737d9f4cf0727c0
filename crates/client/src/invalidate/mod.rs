//! Applies the server's invalidations to the caches (PROTOCOL 5.3).
//!
//! The order is: metadata cache, content layer, kernel, and only then the acknowledgement. This
//! runs on the control thread and never blocks; the threads of
//! [`KernelCache`](crate::kernel::KernelCache) wait for the kernel.

mod moved;

use crate::client::lock_rights;
use crate::client::{BoxFuture, Client, lock_holders};
use crate::kernel::StaleEntry;
use crate::metadata::{Key, ReleasedPromises, Stale};
use crate::pending::creates::PendingCreate;
use crate::session::Events;
use dfs_core::attr::Kind;
use dfs_core::planted::{Fault, planted};
use dfs_core::range::RangeSet;
use dfs_core::{BootTime, Ino, Seq};
use dfs_proto::v1;
use dfs_proto::v1::inval_item::What;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinHandle, JoinSet};

impl Events for Client {
    fn inval(self: Arc<Self>, number: u64, push: v1::Inval) {
        if planted(Fault::PushIgnored) && RandomState::new().hash_one(number).is_multiple_of(1000) {
            return self.session.outbox.ack(v1::Ack { number, ..v1::Ack::default() });
        }
        self.delay_ack_for_content(number, &push);
        let (moved, names) = self.metadata.reported_directories(&push);
        let after_move = moved::follows_a_move(&push);
        let mut stale = self.metadata.push(&push);
        if self.succession.add_inherited(&push, self.clock.now(), &mut stale) {
            self.kernel.bump_epoch();
            stale.attrs.push(self.metadata.root()); // Makes the acknowledgement wait for the epoch.
        }
        let mut ack = v1::Ack { number, ..v1::Ack::default() };
        let mut deleted = Vec::new();
        let (mut unconfirmed, mut recalled) = (Vec::new(), Vec::new());
        for what in push.items.into_iter().filter_map(|item| item.what) {
            if let What::Undelegate(dir) = what {
                unconfirmed.extend(self.pending.creates.within(Ino(dir)));
                let is_file = || self.metadata.attr(Ino(dir)).is_some_and(|a| a.kind == Kind::File);
                if !(planted(Fault::FileDelegationLeftEarly) && is_file()) {
                    recalled.push(Ino(dir));
                }
            }
            if let What::Attr(ino) | What::Nlink0(ino) = what {
                self.open_dirs.hold_if_open(Ino(ino));
            }
            self.notify_content(what, &mut ack, &mut deleted);
        }
        let mut changed = stale.entries.iter_mut().filter(|entry| !entry.lapsed);
        if let [ino] = deleted[..]
            && let (Some(entry), None) = (changed.next(), changed.next())
        {
            // One name and one inode that loses its last link belong together. Pairing them lets
            // inotify watchers see the deletion.
            entry.deleted = Some(ino);
        }
        let ack = if recalled.is_empty() { Some(ack) } else { self.succession.hold(ack) };
        let is_recalled = |ino: &Ino| recalled.contains(ino);
        let ack = ack.and_then(|ack| self.ack_when_sent(unconfirmed, is_recalled, ack));
        if after_move {
            return self.ack_when_followed(stale, ack);
        }
        self.follow_moved(moved, &names);
        self.forget_in_kernel(stale, ack);
    }

    fn drop_all(&self, number: u64, seq: Option<u64>) {
        let stale = match seq {
            Some(seq) => self.metadata.push_all(seq),
            None => self.metadata.drop_all(self.clock.now()),
        };
        self.kernel.bump_epoch();
        self.delay_ack(number, self.drop_mappable_pages());
        self.open_dirs.hold_all();
        // No promise covers the open files any more: the ack names them all (PROTOCOL 3.6).
        let open = self.hooks().map(|hooks| hooks.reclaim_state().open).unwrap_or_default();
        let ack = self.succession.hold(v1::Ack { number, open, ..v1::Ack::default() });
        let ack = ack.and_then(|ack| self.ack_when_sent(self.pending.creates.all(), |_| true, ack));
        self.forget_in_kernel(stale, ack);
        self.promises_lost.notify_one();
        // Open files would otherwise get no invalidations for newer versions.
        if let Some(hooks) = self.hooks() {
            hooks.resumed();
        }
    }

    fn trim(&self, number: u64, push: v1::Trim) {
        let released = self.metadata.release_promises(push.count as usize);
        let ack = v1::Ack { number, ..v1::Ack::default() };
        self.release_promises(released, Some(ack));
    }

    fn recall(&self, recall: v1::Recall) {
        if recall.lock_right != 0 {
            lock_rights::recall(self, Ino(recall.ino), recall.lock_right);
        } else if let Some(hooks) = self.hooks() {
            hooks.recall(recall);
        }
    }

    fn revoked(&self, revoked: v1::Revoked) {
        if let Some(hooks) = self.hooks() {
            hooks.revoked(revoked);
        }
    }

    fn versions_lost(&self, lost: &RangeSet) {
        if let Some(hooks) = self.hooks() {
            hooks.versions_lost(lost);
        }
    }

    fn quotas_changed(&self) {
        if let Some(hooks) = self.hooks() {
            hooks.quotas_changed();
        }
    }

    fn lost(&self, lost: v1::Lost) {
        if let Some(v1::lost::What::Locks(_)) = lost.what {
            let (ino, has_locks) = (Ino(lost.ino), lock_rights::lose(self, Ino(lost.ino)));
            if has_locks {
                self.locks.forget(ino);
            }
            if lost.lapse != 0 {
                self.pending.holders.set_lapse(ino, Seq(lost.lapse));
            }
            // Even under an idle right, a lock may have left work that is still unconfirmed.
            lock_holders::lost(self, |hold| hold.ino == ino);
            if !has_locks {
                return;
            }
        }
        if let Some(hooks) = self.hooks() {
            hooks.lost(lost);
        }
    }

    fn lapsed(&self, since: BootTime) {
        lock_rights::end_all(self);
        let stale = self.metadata.drop_all(since);
        self.kernel.bump_epoch();
        self.forget_in_kernel(stale, None);
        if let Some(hooks) = self.hooks() {
            hooks.lapsed();
        }
    }

    fn stopped(&self, since: BootTime) {
        self.kernel.bump_epoch();
        self.forget_in_kernel(self.metadata.kernel_view(since), None);
    }

    fn resumed(&self) {
        self.promises_lost.notify_one();
        self.open_dirs.hold_all();
        if let Some(hooks) = self.hooks() {
            hooks.resumed();
        }
    }

    fn restarted(&self) -> v1::ReclaimReq {
        lock_rights::end_all(self);
        self.pending.creates.drop_reserved();
        let stale = self.metadata.drop_all(self.clock.now());
        self.kernel.bump_epoch();
        self.forget_in_kernel(stale, None);
        self.open_dirs.hold_all();
        let state = self.hooks().map(|hooks| hooks.reclaim_state()).unwrap_or_default();
        let tokens = self.hooks().map(|hooks| hooks.reclaim_tokens()).unwrap_or_default();
        v1::ReclaimReq {
            caller: None,
            leader_epoch: 0,
            grants: [state.grants, tokens].concat(),
            locks: self.locks.reclaim_state(),
            open: state.open,
            pins: state.pins,
            uploads: state.uploads,
        }
    }

    fn before_reclaim_ends(&self) -> Option<JoinHandle<()>> {
        // The kernel may still be dropping the attributes of a large cache.
        let (done, dropped) = oneshot::channel();
        self.kernel.forget_entries(Vec::new(), Vec::new(), Box::new(move || _ = done.send(())));
        let mut waits = self.drop_mappable_pages();
        waits.push(Box::pin(async { _ = dropped.await }));
        self.spawn_all(waits)
    }

    fn replaced(&self) {
        lock_rights::end_all(self);
        self.pending.creates.drop_reserved();
        self.metadata.forget_releases();
        let lost = self.locks.forget_all();
        lock_holders::lost(self, |_| true);
        let Some(hooks) = self.hooks() else { return };
        for ino in lost {
            hooks.lost(v1::Lost { ino: ino.0, what: Some(v1::lost::What::Locks(true)), lapse: 0 });
        }
        hooks.session_replaced();
    }

    fn heard(&self, attrs: &[Ino], dirs: &[Ino]) {
        self.metadata.release_confirmed(attrs, dirs);
        if !dirs.is_empty() {
            self.promises_lost.notify_one();
        }
    }

    fn open_inodes(&self) -> Vec<Ino> {
        [self.hooks().map(|hooks| hooks.open_files()).unwrap_or_default(), self.open_dirs.all()]
            .concat()
    }

    fn recovery_count(&self) -> u32 {
        self.hooks().map_or(0, |hooks| hooks.recovery_count())
    }

    fn unfinished_directories(&self) -> Vec<Ino> {
        self.metadata.unfinished()
    }

    fn takeover(&self) -> Option<v1::Takeover> {
        self.succession.kept()
    }

    fn attached(&self) {
        self.succession.attached();
        self.promises_lost.notify_one();
        self.metadata.set_promises_max(self.session.promises_max());
        // The server notifies only connected clients.
        self.quotas_changed();
    }

    fn beat(&self) {
        if let Some(flush) = self.pending.queue.journal.due_flush() {
            self.spawn_blocking(async move { flush() });
        }
        if self.metadata.finish_directories() {
            self.session.outbox.request_renewal();
        }
        let released = self.metadata.release_promises(0);
        if !released.is_empty() {
            self.release_promises(released, None);
        }
    }

    fn early_beat(&self) -> Arc<Notify> {
        Arc::clone(&self.metadata.eviction_needed)
    }
}

impl Client {
    /// Holds an acknowledgement back until the content layer is ready for the change.
    fn delay_ack_for_content(&self, number: u64, push: &v1::Inval) {
        let Some(hooks) = self.hooks() else { return };
        let inode = |item: &v1::InvalItem| match item.what.as_ref()? {
            What::Attr(ino) | What::Nlink0(ino) => Some(Ino(*ino)),
            What::Data(data) => Some(Ino(data.ino)),
            What::DirNames(_) | What::DirAll(_) | What::Undelegate(_) => None,
        };
        let inodes = BTreeSet::from_iter(push.items.iter().filter_map(inode));
        let waits = inodes.into_iter().filter_map(|ino| hooks.before_change(ino));
        self.delay_ack(number, waits.collect());
    }

    fn drop_mappable_pages(&self) -> Vec<BoxFuture<'static, ()>> {
        self.hooks().map(|hooks| hooks.drop_mappable_pages()).unwrap_or_default()
    }

    fn delay_ack(&self, number: u64, waits: Vec<BoxFuture<'static, ()>>) {
        let Some(task) = self.spawn_all(waits) else { return };
        let session = Arc::clone(&self.session);
        session.outbox.delay_ack(number);
        dfs_threads::spawn_on(&self.runtime, async move {
            let _ = task.await;
            session.outbox.resume_ack(number);
        });
    }

    /// Runs futures concurrently, if there are any. They finish even if the handle is dropped.
    fn spawn_all(&self, futures: Vec<BoxFuture<'static, ()>>) -> Option<JoinHandle<()>> {
        let is_needed = !futures.is_empty();
        let all = async move { drop(JoinSet::from_iter(futures).join_all().await) };
        is_needed.then(|| dfs_threads::spawn_on(&self.runtime, all))
    }

    /// Passes one change to the content layer and adds its response to the acknowledgement.
    fn notify_content(&self, what: What, ack: &mut v1::Ack, deleted: &mut Vec<Ino>) {
        let Some(hooks) = self.hooks() else { return };
        let ino = match what {
            What::Attr(ino) => {
                hooks.attr_changed(Ino(ino));
                ino
            }
            What::Nlink0(ino) => {
                if !hooks.is_open(Ino(ino)) {
                    deleted.push(Ino(ino));
                    hooks.removed(Ino(ino));
                }
                hooks.attr_changed(Ino(ino));
                ino
            }
            What::Data(data) => {
                let kept = hooks.data_changed(Ino(data.ino), data.old_ver, data.unchanged_below);
                ack.keep.extend(kept.map(|ver| v1::Version { ino: data.ino, ver }));
                data.ino
            }
            What::DirNames(_) | What::DirAll(_) | What::Undelegate(_) => return,
        };
        if hooks.is_open(Ino(ino)) && !ack.open.contains(&ino) {
            ack.open.push(ino);
        }
    }

    /// Returns the acknowledgement, unless these deferred creates or changes of recalled inodes
    /// must reach the server first. In that case it is sent afterwards.
    fn ack_when_sent(
        &self,
        files: Vec<Arc<PendingCreate>>,
        is_recalled: impl Fn(&Ino) -> bool,
        ack: v1::Ack,
    ) -> Option<v1::Ack> {
        let changes = self.pending.queue.holding(is_recalled);
        let sent = files.is_empty() && changes.is_passed();
        if sent || planted(Fault::DelegationLeftEarly) {
            return Some(ack);
        }
        self.rpc.poll_replies_now();
        let (session, metrics) = (Arc::clone(&self.session), Arc::clone(&self.metrics));
        let sent = self.send_creates(files);
        dfs_threads::spawn_on(&self.runtime, async move {
            sent.await;
            changes.wait().await;
            metrics.acks.inc();
            session.outbox.ack(ack);
        });
        None
    }

    /// Invalidates the kernel's caches, then acknowledges. Skips what the kernel cannot have cached
    /// (rule 3). The completion of `forget_entries` also covers the attributes.
    pub(crate) fn forget_in_kernel(&self, stale: Stale, ack: Option<v1::Ack>) {
        let nothing = stale.is_empty();
        for ino in stale.attrs {
            self.kernel.forget_attr(ino);
        }
        let (session, metrics) = (Arc::clone(&self.session), Arc::clone(&self.metrics));
        let done = move || {
            if let Some(ack) = ack {
                metrics.acks.inc();
                session.outbox.ack(ack);
            }
        };
        if nothing {
            return done();
        }
        if planted(Fault::AckBeforeKernel) {
            done();
            return self.kernel.forget_entries(stale.entries, stale.listings, Box::new(|| {}));
        }
        self.kernel.forget_entries(stale.entries, stale.listings, Box::new(done));
    }

    /// Releases callback promises: invalidates the kernel, holds open inodes, then tells the
    /// server.
    fn release_promises(&self, released: ReleasedPromises, ack: Option<v1::Ack>) {
        let ReleasedPromises { attrs, dirs, stale } = released;
        let nothing = stale.is_empty();
        stale.attrs.iter().for_each(|ino| self.kernel.forget_attr(*ino));
        for &ino in attrs.iter().filter(|ino| self.is_open(**ino)) {
            self.open_hold(ino);
            // Its readers need a new promise to follow later changes.
            self.hooks().inspect(|hooks| hooks.attr_changed(ino));
        }
        attrs.iter().for_each(|ino| self.open_dirs.hold_if_open(*ino));
        let (session, metrics) = (Arc::clone(&self.session), Arc::clone(&self.metrics));
        let done = move || {
            session.outbox.forget(&attrs, &dirs);
            if let Some(ack) = ack {
                metrics.acks.inc();
                session.outbox.ack(ack);
            }
        };
        if nothing {
            return done();
        }
        self.kernel.evict_entries(stale.entries, stale.listings, Box::new(done));
    }

    /// Invalidates in the kernel what a local change with an unknown outcome touched.
    pub(crate) fn invalidate_kernel(&self, touched: &[Key]) {
        let mut entries = Vec::new();
        for key in touched {
            match key {
                Key::Attr(ino) => self.kernel.forget_attr(*ino),
                Key::Name(dir, name) => {
                    let (dir, name) = (*dir, name.clone());
                    entries.push(StaleEntry { dir, name, deleted: None, lapsed: false });
                }
                Key::Listing(_) | Key::Dir(_) => {}
            }
        }
        if !entries.is_empty() {
            self.kernel.forget_entries(entries, Vec::new(), Box::new(|| {}));
        }
    }
}
