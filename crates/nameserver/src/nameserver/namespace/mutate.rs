//! The mutation pipeline (PROTOCOL 3.2): take intents, check, invalidate, commit, reply.
//!
//! Each mutation runs in its own task. A client disconnect does not interrupt it, and a
//! retransmitted request attaches to it (PROTOCOL 2.7).

use super::access::{Access, is_denied};
use super::lock_check::LockCheck;
use super::lookups::FIRST_PAGE;
use super::{abandoned, late_changes, late_data, late_journals, replaced};
use crate::nameserver::Caller;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::coherence::changes::ChangedItems;
use crate::nameserver::coherence::delegations::directories_of;
use crate::nameserver::coherence::invalidation::RegisteredMutation;
use crate::nameserver::committer::{AnswerKey, Done, QueuedCommit, Work};
use crate::nameserver::mutation::{Applied, GrantedPromises, Mutation, Signal};
use crate::nameserver::op::{Op, Outcome, Verdict};
use crate::nameserver::replies::{read_only, stopping};
use crate::nameserver::resolve::objects_of;
use crate::nameserver::state::closes::CloseWait;
use crate::nameserver::state::recall_pause::RecallPause;
use crate::nameserver::state::replay::Arrival;
use crate::nameserver::state::{Claimant, writers};
use crate::nameserver::state::{NOBODY, State};
use crate::nameserver::views::{DirAccess, dir_access};
use crate::storage::metadata::BeforeCommit;
use dfs_core::callback::{self, Hold, IntentKey, Key};
use dfs_core::history::view::is_old;
use dfs_core::planted::{Fault, planted};
use dfs_core::quota::Enforcement;
use dfs_core::{Code, FsError, Ino, OpId, Result, SessionId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// Times the intents may change between planning and holding before the client is asked to retry.
const REPLANS: usize = 16;

/// Free bytes above the reserve that suffice for all changes in flight.
const ROOMY: u64 = 256 << 20;
/// The space for a change in flight: a small file in both logs and in the metadata store.
const CHANGE_BYTES: u64 = 3 * dfs_core::limits::INLINE_MAX;
/// The most history that gives way for changes in flight.
const IN_FLIGHT_MAX: u64 = 16 << 20;

/// Executes all changes of clients.
pub struct Mutator {
    pub(super) state: Arc<State>,
    pub(super) coherence: Arc<Coherence>,
    pub(super) access: Arc<Access>,
    pub(super) lock_check: Arc<LockCheck>,
    /// See [`Mutator::has_ample_space`].
    roomy: AtomicBool,
    /// Each change that needs space holds a clone until it is complete.
    growing: Arc<()>,
}

impl Mutator {
    constructor! {
        state: State,
        coherence: Coherence,
        access: Access,
        lock_check: LockCheck;
        roomy = AtomicBool::new(false),
        growing = Arc::default()
    }

    /// Executes a mutation exactly once.
    pub async fn mutate(self: &Arc<Self>, caller: Caller, mutation: Mutation) -> Result<Applied> {
        self.mutate_holding(caller, mutation, ()).await
    }

    /// Like [`mutate`](Mutator::mutate), and keeps `held` until the mutation has ended, even if the
    /// caller is cancelled before that.
    pub async fn mutate_holding(
        self: &Arc<Self>,
        caller: Caller,
        mutation: Mutation,
        held: impl Send + 'static,
    ) -> Result<Applied> {
        let applied = self.mutate_once(caller.clone(), mutation, held).await?;
        if let Some(object) = applied.outcome.object.as_ref()
            && let Err(error) = self.access.record_lookup(&caller, object.ino)
        {
            // The change has happened, and its path still leads to the inode.
            tracing::warn!(%error, inode = %object.ino, "cannot record a lookup");
        }
        Ok(applied)
    }

    async fn mutate_once(
        self: &Arc<Self>,
        caller: Caller,
        mutation: Mutation,
        held: impl Send + 'static,
    ) -> Result<Applied> {
        self.state.may_change(&caller)?;
        let op = caller.op;
        require!(op != OpId(0), Invalid, "the change has no operation number");
        require!(op < FIRST_PAGE, Invalid, "operation number {op} is reserved");
        let arrival = {
            let mut machines = self.state.lock();
            machines.admit(self.state.clock.now(), &caller)?;
            machines.replay.arrive(caller.sid, op)?
        };
        let may_be_repeat = match arrival {
            Arrival::Attach(answer) => {
                let outcome = answer.await.map_err(|_| stopping())??;
                return Ok(self.unpromised(outcome));
            }
            Arrival::Answered(answer) => return answer.map(|outcome| self.unpromised(outcome)),
            Arrival::Run { may_be_repeat } => may_be_repeat,
        };
        let this = self.clone();
        let task = dfs_threads::spawn(async move {
            let sid = caller.sid;
            let answer = this.run_once(caller, mutation, may_be_repeat).await;
            let plain = answer.as_ref().map(|applied| applied.outcome.clone());
            let stored = answer.as_ref().is_ok_and(|applied| applied.changed);
            this.state.lock().replay.finish(sid, op, &plain.map_err(FsError::clone), stored);
            drop(held);
            answer
        });
        task.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// The stored reply, if this call is a retransmission.
    pub fn stored_reply(&self, caller: &Caller) -> Result<Option<Applied>> {
        self.state.lock().sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
        let stored =
            self.state.store.answer(caller.sid, caller.op)?.filter(|_| caller.op < FIRST_PAGE);
        stored.map(|stored| Ok(self.unpromised(Outcome::decode(&stored)?))).transpose()
    }

    fn unpromised(&self, outcome: Outcome) -> Applied {
        let (as_of, kept) = (self.state.lock().as_of(), GrantedPromises::default());
        let has_owner_quotas = self.state.catalog.has_owner_quotas();
        Applied { outcome, as_of, kept, changed: false, again: true, has_owner_quotas }
    }

    async fn run_once(
        self: &Arc<Self>,
        caller: Caller,
        mutation: Mutation,
        may_be_repeat: bool,
    ) -> Result<Applied> {
        if may_be_repeat
            && !planted(Fault::AnswerForgotten)
            && let Some(stored) = self.state.store.answer(caller.sid, caller.op)?
        {
            return Ok(Applied { changed: true, ..self.unpromised(Outcome::decode(&stored)?) });
        }
        let Some(drawn) = mutation.drawn else {
            return self.execute(&caller, &mutation).await;
        };
        self.use_number(&caller, drawn)?;
        let done = self.execute(&caller, &mutation).await;
        if done.is_err() {
            // The inode number is still unused, so the client may retry with it.
            self.state.lock().reserved.add(caller.sid, drawn.0, drawn.1);
        }
        done
    }

    async fn execute(self: &Arc<Self>, caller: &Caller, mutation: &Mutation) -> Result<Applied> {
        let (mut plans, mut closes) = (0, CloseWait::new(&self.state));
        while plans < REPLANS {
            match self.attempt(caller, mutation).await {
                Ok(Some(answer)) => return Ok(answer),
                Ok(None) => plans += 1,
                Err(error) => closes.before_retry(&self.state, error).await?,
            }
        }
        let text = format!("{} kept conflicting with other changes", mutation.op.verb());
        Err(FsError::new(Code::Retry(std::time::Duration::from_millis(5)), text))
    }

    /// One attempt; `None`: what the operation touches changed before its intents were held.
    async fn attempt(
        self: &Arc<Self>,
        caller: &Caller,
        mutation: &Mutation,
    ) -> Result<Option<Applied>> {
        let is_large = mutation.op.is_large();
        let grants = mutation.guards.iter().map(|guard| guard.grant);
        let _paused = RecallPause::begin(&self.state, caller.sid, grants);
        let intents = self.reached_intents(caller, mutation).await?;
        if let Some(guard) = mutation.guards.first()
            && late_journals::is_suspect(&self.state, caller, guard)
        {
            Box::pin(late_journals::check(&self.state, &self.access, caller, *guard)).await?;
        }
        if !caller.lost_locks.is_empty() {
            Box::pin(late_data::check(&self.state, &self.access, caller)).await?;
        }
        let origin = if mutation.told { NOBODY } else { caller.sid };
        let (running, granted) =
            RegisteredMutation::begin(self.state.clone(), origin, intents.clone());
        granted.await.map_err(|_| stopping())?;
        let delegated = self.delegated_under(caller.sid, &intents);
        if !delegated.is_empty() {
            // The delegate may need these intents to send its pending changes.
            drop(running);
            return self.coherence.end_delegations(&delegated).await.map(|()| None);
        }
        let current = self.dry_run(is_large, caller, &mutation.op, |this, caller, op| {
            op.intents(&this.state.context(caller), &*this.state.store)
        });
        if current.await? != intents {
            return Ok(None);
        }
        let verdict = self.dry_run(is_large, caller, &mutation.op, |this, caller, op| {
            let verdict =
                op.check(&this.state.context(caller), &BeforeCommit(&*this.state.store))?;
            this.lock_check.check_displaced(caller, &**op).map(|()| verdict)
        });
        let (state, sid, verdict) = (&self.state, caller.sid, verdict.await);
        let items = match late_changes::check(state, caller, &*mutation.op, &intents, verdict)? {
            Verdict::Done(outcome) => return Ok(Some(self.unpromised(outcome))),
            Verdict::Change(items) => items,
        };
        abandoned::check(state, caller, &intents)?;
        let unnoticed = self.coherence.moved_unnoticed(&items)?;
        if !unnoticed.is_empty() {
            drop(running);
            return self.coherence.readmit(&unnoticed).await.map(|()| None);
        }
        late_changes::record(state, sid, &intents, mutation);
        let rule = self.quota_rule(caller, mutation, &intents)?;
        let before = self.access_in_views(&items)?;
        let applied = self.apply(caller, mutation, rule, running, items).await?;
        replaced::revoke_leases(state, &intents, &applied.outcome);
        if !before.is_empty() {
            Box::pin(self.invalidate_old_names(before)).await?;
        }
        Ok(Some(applied))
    }

    /// The directories whose attributes are about to change, if clients may cache their past.
    fn access_in_views(&self, items: &[callback::Item]) -> Result<Vec<(Ino, DirAccess)>> {
        let mut found = Vec::new();
        if !self.state.catalog.tables().views.is_empty() {
            for item in items {
                let callback::Item::Attr { ino } = *item else { continue };
                found.extend(dir_access(&*self.state.store, ino)?.map(|access| (ino, access)));
            }
        }
        Ok(found)
    }

    /// Makes clients ask again for the old names of those directories whose access has changed.
    async fn invalidate_old_names(&self, before: Vec<(Ino, DirAccess)>) -> Result<()> {
        let has_changed = |(dir, then): &(Ino, DirAccess)| {
            !dir_access(&*self.state.store, *dir)
                .is_ok_and(|now| now.is_none_or(|now| now == *then))
        };
        let dirs = Vec::from_iter(before.into_iter().filter(has_changed).map(|(dir, _)| dir));
        self.coherence.invalidate_in_views(&dirs, &[], |_| true).await
    }

    /// The intents of a mutation, if the caller may use all of their inodes.
    async fn reached_intents(
        self: &Arc<Self>,
        caller: &Caller,
        mutation: &Mutation,
    ) -> Result<Vec<(IntentKey, Hold)>> {
        let is_large = mutation.op.is_large();
        let planned = self.dry_run(is_large, caller, mutation, |this, caller, mutation| {
            let intents = mutation.op.intents(&this.state.context(caller), &*this.state.store)?;
            Ok((this.access.check_scope_of_all(caller, mutation, &intents), intents))
        });
        let (mut reached, intents) = planned.await?;
        let only_reads =
            |(key, hold): &(_, _)| matches!((key, hold), (IntentKey::Attr(_), Hold::Shared));
        if intents.iter().any(|intent| is_old(intent.0.ino()) && !only_reads(intent)) {
            return Err(read_only());
        }
        if is_denied(&reached) {
            reached = Box::pin(self.access.recheck_all(caller, mutation, &intents)).await;
        }
        reached.map(|()| intents)
    }

    /// The inodes among `intents` that are delegated to other sessions.
    fn delegated_under(&self, session: SessionId, intents: &[(IntentKey, Hold)]) -> Vec<Ino> {
        let machines = self.state.lock();
        let delegated = |(key, _): &(IntentKey, Hold)| machines.hub.delegated_under(session, [key]);
        let mut inos: Vec<Ino> = intents.iter().filter_map(delegated).collect();
        inos.dedup();
        inos
    }

    /// Invalidates `items` and commits a mutation that has passed its checks.
    async fn apply(
        &self,
        caller: &Caller,
        mutation: &Mutation,
        rule: Enforcement,
        running: RegisteredMutation,
        items: Vec<callback::Item>,
    ) -> Result<Applied> {
        if self.check_room(&*mutation.op, self.bytes_in_flight()).is_err()
            && let reclaimed @ (Ok(false) | Err(_)) =
                Box::pin(self.reclaim_for(caller, mutation)).await
        {
            // The estimate makes history give way in time, but refuses nothing.
            self.check_room(&*mutation.op, 0).map_err(|full| reclaimed.err().unwrap_or(full))?;
        }
        let _growing = mutation.op.grows().then(|| self.growing.clone());
        self.state.lock().holds(caller, mutation)?;
        let changed: ChangedItems = items.as_slice().into();
        let ready = {
            let mut machines = self.state.lock();
            machines.push(self.state.clock.now(), running.m, items, mutation.open.clone())
        };
        let Ok(Signal::Ready(kept)) = ready.await else { return Err(stopping()) };
        self.pin(kept)?;
        let (turn, done) = self.submit(caller, mutation, running.origin, rule)?;
        turn.take().await;
        let done = done.await.map_err(|_| stopping())?;
        // Also after an error, which can leave the outcome unknown.
        self.coherence.recent.record(&changed, self.state.clock.wall());
        let mut applied = self.applied(caller, running, done?)?;
        self.coherence.announce(changed);
        let dirs: Vec<Ino> = directories_of(&applied.outcome).collect();
        if let Err(error) = self.coherence.delegations.record(&dirs).await {
            tracing::warn!(%error, "cannot record delegations, so the reply grants none");
            applied.kept.delegated.clear();
        }
        for &dir in &applied.outcome.moved_from {
            // Sent after the commit, so an acknowledging client's kernel has seen the new name.
            let item = callback::Item::DirNames { dir, names: Vec::new() };
            self.coherence.invalidate(caller.sid, Vec::new(), vec![item]).await?;
        }
        Ok(applied)
    }

    /// Queues the commit. The session and grants must be valid at this point; any later revocation
    /// is journaled after the change.
    fn submit(
        &self,
        caller: &Caller,
        mutation: &Mutation,
        origin: SessionId,
        rule: Enforcement,
    ) -> Result<(QueuedCommit<'_>, oneshot::Receiver<Result<Done>>)> {
        let machines = self.state.lock();
        machines.sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
        machines.holds(caller, mutation)?;
        let answer = AnswerKey { sid: caller.sid, op: caller.op, done_below: caller.done_below };
        let answer = machines.is_remembered(caller.sid).then_some(answer);
        // This change may remove the only path to a file that a session has open.
        let lookups = self.access.begin_save(&machines);
        let op = self.coherence.delegations.wrap(origin, caller, mutation, rule);
        let work =
            Work::Op { op: op.clone(), who: caller.who.clone(), answer, rows: lookups.rows() };
        let (tx, rx) = oneshot::channel();
        let turn = self.state.committer.enqueue(work, move |done| {
            lookups.end(done.is_ok());
            if done.is_ok() {
                op.committed();
            }
            // The receiver is gone if the server is stopping.
            let _ = tx.send(done);
        });
        Ok((turn, rx))
    }

    async fn reclaim_for(&self, caller: &Caller, mutation: &Mutation) -> Result<bool> {
        let file = mutation.guards.first().map(|guard| guard.ino);
        let file = file.or(mutation.drawn.map(|(ino, _)| ino)).filter(|_| !caller.is_ephemeral);
        let writer = file.and_then(|ino| writers::of_file(&self.state, ino));
        let claimant = Claimant::User(writer.unwrap_or(caller.who.uid));
        self.state.reclaim_for_commits(claimant, || self.bytes_in_flight()).await
    }

    /// An estimate of the space that admitted changes will take. It can exceed the reserve of a
    /// small disk.
    fn bytes_in_flight(&self) -> u64 {
        IN_FLIGHT_MAX.min((Arc::strong_count(&self.growing) as u64 - 1) * CHANGE_BYTES)
    }

    /// Rejects an operation that needs space if the disk has less than its reserve and a `margin`.
    fn check_room(&self, op: &dyn Op, margin: u64) -> Result<()> {
        if !op.grows() {
            return Ok(());
        }
        let (available, reserve) =
            (self.state.objects.statfs()?.available, self.state.settings.reserve_bytes);
        self.roomy.store(available >= reserve.saturating_add(ROOMY), Ordering::Relaxed);
        if available >= reserve.saturating_add(margin) {
            return Ok(());
        }
        let text = format!("{}: the disk of the server is full", op.verb());
        Err(FsError::new(Code::NoSpace, text))
    }

    /// Whether the disk had ample free space at the last check.
    pub fn has_ample_space(&self) -> bool {
        self.roomy.load(Ordering::Relaxed)
    }

    /// Keeps the objects of old versions that readers named in their acks.
    fn pin(&self, kept: Vec<(SessionId, Ino, u64)>) -> Result<()> {
        for (_, ino, ver) in kept {
            let objects = objects_of(&*self.state.store, ino)?;
            let mut machines = self.state.lock();
            // The reader may have released the version since, and would not release it again.
            if machines.hub.pinned(ino, ver) {
                machines.uploads.pin(ino, ver, objects);
            }
        }
        Ok(())
    }

    /// Grants the caller promises on the result. Directories can be changed concurrently, a new one
    /// as soon as it is committed, so their attributes are reread under the promise.
    fn applied(&self, caller: &Caller, running: RegisteredMutation, done: Done) -> Result<Applied> {
        let mut outcome = done.outcome;
        self.track_unnamed(running.origin, &outcome);
        let keep = promises_for(&outcome);
        let is_abandoned = |dir| abandoned::by_another(&self.state, caller, dir).is_some();
        let may_delegate = !self.recall_near_limit(caller, &outcome)
            && !directories_of(&outcome).any(is_abandoned);
        let (kept, as_of) = running.committed(keep, may_delegate);
        let made = outcome.made_directory().is_some();
        let made = if made { &mut outcome.object } else { &mut None };
        let shared = [&mut outcome.dir, &mut outcome.to_dir, made];
        for attr in shared.into_iter().flatten() {
            if let Some(row) = self.state.store.inode_before_commit(attr.ino)? {
                *attr = row.attr;
            }
        }
        let has_owner_quotas = self.state.catalog.has_owner_quotas();
        Ok(Applied { outcome, as_of, kept, changed: true, again: false, has_owner_quotas })
    }

    /// A file created without a name is an orphan that its creator holds, until it gets a name.
    fn track_unnamed(&self, session: SessionId, outcome: &Outcome) {
        let Some(object) = &outcome.object else { return };
        let (ino, now, mut machines) = (object.ino, self.state.clock.now(), self.state.lock());
        if outcome.created && object.nlink == 0 {
            machines.hub(now, callback::Event::Orphaned { ino });
            machines.hub(now, callback::Event::OpenHold { session, inos: vec![ino] });
        } else if object.nlink > 0 && machines.hub.is_orphan(ino) {
            machines.hub(now, callback::Event::Linked { ino });
        }
    }
}

/// What a caller should be promised after its change.
fn promises_for(outcome: &Outcome) -> Vec<Key> {
    let mut keys = Vec::new();
    for dir in [&outcome.dir, &outcome.to_dir].into_iter().flatten() {
        keys.extend([Key::Attr(dir.ino), Key::Dir(dir.ino)]);
    }
    for attr in [&outcome.object, &outcome.replaced].into_iter().flatten() {
        if attr.nlink > 0 {
            keys.push(Key::Attr(attr.ino));
        }
    }
    keys.extend(outcome.made_directory().map(|attr| Key::Dir(attr.ino)));
    keys
}
