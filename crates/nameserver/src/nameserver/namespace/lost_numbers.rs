//! Keeps an earlier copy of the metadata from reusing inode numbers (PROTOCOL 6.8). A mount may
//! still have a file open under such a number, and would then reach an unrelated file.

use super::browse;
use crate::nameserver::committer::Edit;
use crate::nameserver::committer::starts::{self, Start};
use crate::nameserver::state::State;
use crate::storage::metadata::Batch;
use crate::storage::metadata::number_names::{HOME, INO_LIMIT, VER_LIMIT};
use dfs_core::identity::FileSystemId;
use dfs_core::{Ino, Result};
use dfs_proto::convert::range_to;
use dfs_proto::v1::{self, KnownInodes};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The fewest numbers that are skipped. Several skips still leave 32-bit numbers. Up to as many again
/// are added at random, so that two restores of one backup continue at different numbers.
const GAP: u64 = 1 << 28;
/// A mount's numbers count up to this far above the first of this start, which bounds its effect.
const REPORTED_MAX: u64 = 4 * GAP;
/// Further lost inodes that a mount has open count as reused.
const LOOKUPS_MAX: usize = 1024;
/// A client is told the skipped versions of this many starts, beginning with its first missed one.
const MISSED_MAX: usize = 4096;
/// The name of [`Start::ino`] of the first start at [`HOME`].
const HOME_INO: &str = "home_ino";
/// The reason for a skip, if there is a sign of a rollback.
const EARLIER_COPY: &str = "the metadata may be an earlier copy";

/// The numbers that this start has allocated.
struct Runs {
    /// Those before each skip.
    earlier: Vec<Range<u64>>,
    /// The first since the last skip.
    first: u64,
}

/// What a returning client must no longer rely on; see `Attached`.
#[derive(Default)]
pub struct Losses {
    pub reused: Vec<v1::Range>,
    pub lost_versions: Vec<v1::Range>,
}

/// The starts since a client was last attached.
pub(super) struct Missed {
    /// Newest first.
    starts: Vec<Start>,
    /// The ID of the start before them.
    common: Option<u64>,
    /// The lowest inode number that they can have reused.
    pub lowest: u64,
}

/// Skips the numbers that a lost part of the history may have used.
pub struct LostNumbers {
    state: Arc<State>,
    runs: Mutex<Runs>,
}

impl LostNumbers {
    pub(super) fn new(state: Arc<State>) -> LostNumbers {
        let runs = Mutex::new(Runs { earlier: Vec::new(), first: state.first_ino.0 });
        LostNumbers { state, runs }
    }

    /// Skips if the metadata was last served from another place than `home`, and records that.
    pub async fn check_home(&self, home: u64) -> Result<()> {
        match self.state.store.number(HOME)? {
            Some(recorded) if recorded == home => return Ok(()),
            None if self.state.first_ino.0 == Ino::ROOT.0 + 1 => {}
            _ => self.skip_once("this is the first start with the metadata in this place").await?,
        }
        let ino = self.state.starts.own.ino;
        self.state.commit_numbers([(HOME.into(), home), (HOME_INO.into(), ino)]).await
    }

    /// Skips, unless this start has done so.
    pub(super) async fn skip(&self) -> Result<()> {
        self.skip_once(EARLIER_COPY).await
    }

    async fn skip_once(&self, reason: &str) -> Result<()> {
        let mut runs = self.runs.lock().await;
        if runs.earlier.is_empty() { self.skip_above(&mut runs, 0, reason).await } else { Ok(()) }
    }

