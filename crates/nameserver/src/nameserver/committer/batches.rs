//! Batches of jobs: one transaction of the store for each.

use super::diff::Diff;
use super::feed::{self, Operation};
use super::recorder::Recorder;
use super::recount::{Recount, recount};
use super::{AnswerKey, Done, Edit, Job, Setup, Work, counts};
use crate::nameserver::op::{self, Allocate, Flush, Op, Outcome, Txn};
use crate::nameserver::resolve::Context;
use crate::outcomes::Task;
use crate::storage::metadata::records::{Settings, Stored, Table};
use crate::storage::metadata::{Batch, Durability, Overlay};
use dfs_core::access::Credentials;
use dfs_core::{Code, Ino, Result};
use tokio::time::Instant;

/// Files whose home one commit corrects.
const HOMES_MAX: usize = 4096;

/// The state needed to commit; only the holder of its lock commits.
pub(super) struct Batches {
    setup: Setup,
    recorder: Recorder,
    /// The operations in the batch that is being built, for the feed.
    operations: Vec<Operation>,
    /// Whether the feed records their changes.
    has_readers: bool,
    /// The time of the oldest commit that is not yet durable.
    pub(super) unflushed: Option<Instant>,
}

impl Batches {
    pub(super) fn new(setup: Setup) -> Batches {
        let (recorder, operations) = (Recorder::new(), Vec::new());
        Batches { setup, recorder, operations, has_readers: false, unflushed: None }
    }

    /// Makes everything committed so far survive a power loss.
    pub(super) fn flush(&mut self) {
        if self.unflushed.is_none() {
            return;
        }
        let failed = self.observed(|| self.setup.store.flush()).err();
        if let Some(error) = &failed {
            tracing::error!(%error, "metadata could not be flushed");
        }
        self.unflushed = failed.map(|_| Instant::now());
    }

    /// Commits jobs together. On failure, retries each alone so that a bad job fails no others.
    pub(super) fn commit_group(&mut self, group: Vec<Job>) {
        match self.commit(&group) {
            Ok(results) => {
                for (job, done) in group.into_iter().zip(results) {
                    (job.done)(Ok(done));
                }
            }
            Err(error) if group.len() == 1 => {
                for job in group {
                    (job.done)(Err(error.clone()));
                }
            }
            Err(_) => {
                for job in group {
                    self.commit_group(vec![job]);
                }
            }
        }
    }

    fn commit(&mut self, group: &[Job]) -> Result<Vec<Done>> {
        let mut batch = Batch::default();
        self.recorder.begin(&self.setup);
        self.operations.clear();
        self.has_readers = self.setup.activity.feed.is_recording();
        let results = self.build(group, &mut batch);
        // Allocated numbers must never be reused, even after a power loss.
        let durable =
            !batch.numbers.is_empty() || group.iter().any(|job| self.is_durable(&job.work));
        self.setup.numbers.add_content_end(&mut batch);
        self.setup.activity.groups.mark(&mut batch);
        let committed = results.and_then(|results| self.store(&batch, durable).map(|()| results));
        self.recorder.end(&self.setup, committed.is_ok().then_some(&batch));
        if committed.is_ok() {
            self.setup.numbers.recorded(&batch);
            self.setup.activity.feed.add(std::mem::take(&mut self.operations));
        }
        committed
    }

    fn is_durable(&self, work: &Work) -> bool {
        let strict = self.setup.durability == Durability::Strict;
        match work {
            Work::Op { op, .. } => match op.flush() {
                Flush::Always => true,
                Flush::AsSet => strict,
                Flush::Later => false,
            },
            Work::Flush | Work::History(_) => true,
            Work::Rows(_) => strict,
            // These are durable only if they record a new number limit.
            Work::Version | Work::VersionsAbove(_) | Work::Inos(_) => false,
            Work::Counts(_) => false,
        }
    }

    fn store(&mut self, batch: &Batch, durable: bool) -> Result<()> {
        if !batch.is_empty() {
            let durability = if durable { Durability::Strict } else { Durability::Relaxed };
            let seq = self.setup.seq.lock().expect("no panic under this lock").next();
            self.observed(|| self.setup.store.commit(self.setup.epoch, seq, batch, durability))?;
            self.setup.activity.committed(batch);
            // A strict commit flushes everything before it, too.
            self.unflushed = match durable {
                true => None,
                false => self.unflushed.or_else(|| Some(Instant::now())),
            };
        } else if durable && self.unflushed.is_some() {
            self.observed(|| self.setup.store.flush())?;
            self.unflushed = None;
        }
        Ok(())
    }

    /// Runs a write of the store, and records its outcome.
    fn observed(&self, write: impl FnOnce() -> Result<()>) -> Result<()> {
        let (outcomes, clock) = (&self.setup.activity.outcomes, &self.setup.clock);
        outcomes.begin(Task::Commit, clock.now());
        let written = write();
        match &written {
            // The batch was at fault.
            Err(error) if error.code == Code::Invalid => {
                outcomes.with(Task::Commit, |outcome| outcome.cancel());
            }
            written => outcomes.record(Task::Commit, clock.now(), written.as_ref().err()),
        }
        written
    }

