//! Takes and deletes snapshots, on request and by schedule. The callers check permissions.

use super::Timeline;
use crate::nameserver::catalog::Tables;
use crate::nameserver::committer::Edit;
use crate::nameserver::old_paths::{Location, joined};
use crate::storage::metadata::Batch;
use crate::storage::metadata::records::{self, Schedule, Snapshot, Stored, Table, Totals};
use dfs_core::history::retention::{DAY, Period};
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::HashMap;

/// Snapshots that a user other than an administrator can have or schedule.
const PER_USER_MAX: usize = 256;
/// Snapshots before restores that each user keeps.
const UNDO_MAX: usize = 8;
/// Seconds for which they are kept.
const UNDO_FOR: i64 = 7 * DAY;

/// Why a snapshot is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    /// An administrator has asked for it.
    Unlimited,
    /// Another user has.
    Limited,
    /// A schedule is due; with `true`, that of an administrator.
    Scheduled(bool),
    /// A restore is about to overwrite something.
    Undo,
}

/// Fails with `QuotaExceeded` unless a user may have `more` snapshots.
fn check_count(tables: &Tables, user: u32, more: i64) -> Result<()> {
    let is_counted =
        |record: &Snapshot| record.creator == user && record.expires == 0 && !record.protected;
    let taken =
        tables.snapshots().filter(|(.., record)| is_counted(record) && !record.scheduled).count();
    let schedules =
        tables.schedules.values().filter(|record| record.creator == user && !record.protected);
    let scheduled: i64 = schedules.map(planned).sum();
    let left_over =
        tables.snapshots().filter(|(.., record)| is_counted(record) && record.scheduled).count();
    if more <= 0 || taken as i64 + scheduled.max(left_over as i64) + more <= PER_USER_MAX as i64 {
        return Ok(());
    }
    let text = format!("user {user} may have or schedule at most {PER_USER_MAX} snapshots");
    Err(FsError::new(Code::QuotaExceeded, text))
}

fn planned(schedule: &Schedule) -> i64 {
    schedule.counts.iter().map(|count| i64::from(*count)).sum()
}

/// The schedules whose directory lacks a current snapshot, or has too many.
fn due_schedules(tables: &Tables, now: Timestamp) -> Vec<Schedule> {
    let names = Period::ALL.map(|period| period.snapshot_name(now));
    // For each directory and period: whether the current snapshot exists, and how many there are.
    let mut found = HashMap::<u64, [(bool, u32); 4]>::new();
    for (.., snapshot) in tables.snapshots().filter(|(.., record)| record.scheduled) {
        if let Some(at) =
            Period::ALL.iter().position(|period| snapshot.name.starts_with(period.label()))
        {
            let (is_current, count) = &mut found.entry(snapshot.anchor.dir).or_default()[at];
            (*is_current, *count) = (*is_current || snapshot.name == names[at], *count + 1);
        }
    }
    let is_due = |schedule: &&Schedule| {
        let found = found.get(&schedule.anchor.dir).copied().unwrap_or_default();
        let mut periods = schedule.counts.iter().zip(found).filter(|(wanted, _)| **wanted > 0);
        periods.any(|(wanted, (is_current, count))| !is_current || count > *wanted)
    };
    tables.schedules.values().filter(is_due).cloned().collect()
}

impl Timeline {
    /// The snapshots of exactly this location, oldest first.
    pub fn snapshots_of(&self, location: &Location) -> Result<Vec<(u64, Snapshot)>> {
        let (dir, path) = (location.dir().map(|dir| dir.ino.0), joined(&location.names));
        let candidates: Vec<_> = {
            let tables = self.state.catalog.tables();
            let is_here =
                |record: &Snapshot| Some(record.anchor.dir) == dir || record.anchor.path == path;
            let here = tables.snapshots().filter(|(.., record)| is_here(record));
            here.map(|(id, _, record)| (id, record.clone())).collect()
        };
        let mut own = Vec::new();
        for (id, snapshot) in candidates {
            if location.has(&*self.state.store, &snapshot.anchor)? {
                own.push((id, snapshot));
            }
        }
        Ok(own)
    }

    /// Takes a snapshot of all changes that clients have acknowledged. Fails with `Exists`,
    /// `QuotaExceeded`, `Grace`, and as [`Location::anchor`].
    pub async fn take_snapshot(
        &self,
        location: &Location,
        name: &str,
        (creator, kind): (u32, SnapshotKind),
    ) -> Result<()> {
        let state = &self.state;
        state.catalog.settings()?;
        let anchor = location.anchor(&*state.store, &state.cookie_key)?;
        if !planted(Fault::SnapshotWithoutRecall) {
            self.coherence.recall_below(Ino(anchor.dir)).await?;
        }
        if kind == SnapshotKind::Limited {
            self.check_retained_now(creator).await?;
        }
        let editing = state.catalog.editing.lock().await;
        if self.snapshots_of(location)?.iter().any(|(_, other)| other.name == name) {
            fail!(Exists, "the snapshot '{name}' already exists");
        }
        if kind == SnapshotKind::Limited {
            check_count(&state.catalog.tables(), creator, 1)?;
        }
        let now = state.clock.wall();
        let expires = match kind {
            SnapshotKind::Undo => {
                records::nanos(Timestamp { seconds: now.seconds + UNDO_FOR, ..now })
            }
            _ => 0,
        };
        let (name, scheduled) = (name.to_owned(), matches!(kind, SnapshotKind::Scheduled(_)));
        let protected = matches!(kind, SnapshotKind::Unlimited | SnapshotKind::Scheduled(true));
        let snapshot = Snapshot { anchor, name, creator, scheduled, expires, protected };
        state.edit(Edit::Point(Some(snapshot))).await?;
        drop(editing);
        Ok(())
    }

