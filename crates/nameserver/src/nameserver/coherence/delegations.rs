//! Records delegations in the metadata store, and restores them after a restart or failover
//! (`docs/internals/design/delegated-directories.md`). A delegate may have changes that the server
//! has not received, so the inode must stay blocked until the delegate reconnects and sends them,
//! or expires.
//!
//! A client learns of a delegation only when its record is as durable as a change. The batch of a
//! change therefore records the directories that its reply is likely to delegate. Any other grant
//! waits for a commit of its own. A record that outlives its delegation at worst causes a needless
//! recall after a restart.
//!
//! The marks of unfinished directories are saved with the delegations. Pages of both tables enter a
//! batch only while the committer builds it, so they are written in order, and before the end of
//! their session.

use crate::nameserver::Caller;
use crate::nameserver::committer::Work;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{Flush, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve::Context;
use crate::nameserver::state::inode_table::DelegationTable;
use crate::nameserver::state::machines::Machines;
use crate::nameserver::state::unfinished::Creation;
use crate::nameserver::state::{NOBODY, State};
use crate::storage::disk;
use crate::storage::metadata::{Batch, Read};
use dfs_core::access::Credentials;
use dfs_core::callback::{self, Hold, IntentKey, Key};
use dfs_core::planted::{Fault, planted};
use dfs_core::quota::Enforcement;
use dfs_core::{BootTime, Ino, Result, SessionId, negotiate};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// An operation whose batch also saves the delegations and the unfinished directories.
pub struct RecordingOp {
    /// `None` if only the tables are saved.
    op: Option<Arc<dyn Op>>,
    /// The session to which the reply may delegate directories.
    origin: SessionId,
    creation: Option<Creation>,
    flush: Flush,
    rule: Enforcement,
    state: Weak<State>,
    /// The version of the delegations in the batch; 0 if there has never been a delegation.
    version: AtomicU64,
    /// The same for the marks of unfinished directories.
    marks_version: AtomicU64,
}

impl RecordingOp {
    /// Must be called when the batch has been committed.
    pub fn committed(&self) {
        let [version, marks] =
            [&self.version, &self.marks_version].map(|it| it.load(Ordering::Relaxed));
        if let Some(state) = self.state.upgrade().filter(|_| (version, marks) != (0, 0)) {
            let (mut machines, is_durable) = (state.lock(), self.flush != Flush::Later);
            machines.delegations.saved(version, is_durable);
            machines.unfinished.marks.saved(marks, is_durable);
        }
    }
}

impl Op for RecordingOp {
    fn verb(&self) -> &'static str {
        self.op.as_ref().map_or("record delegations", |op| op.verb())
    }

    fn flush(&self) -> Flush {
        self.flush
    }

    fn quota_rule(&self) -> Enforcement {
        self.rule
    }

    fn is_large(&self) -> bool {
        self.op.as_ref().is_some_and(|op| op.is_large())
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.op.as_ref().map_or(Ok(Vec::new()), |op| op.intents(cx, view))
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        self.op.as_ref().map_or(Ok(Verdict::Change(Vec::new())), |op| op.check(cx, view))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let outcome = self.op.as_ref().map(|op| op.effect(cx, txn)).transpose()?;
        let outcome = outcome.unwrap_or_default();
        // Without the state, the server has stopped and sends no reply.
        if let Some(state) = self.state.upgrade() {
            let mut machines = state.lock();
            for dir in directories_of(&outcome) {
                if is_likely_delegated(&machines, self.origin, dir) {
                    machines.delegations.set(dir, Some(self.origin));
                }
            }
            let version = machines.delegations.save(&mut txn.batch.answers);
            self.version.store(version, Ordering::Relaxed);
            if let Some(creation) = self.creation.filter(|it| machines.is_remembered(it.sid)) {
                machines.unfinished.record(creation, &outcome);
            }
            let version = machines.unfinished.marks.save(&mut txn.batch.answers);
            self.marks_version.store(version, Ordering::Relaxed);
        }
        Ok(outcome)
    }
}

/// The directories that the reply to a change can delegate.
pub fn directories_of(outcome: &Outcome) -> impl Iterator<Item = Ino> + '_ {
    let dirs = [outcome.dir.as_ref(), outcome.to_dir.as_ref(), outcome.made_directory()];
    dirs.into_iter().flatten().map(|dir| dir.ino)
}

fn is_likely_delegated(machines: &Machines, session: SessionId, dir: Ino) -> bool {
    machines.is_remembered(session)
        && machines.outboxes.supports(session, negotiate::DELEGATION)
        && machines.hub.delegate_of(dir).is_none()
        && machines.hub.readers(session, Key::Dir(dir)).next().is_none()
}

/// Copies the current delegates of `inos` into the table.
fn update_table(machines: &mut Machines, inos: &[Ino]) {
    let Machines { delegations, hub, .. } = machines;
    inos.iter().for_each(|ino| delegations.set(*ino, hub.delegate_of(*ino)));
    delegations.sweep(|ino, session| hub.delegate_of(ino) == Some(session));
}

/// Reserves inodes for the sessions that held them before this start.
fn restore(machines: &mut Machines, now: BootTime, holders: Vec<(Ino, SessionId)>) {
    let mut by_session: BTreeMap<SessionId, Vec<Ino>> = BTreeMap::new();
    for (ino, sid) in holders {
        // A session that has already lapsed does not lapse again, so readers would wait forever.
        let is_held = machines.rows.get(&sid).is_some_and(|row| !row.absent)
            && !planted(Fault::DelegationsForgotten);
        machines.delegations.set(ino, is_held.then_some(sid));
        if is_held {
            by_session.entry(sid).or_default().push(ino);
        }
    }
    for (session, dirs) in by_session {
        machines.hub(now, callback::Event::WasDelegated { session, dirs });
    }
}

