//! Batches of jobs: one transaction of the store for each.

use super::{Done, Job, Setup, Work, counts};
use crate::nameserver::op::{self, Allocate, Flush, Txn};
use crate::nameserver::resolve::Context;
use crate::storage::metadata::{Batch, Durability};
use dfs_core::Result;
use tokio::time::Instant;

/// The state needed to commit; only the holder of its lock commits.
pub(super) struct Batches {
    setup: Setup,
    /// The time of the oldest commit that is not yet durable.
    pub(super) unflushed: Option<Instant>,
}

impl Batches {
    pub(super) fn new(setup: Setup) -> Batches {
        Batches { setup, unflushed: None }
    }

    /// Makes everything committed so far survive a power loss.
    pub(super) fn flush(&mut self) {
        if self.unflushed.is_none() {
            return;
        }
        let failed = self.setup.store.flush().err();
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
        let strict = self.setup.durability == Durability::Strict;
        let mut durable = false;
        let results = group.iter().map(|job| {
            durable |= match &job.work {
                Work::Op { op, .. } => match op.flush() {
                    Flush::Always => true,
                    Flush::AsSet => strict,
                    Flush::Later => false,
                },
                Work::Flush => true,
                Work::Rows(_) => strict,
                // These are durable only if they record a new number limit (below).
                Work::Version | Work::VersionsAbove(_) | Work::Inos(_) => false,
                Work::Counts(_) => false,
            };
            self.effect(&job.work, &mut batch)
        });
        let results = results.collect::<Result<Vec<_>>>();
        let results = results.and_then(|results| self.count(group, &mut batch).map(|()| results));
        // Allocated numbers must never be reused, even after a power loss.
        durable |= !batch.numbers.is_empty();
        let committed = results.and_then(|results| {
            if !batch.is_empty() {
                let durability = if durable { Durability::Strict } else { Durability::Relaxed };
                let seq = self.setup.seq.lock().expect("no panic under this lock").next();
                self.setup.store.commit(self.setup.epoch, seq, &batch, durability)?;
                self.setup.activity.committed(&batch);
                // A strict commit flushes everything before it, too.
                self.unflushed = match durable {
                    true => None,
                    false => self.unflushed.or_else(|| Some(Instant::now())),
                };
            } else if durable && self.unflushed.is_some() {
                self.setup.store.flush()?;
                self.unflushed = None;
            }
            Ok(results)
        });
        if committed.is_ok() {
            self.setup.numbers.committed();
        }
        committed
    }

    fn count(&self, group: &[Job], batch: &mut Batch) -> Result<()> {
        let edits = group.iter().filter_map(|job| match &job.work {
            Work::Counts(edit) => Some(edit),
            _ => None,
        });
        counts::derive(&*self.setup.store, batch, edits, self.setup.clock.wall().seconds)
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
            Work::Rows(rows) => {
                batch.append(rows.clone());
                Ok(Done::default())
            }
            Work::Op { op: work, who, answer, rows } => {
                batch.append(rows.clone());
                let cx = Context { who, cookie_key: &self.setup.cookie_key };
                let mut txn = Txn {
                    store: &*self.setup.store,
                    batch,
                    numbers: &mut self.setup.numbers,
                    now: self.setup.clock.wall(),
                };
                let outcome = work.effect(&cx, &mut txn)?;
                if let Some(key) = answer {
                    op::keep_answer(batch, key.sid, key.op, key.done_below, &outcome);
                }
                Ok(Done { outcome, number: 0 })
            }
        }
    }
}