    /// Deletes a user's oldest snapshots before restores, beyond those that are kept.
    pub async fn trim_undo_snapshots(&self, creator: u32) -> Result<()> {
        self.drop_where(|tables| {
            let own = tables
                .snapshots()
                .rev()
                .filter(|(.., record)| record.expires != 0 && record.creator == creator);
            own.skip(UNDO_MAX).map(|(id, ..)| id).collect()
        })
        .await
        .map(drop)
    }

    /// Deletes a snapshot. Its space returns in the background.
    pub async fn delete_snapshot(&self, id: u64) -> Result<()> {
        self.drop_where(|_| vec![id]).await.map(drop)
    }

    /// Replaces the schedule of a location, and takes its first snapshots. Fails with `QuotaExceeded`
    /// if the creator is `limited`, and as [`take_snapshot`](Self::take_snapshot) unless the schedule
    /// is empty.
    pub async fn schedule(
        &self,
        location: &Location,
        counts: [u32; 4],
        (creator, is_limited): (u32, bool),
    ) -> Result<()> {
        let (state, mut batch) = (&self.state, Batch::default());
        if is_limited && counts != [0; 4] {
            self.check_retained_now(creator).await?;
        }
        let (editing, mut new) = (state.catalog.editing.lock().await, None);
        state.catalog.settings()?;
        let (schedules, mut replaced) = (state.catalog.tables().schedules.clone(), 0);
        for (dir, old) in schedules {
            if location.has(&*state.store, &old.anchor)? {
                if is_limited && (old.creator != creator || old.protected) {
                    let text = "only its creator or an administrator may change this schedule";
                    return Err(FsError::new(Code::NotPermitted, text));
                }
                batch.records.insert(Table::Schedule.key(&[dir.0]), None);
                replaced += if old.creator == creator { planned(&old) } else { 0 };
            }
        }
        if counts != [0; 4] || batch.is_empty() {
            let anchor = location.anchor(&*state.store, &state.cookie_key)?;
            let schedule =
                Schedule { anchor, creator, counts: counts.to_vec(), protected: !is_limited };
            if is_limited {
                check_count(&state.catalog.tables(), creator, planned(&schedule) - replaced)?;
            }
            let value = (counts != [0; 4]).then(|| schedule.to_bytes());
            batch.records.insert(Table::Schedule.key(&[schedule.anchor.dir]), value);
            new = Some(schedule);
        }
        self.write(batch, Totals::default()).await?;
        drop(editing);
        let Some(new) = new else { return Ok(()) };
        Box::pin(self.follow(new)).await
    }

    /// Takes the snapshots that are due, and deletes those that they replace.
    pub(super) async fn follow_schedules(&self) -> Result<()> {
        let due = due_schedules(&self.state.catalog.tables(), self.state.clock.wall());
        let mut result = Ok(());
        for schedule in due {
            result = result.and(self.follow(schedule).await);
        }
        result
    }

    async fn follow(&self, schedule: Schedule) -> Result<()> {
        let Schedule { anchor, creator, counts, protected } = schedule;
        if !protected && self.check_retained(creator).is_err() {
            // `dfs health` reports it.
            return Ok(());
        }
        let found = self.state.read(move |state| {
            let location = Location::of_anchor(&*state.store, &state.cookie_key, &anchor)?;
            let is_there = location.dir().is_some() && location.has(&*state.store, &anchor)?;
            Ok(is_there.then_some(location))
        });
        // While the directory is gone, its snapshots stay.
        let Some(location) = found.await? else { return Ok(()) };
        for (period, count) in Period::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
            let name = period.snapshot_name(self.state.clock.wall());
            if self.snapshots_of(&location)?.iter().all(|(_, other)| other.name != name) {
                let by = (creator, SnapshotKind::Scheduled(protected));
                match self.take_snapshot(&location, &name, by).await {
                    // Maintenance and the call that sets the schedule can race.
                    Err(error) if error.code == Code::Exists => {}
                    taken => taken?,
                }
            }
            let own = self.snapshots_of(&location)?.into_iter().rev();
            let own =
                own.filter(|(_, record)| record.scheduled && (protected || !record.protected));
            let own = own.filter(|(_, record)| record.name.starts_with(period.label()));
            let replaced: Vec<u64> = own.skip(count as usize).map(|(id, _)| id).collect();
            self.drop_where(|_| replaced).await?;
        }
        Ok(())
    }
}