/// Decodes the delegation file of earlier releases. The last record of a directory applies.
fn decode_file(bytes: &[u8]) -> BTreeMap<Ino, SessionId> {
    let records = bytes.as_chunks::<8>().0.as_chunks::<2>().0;
    let records = records.iter().map(|record| record.map(u64::from_le_bytes));
    records.map(|[sid, dir]| (Ino(dir), SessionId(sid))).collect()
}

fn work_of(op: Arc<RecordingOp>) -> Work {
    Work::Op { op, who: Credentials::root(), answer: None, rows: Batch::default() }
}

/// Keeps the stored delegation table consistent with the callback manager.
pub(crate) struct DelegationRecorder {
    pub(super) state: Arc<State>,
}

impl DelegationRecorder {
    /// Restores the stored delegations. Call this after the sessions are loaded, and before any
    /// client is served. Fails as the metadata store does.
    pub(in crate::nameserver) fn restore(&self) -> Result<()> {
        let sessions: Vec<SessionId> = self.state.inspect().rows.keys().copied().collect();
        let table = DelegationTable::load(&*self.state.store, sessions)?;
        let (holders, mut machines) = (table.holders().collect(), self.state.lock());
        machines.delegations = table;
        restore(&mut machines, self.state.clock.now(), holders);
        Ok(())
    }

    /// Restores the delegations in the file of an earlier release, if it exists. The file is
    /// removed when the store has them. Call this before serving any client.
    pub(crate) fn import_file(&self, path: &Path) -> Result<()> {
        let mut holders = match std::fs::read(path) {
            Ok(bytes) => decode_file(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                return Err(disk::failed(format_args!("read {}", path.display()), &error));
            }
        };
        {
            let mut machines = self.state.lock();
            // The store is newer than a file whose removal failed or was lost.
            holders.retain(|ino, _| machines.delegations.holder(*ino).is_none());
            restore(&mut machines, self.state.clock.now(), holders.into_iter().collect());
        }
        let path = path.to_owned();
        self.save_in_background(Flush::Always, move || {
            if let Err(error) = std::fs::remove_file(&path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove the delegation file");
            }
        });
        Ok(())
    }

    /// Wraps a change, so that its batch records the delegations of its reply to `origin`, and the
    /// directories that it leaves unfinished.
    pub(crate) fn wrap(
        &self,
        origin: SessionId,
        caller: &Caller,
        mutation: &Mutation,
        rule: Enforcement,
    ) -> Arc<RecordingOp> {
        let Mutation { ref op, is_unfinished, is_exclusive, drawn, .. } = *mutation;
        let is_early = drawn.is_some();
        let creation = Some(Creation {
            sid: caller.sid,
            op: caller.op,
            is_unfinished,
            is_exclusive,
            is_early,
        });
        let only_tables = self.only_tables(op.flush());
        Arc::new(RecordingOp { op: Some(op.clone()), origin, creation, rule, ..only_tables })
    }

    fn only_tables(&self, flush: Flush) -> RecordingOp {
        RecordingOp {
            op: None,
            origin: NOBODY,
            creation: None,
            flush,
            rule: Enforcement::Exempt,
            state: Arc::downgrade(&self.state),
            version: AtomicU64::new(0),
            marks_version: AtomicU64::new(0),
        }
    }

    /// Records the current delegates of `inos`, and returns when a new leader would find them.
    /// After an error, no client may be told of these delegations.
    pub(crate) async fn record(&self, inos: &[Ino]) -> Result<()> {
        let (is_held, is_pending) = {
            let mut machines = self.state.lock();
            update_table(&mut machines, inos);
            let table = &machines.delegations;
            let is_held = inos.iter().any(|ino| table.holder(*ino).is_some());
            (is_held, inos.iter().any(|ino| table.is_pending(*ino)))
        };
        if is_pending {
            let op = Arc::new(self.only_tables(Flush::AsSet));
            Box::pin(self.state.commit_work(work_of(op.clone()))).await?;
            op.committed();
        }
        // A new leader ignores the delegations of a lapsed session until its return is journaled.
        if is_held && self.state.is_journal_behind() {
            self.state.journal_settled().await?;
        }
        Ok(())
    }

    /// Records the end of recalled delegations, without waiting for the store.
    pub(super) fn record_recall(&self, inos: &[Ino]) {
        let is_modified = {
            let mut machines = self.state.lock();
            update_table(&mut machines, inos);
            machines.delegations.is_modified()
        };
        if is_modified {
            self.save_later();
        }
    }

    /// Saves the tables, without waiting for the store.
    pub(crate) fn save_later(&self) {
        self.save_in_background(Flush::Later, || ());
    }

    /// Calls `then` if the commit succeeds. Otherwise the next change saves the table.
    fn save_in_background(&self, flush: Flush, then: impl FnOnce() + Send + 'static) {
        let op = Arc::new(self.only_tables(flush));
        self.state.committer.submit(work_of(op.clone()), move |done| match done {
            Ok(_) => {
                op.committed();
                then();
            }
            Err(error) => tracing::warn!(%error, "cannot record delegations"),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_delegations_of_a_file_are_read_despite_a_torn_record() {
        let records = [1u64, 5, 1, 6, 2, 6, 3, 7, 0, 7].map(u64::to_le_bytes).concat();
        let want = [(5, 1), (6, 2), (7, 0)].map(|(dir, sid)| (Ino(dir), SessionId(sid)));
        for torn in [0, 1, 8, 15] {
            let bytes = [records.clone(), vec![0xff; torn]].concat();
            assert_eq!(decode_file(&bytes), want.into(), "{torn}");
        }
    }
}