    /// Applies [`check`](Self::check) to what a client reports when it attaches.
    pub(super) async fn admit(&self, known: &KnownInodes) -> Result<Losses> {
        let (own, last) = (self.state.starts.own.id, known.starts.first().copied());
        let own_id = FileSystemId::of_key(&self.state.cookie_key).0;
        let missed = if known.starts.contains(&own) {
            Missed { starts: Vec::new(), common: Some(own), lowest: u64::MAX }
        } else if ![0, own_id].contains(&known.file_system_id) {
            Missed { starts: Vec::new(), common: None, lowest: Ino::ROOT.0 + 1 }
        } else if known.starts.is_empty() {
            // The client of an earlier release knows no start.
            self.missed(|start, next| next.is_upgrade_after(start))?
        } else {
            self.missed(|start, _| known.starts.contains(&start.id))?
        };
        let reused = self.check(missed.lowest, known.highest, &known.open).await?;
        let mut lost_versions = Vec::new();
        for start in missed.starts.iter().rev().take(MISSED_MAX) {
            lost_versions.extend(start.skipped_versions(&*self.state.store)?.map(range_to));
        }
        if last.is_some() && last != missed.common {
            // That copy may have started after this one, with higher versions.
            let unused = self.state.store.number(VER_LIMIT)?;
            lost_versions.extend(unused.map(|off| v1::Range { off, len: 0 }));
        }
        Ok(Losses { reused, lost_versions })
    }

    /// `was_attached` is given each start and the next one. If it accepts none, the inode numbers
    /// of all starts of this copy of the metadata count.
    pub(super) fn missed(&self, was_attached: impl Fn(&Start, &Start) -> bool) -> Result<Missed> {
        let mut next = self.state.starts.own;
        let mut starts = vec![next];
        for start in starts::newest_first(&*self.state.store)?.skip(1) {
            let start = start?;
            if was_attached(&start, &next) {
                return Ok(Missed { starts, common: Some(start.id), lowest: next.ino });
            }
            starts.push(start);
            next = start;
        }
        Ok(Missed {
            starts,
            common: None,
            lowest: self.state.store.number(HOME_INO)?.unwrap_or(0).max(next.ino),
        })
    }

    /// Skips the numbers from `lowest` to `highest`, which a client can know only from a lost
    /// history. Returns those that may have been allocated again, and fails with `NotPermitted` if
    /// an `open` one was.
    pub(super) async fn check(
        &self,
        lowest: u64,
        highest: u64,
        open: &[u64],
    ) -> Result<Vec<v1::Range>> {
        if highest < lowest {
            return Ok(Vec::new());
        }
        let own = self.state.starts.own.ino;
        let mut runs = self.runs.lock().await;
        let is_skipped = !runs.earlier.is_empty() && highest < runs.first;
        if !is_skipped && highest < own + REPORTED_MAX {
            self.skip_above(&mut runs, highest, EARLIER_COPY).await?;
        }
        let mut allocated = runs.earlier.clone();
        allocated.push(runs.first..self.limit()?);
        drop(runs);
        for (index, ino) in open.iter().filter(|ino| **ino >= lowest).enumerate() {
            let is_reused = match *ino < own {
                true => index >= LOOKUPS_MAX || self.state.store.inode(Ino(*ino))?.is_some(),
                false => allocated.iter().any(|run| run.contains(ino)),
            };
            require!(
                !is_reused,
                NotPermitted,
                "the server has lost inode {ino}, which this mount still uses, and has reused its \
                 number: close the files on it, or mount again"
            );
        }
        allocated.push(lowest..own);
        allocated.retain(|run| !run.is_empty() && run.start <= highest);
        let known = |run: Range<u64>| {
            dfs_core::range::Range::new(run.start, run.end.min(highest.saturating_add(1)))
        };
        Ok(allocated.into_iter().map(known).map(range_to).collect())
    }

    fn limit(&self) -> Result<u64> {
        Ok(self.state.store.number(INO_LIMIT)?.unwrap_or(self.state.first_ino.0))
    }

    async fn skip_above(&self, runs: &mut Runs, floor: u64, reason: &str) -> Result<()> {
        let now = self.state.clock.wall();
        let gap = GAP + (self.state.starts.own.id >> 32) % GAP;
        let first = self.limit()?.max(floor) + gap;
        if !starts::may_skip_to(first) {
            return Ok(());
        }
        let _editing = self.state.catalog.editing.lock().await;
        let mut batch = Batch { numbers: [(INO_LIMIT.into(), first)].into(), ..Batch::default() };
        browse::skip_views(&self.state.catalog.tables(), now, &mut batch);
        let end = self.state.edit(Edit::Records(batch.into(), Default::default())).await?;
        runs.earlier.push(std::mem::replace(&mut runs.first, first)..end);
        tracing::info!(first, "{reason}, so inode numbers were skipped");
        Ok(())
    }
}
