//! Transactions: several changes applied atomically if their preconditions hold (PROTOCOL 7).
//!
//! Each change runs as an ordinary operation on the tree that the earlier changes leave. The
//! intents and invalidations come from a dry run on a batch that is never committed.

mod change;
mod condition;
mod footprint;

pub use change::{Change, Content};
pub use condition::{Condition, Expected};

use super::recent::RecentChanges;
use super::{Allocate, Context, Flush, FreeOrphan, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve::Place;
use crate::storage::metadata::{Batch, Read};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::time::Timestamp;
use dfs_core::{FsError, Ino, Result};
use footprint::Footprint;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A transaction with more conditions and changes is large: see [`Op::is_large`].
const SMALL_PARTS_MAX: usize = 100;

/// An atomic list of changes. A condition that does not hold fails with `TxnConflict`.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// What must hold before the first change.
    pub conditions: Arc<[Condition]>,
    /// The changes, in order.
    pub changes: Arc<[Change]>,
    /// The files on which the caller holds a write lease. Writing any other existing file fails
    /// with `Fenced`.
    pub leased: BTreeSet<Ino>,
    /// For conditions that refer to an earlier time.
    pub recent: Arc<RecentChanges>,
}

impl Transaction {
    /// The existing files whose content is replaced.
    pub fn written(&self, cx: &Context<'_>, view: &dyn Read) -> BTreeSet<Ino> {
        // Errors are ignored: the real execution reports them if they persist.
        self.dry_run(cx, view).0.written
    }

    /// The index of the part that fails with `error`, in the conditions followed by the changes.
    pub fn failed_part(&self, cx: &Context<'_>, view: &dyn Read, error: &FsError) -> Option<u32> {
        for (n, condition) in (0..).zip(&*self.conditions) {
            if let Err(found) = condition.check(cx, view, &self.recent, n) {
                return (found == *error).then_some(n);
            }
        }
        let (footprint, played) = self.dry_run(cx, view);
        (played.err()? == *error).then_some((self.conditions.len() + footprint.completed) as u32)
    }

    /// The places of a part, by its index in the conditions followed by the changes.
    pub fn places_of(&self, part: u32) -> Vec<&Place> {
        match (part as usize).checked_sub(self.conditions.len()) {
            None => vec![&self.conditions[part as usize].place],
            Some(change) => self.changes.get(change).map_or(Vec::new(), Change::places),
        }
    }

    /// Fails as a commit would now, apart from leases and quotas. Returns the rows, with placeholder
    /// numbers.
    pub(crate) fn precheck(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Batch> {
        self.check_parts(cx, view).map(|(_, rows)| rows)
    }

    fn check_parts(&self, cx: &Context<'_>, view: &dyn Read) -> Result<(Footprint, Batch)> {
        for (n, condition) in self.conditions.iter().enumerate() {
            condition.check(cx, view, &self.recent, n as u32)?;
        }
        let (footprint, played) = self.dry_run(cx, view);
        played.map(|rows| (footprint, rows))
    }

    fn dry_run(&self, cx: &Context<'_>, view: &dyn Read) -> (Footprint, Result<Batch>) {
        let (mut batch, mut numbers, mut footprint) =
            (Batch::default(), DryRunNumbers::default(), Footprint::default());
        for condition in &*self.conditions {
            footprint.add_path_intents(cx, view, &condition.place);
        }
        let now = Timestamp::default();
        let mut txn = Txn { store: view, batch: &mut batch, numbers: &mut numbers, now };
        let played = self.run_changes(cx, &mut txn, &mut footprint);
        (footprint, played.map(|()| batch))
    }

    /// Executes the changes and records what they touch, including the one that fails.
    fn run_changes(
        &self,
        cx: &Context<'_>,
        txn: &mut Txn<'_>,
        footprint: &mut Footprint,
    ) -> Result<()> {
        let mut made = BTreeSet::new();
        for change in &*self.changes {
            let done = self.step(change, cx, txn, footprint, &mut made);
            done.map_err(|e| FsError::new(e.code, format!("{}: {}", change.name(), e.message)))?;
            footprint.completed += 1;
        }
        // Inodes created and removed within the transaction were never visible.
        for ino in made {
            if txn.attr(ino)?.nlink == 0 {
                FreeOrphan { ino }.effect(cx, txn)?;
            }
        }
        Ok(())
    }

    fn step(
        &self,
        change: &Change,
        cx: &Context<'_>,
        txn: &mut Txn<'_>,
        footprint: &mut Footprint,
        made: &mut BTreeSet<Ino>,
    ) -> Result<()> {
        for place in change.places() {
            footprint.add_path_intents(cx, &txn.view(), place);
        }
        let outcome = execute(&*change.op(cx, &txn.view())?, cx, txn, footprint)?;
        let Some(object) = outcome.object else { return Ok(()) };
        if outcome.created {
            made.insert(object.ino);
        }
        match change {
            Change::Store { content, .. } if outcome.created => {
                let commit = content.commit(cx, &object, true);
                execute(&commit, cx, txn, footprint).map(drop)
            }
            Change::Store { .. } if !made.contains(&object.ino) => {
                footprint.written.insert(object.ino);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn execute(
    op: &dyn Op,
    cx: &Context<'_>,
    txn: &mut Txn<'_>,
    footprint: &mut Footprint,
) -> Result<Outcome> {
    footprint.add_intents(op.intents(cx, &txn.view())?);
    match op.check(cx, &txn.view())? {
        Verdict::Done(outcome) => Ok(outcome),
        Verdict::Change(items) => {
            footprint.add_items(items);
            footprint.displaced.extend(op.displaced(cx, &txn.view())?);
            let outcome = op.effect(cx, txn)?;
            footprint.moved_from.extend(&outcome.moved_from);
            Ok(outcome)
        }
    }
}

impl Op for Transaction {
    constants!(verb = "transaction", flush = Flush::Always);

    fn is_large(&self) -> bool {
        self.conditions.len() + self.changes.len() > SMALL_PARTS_MAX
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(self.dry_run(cx, view).0.intents())
    }

    fn displaced(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<Ino>> {
        Ok(self.dry_run(cx, view).0.displaced.into_iter().collect())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let (footprint, _) = self.check_parts(cx, view)?;
        if footprint.written.iter().any(|ino| !self.leased.contains(ino)) {
            fail!(Fenced, "a file is written without its lease");
        }
        let items = footprint.items();
        Ok(match items.is_empty() {
            true => Verdict::Done(Outcome::default()),
            false => Verdict::Change(items),
        })
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let mut footprint = Footprint::default();
        self.run_changes(cx, txn, &mut footprint)?;
        Ok(Outcome { moved_from: footprint.moved_from, ..Outcome::default() })
    }
}

/// Allocates placeholder numbers for a dry run, which no stored inode or version has.
#[derive(Default)]
struct DryRunNumbers(u64);

/// The base of the placeholder numbers.
const DRY_RUN_BASE: u64 = 1 << 62;

impl Allocate for DryRunNumbers {
    fn new_ino(&mut self, _: &mut Batch) -> Ino {
        Ino(self.new_ver(&mut Batch::default()))
    }

    fn new_ver(&mut self, _: &mut Batch) -> u64 {
        self.0 += 1;
        DRY_RUN_BASE + self.0
    }
}