    /// Writes the effects of the jobs and all rows that are derived from them.
    fn build(&mut self, group: &[Job], batch: &mut Batch) -> Result<Vec<Done>> {
        let results =
            group.iter().map(|job| self.effect(&job.work, batch)).collect::<Result<_>>()?;
        let replaced = counts::replaced_stripes(&*self.setup.store, batch)?;
        self.recorder.complete(&mut self.setup, batch, &replaced)?;
        let edits = group.iter().filter_map(|job| match &job.work {
            Work::Counts(edit) => Some(edit),
            _ => None,
        });
        let now_s = self.setup.clock.wall().seconds;
        counts::derive(&*self.setup.store, batch, &replaced, edits, now_s)?;
        Ok(results)
    }

    /// Corrects the homes of files in commits of their own, and the usage in `batch`.
    fn recount(&mut self, settings: Option<Settings>, batch: &mut Batch) -> Result<u64> {
        let Recount { homes, records } = recount(&*self.setup.store)?;
        for homes in homes.chunks(HOMES_MAX) {
            let inos: Vec<Ino> = homes.iter().map(|(ino, _)| *ino).collect();
            let mut rows = Batch::default();
            for ((ino, home), row) in homes.iter().zip(self.setup.store.inode_batch(&inos)?) {
                let Some(mut row) = row else { continue };
                row.attr.parent = *home;
                rows.inodes.insert(*ino, Some(row));
            }
            self.store(&rows, false)?;
        }
        let corrections = homes.len() + records.records.len();
        batch.append(records);
        batch.records.extend(settings.map(|all| (Table::Settings.key(&[]), Some(all.to_bytes()))));
        Ok(corrections as u64)
    }

    fn operate(
        &mut self,
        op: &dyn Op,
        who: &Credentials,
        key: Option<AnswerKey>,
        batch: &mut Batch,
    ) -> Result<Outcome> {
        let Setup { store, numbers, clock, cookie_key, catalog, .. } = &mut self.setup;
        let (cx, now) = (Context { who, cookie_key }, clock.wall());
        let is_recorded = catalog.tables().settings.is_some();
        let operation = |outcome: &Outcome, changes| {
            let object = outcome.object.as_ref().map(|attr| attr.ino);
            Operation { key, verb: op.verb(), object, is_new: outcome.created, changes }
        };
        if !is_recorded && !self.has_readers {
            let outcome = op.effect(&cx, &mut Txn { store: &**store, batch, numbers, now })?;
            self.operations.push(operation(&outcome, Vec::new()));
            return Ok(outcome);
        }
        // The operation writes into a batch of its own, which shows what it alone changes.
        let (mut rows, first_new) = (Batch::default(), numbers.next_ino());
        let store = &Overlay { store: &**store, batch };
        let outcome = op.effect(&cx, &mut Txn { store, batch: &mut rows, numbers, now })?;
        let diff = self.has_readers.then(|| Diff::new(store, &rows, first_new)).transpose()?;
        let changes = diff.map(|diff| feed::changes_of(&diff, key.map(|key| key.sid)));
        self.operations.push(operation(&outcome, changes.unwrap_or_default()));
        if is_recorded {
            let by = (who.uid, op.quota_rule());
            self.recorder.record(&mut self.setup, (batch, first_new), &mut rows, by)?;
        }
        batch.append(rows);
        Ok(outcome)
    }

    fn effect(&mut self, work: &Work, batch: &mut Batch) -> Result<Done> {
        match work {
            Work::Version => {
                let number = self.setup.numbers.new_version(batch);
                Ok(Done { number, ..Done::default() })
            }
            Work::Inos(count) => {
                let first = self.setup.numbers.new_ino(batch);
                for _ in 1..*count {
                    self.setup.numbers.new_ino(batch);
                }
                self.setup.store.note_unused(first, *count);
                Ok(Done { number: first.0, ..Done::default() })
            }
            Work::VersionsAbove(floor) => {
                self.setup.numbers.skip_versions(*floor, batch);
                Ok(Done::default())
            }
            Work::Flush | Work::Counts(_) => Ok(Done::default()),
            Work::History(edit) => {
                let mut number = self.recorder.edit(&mut self.setup, edit, batch)?;
                if let Edit::Recount(settings) = edit {
                    number = self.recount(*settings, batch)?;
                }
                Ok(Done { number, ..Done::default() })
            }
            Work::Rows(rows) => {
                batch.append(rows.clone());
                Ok(Done::default())
            }
            Work::Op { op: work, who, answer, rows } => {
                batch.append(rows.clone());
                let outcome = self.operate(&**work, who, *answer, batch)?;
                if let Some(key) = answer {
                    op::keep_answer(batch, key.sid, key.op, key.done_below, &outcome);
                }
                Ok(Done { outcome, number: 0 })
            }
        }
    }
}
