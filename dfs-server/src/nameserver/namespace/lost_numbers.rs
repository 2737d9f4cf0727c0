//! Keeps an earlier copy of the metadata from reusing inode numbers (PROTOCOL 6.8). A mount may
//! still have a file open under such a number, and would then reach an unrelated file.

use super::browse;
use crate::nameserver::committer::Edit;
use crate::nameserver::committer::starts::{self, NANOS_PER_NUMBER};
use crate::nameserver::state::State;
use crate::storage::metadata::Batch;
use crate::storage::metadata::number_names::{HOME, INO_LIMIT};
use dfs_core::history::view::snapshots_dir;
use dfs_core::{Ino, Result};
use dfs_proto::v1::KnownInodes;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The fewest numbers that are skipped. Several skips still leave 32-bit numbers. The clock adds up
/// to as many again, so that two restores of one backup continue at different numbers.
const GAP: u64 = 1 << 28;
/// A mount's numbers count up to this far above the first of this start, which bounds its effect.
const REPORTED_MAX: u64 = 4 * GAP;
/// Further lost inodes that a mount has open count as reused.
const LOOKUPS_MAX: usize = 1024;

/// The numbers that this start has allocated.
struct Runs {
    /// Those before each skip.
    earlier: Vec<Range<u64>>,
    /// The first since the last skip.
    first: u64,
}

/// Skips the numbers that a lost part of the history may have used.
pub(crate) struct LostNumbers {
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
            _ => self.skip().await?,
        }
        self.state.commit_numbers([(HOME.into(), home)]).await
    }

    /// Skips, unless this start has done so.
    pub(super) async fn skip(&self) -> Result<()> {
        let mut runs = self.runs.lock().await;
        if runs.earlier.is_empty() { self.skip_above(&mut runs, 0).await } else { Ok(()) }
    }

    /// Skips the numbers that a mount knows from an earlier start but the metadata lacks. Fails
    /// with `NotPermitted` if it has one open that was allocated again.
    pub async fn admit(&self, known: &KnownInodes) -> Result<()> {
        let missed = self.state.starts.iter().take_while(|it| !known.starts.contains(&it.id));
        let Some(lowest) = missed.last().map(|start| start.ino) else { return Ok(()) };
        let own = self.state.starts[0].ino;
        if known.highest < lowest {
            return Ok(());
        }
        let mut runs = self.runs.lock().await;
        let is_skipped = !runs.earlier.is_empty() && known.highest < runs.first;
        if !is_skipped && known.highest < own + REPORTED_MAX {
            self.skip_above(&mut runs, known.highest).await?;
        }
        let mut allocated = runs.earlier.clone();
        allocated.push(runs.first..self.limit()?);
        drop(runs);
        for (index, ino) in known.open.iter().filter(|ino| **ino >= lowest).enumerate() {
            let is_reused = match *ino < own {
                true => index >= LOOKUPS_MAX || self.state.store.inode(Ino(*ino))?.is_some(),
                false => allocated.iter().any(|run| run.contains(ino)),
            };
            require!(
                !is_reused,
                NotPermitted,
                "the server has lost the open inode {ino} and has reused its number: close the \
                 files on this mount, or mount again"
            );
        }
        Ok(())
    }

    /// What a reclaim of these inodes tells. Mounts up to aa3fa6a report nothing else.
    pub fn known_from_reclaim(&self, open: &[u64]) -> KnownInodes {
        let highest = open.iter().filter(|ino| snapshots_dir(Ino(**ino)).is_some()).max();
        let starts = self.state.starts.iter().skip(1).map(|start| start.id).collect();
        KnownInodes { starts, highest: highest.copied().unwrap_or(0), open: Vec::new() }
    }

    fn limit(&self) -> Result<u64> {
        Ok(self.state.store.number(INO_LIMIT)?.unwrap_or(self.state.first_ino.0))
    }

    async fn skip_above(&self, runs: &mut Runs, floor: u64) -> Result<()> {
        let now = self.state.clock.wall();
        let gap = GAP + now.as_nanos() as u64 / NANOS_PER_NUMBER % GAP;
        let first = self.limit()?.max(floor) + gap;
        if !starts::may_skip_to(first) {
            return Ok(());
        }
        let _editing = self.state.catalog.editing.lock().await;
        let mut batch = Batch { numbers: [(INO_LIMIT.into(), first)].into(), ..Batch::default() };
        browse::skip_views(&self.state.catalog.tables(), now, &mut batch);
        let end = self.state.edit(Edit::Records(batch.into(), Default::default())).await?;
        runs.earlier.push(std::mem::replace(&mut runs.first, first)..end);
        tracing::info!(first, "the metadata may be an earlier copy, so inode numbers were skipped");
        Ok(())
    }
}
