//! The state of one file in strict mode.

use super::mapped::MappedPages;
use super::range_lock::RangeLock;
use crate::cache::Cache;
use crate::handover::Table;
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::range::{Range, RangeSet};
use dfs_core::read_ahead::Sequence;
use dfs_core::stores::Stripes;
use dfs_core::time::Timestamp;
use dfs_core::token::TokenCache;
use dfs_core::{BootTime, FsError, GrantId, Ino, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// A file that is open in strict mode. Lock order: `requests`, `ranges`, `state`.
pub(crate) struct TokenFile {
    pub(super) ino: Ino,
    /// Held during a request for a token.
    pub(super) requests: tokio::sync::Mutex<()>,
    /// Notified when such a request ends.
    pub(super) answered: Notify,
    /// Notified when a range is no longer being fetched ahead.
    pub(super) fetched: Notify,
    /// Counts the lost locks of programs that had it open for writing.
    pub(super) rejections: Arc<AtomicU64>,
    pub(super) ranges: Arc<RangeLock>,
    state: Mutex<State>,
    usage: Arc<Usage>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) cache: TokenCache,
    pub(super) sequence: Sequence,
    /// What a sequential reader is expected to read next, and the version that was requested of it.
    pub(super) wanted: Option<(Range, (u64, u64))>,
    /// The ranges that are being fetched ahead.
    pub(super) fetching: RangeSet,
    pub(super) handles: u32,
    /// One of the handles has had write-back.
    pub(super) buffers: bool,
    /// The kernel may have pages of the file.
    pub(super) has_pages: bool,
    /// The drops of pages that are still running although another client may have their tokens.
    pub(super) late_drops: u32,
    /// Set once it was opened for reading and writing, as a writable mapping needs.
    pub(super) mapped: Option<MappedPages>,
    /// Counts how often a part of a token was returned.
    pub(super) surrenders: u64,
    pub(super) stripes: Option<Stripes>,
    /// The time of the last access.
    pub(super) used_at: BootTime,
    /// Counts how often the tokens were put in doubt. Work that spans a change is not cached.
    pub(super) generation: u64,
    /// The tokens are in doubt, and are kept only to commit the unsaved data.
    pub(super) is_doubtful: bool,
    /// Tokens that are no longer used, until the server has confirmed their release.
    pub(super) abandoned: BTreeSet<GrantId>,
    /// Set during a request: the unknown tokens that were released meanwhile. Its reply may bring
    /// one of them.
    pub(super) disowned: Option<BTreeSet<GrantId>>,
    /// The last token that a reply has brought. Later ones have higher numbers.
    pub(super) newest: GrantId,
    /// Commits in flight.
    pub(super) commits: u32,
    /// Counts the commits that have ended.
    pub(super) committed: u64,
    /// The last known content version, without which the server refuses to reclaim the tokens.
    pub(super) version: u64,
    /// Set exactly while the cache has unsaved data.
    pub(super) unsaved: Option<Unsaved>,
    /// Whether a task flushes the unsaved data periodically.
    pub(super) has_timer: bool,
    /// How often unsaved data was lost.
    pub(super) losses: u64,
}

/// The origin of the unsaved data.
pub(super) struct Unsaved {
    /// The writer, on whose privileges it depends whether the commit clears set-user-ID.
    pub(super) writer: Credentials,
    pub(super) since: BootTime,
    /// The time of the last write, by the server's clock.
    pub(super) written_at: Timestamp,
    /// Why the last flush failed.
    pub(super) failure: Option<FsError>,
    /// The entry of the recovery area that has the data as of its last refusal.
    pub(super) copy: Option<String>,
    /// Nothing was written since then.
    pub(super) is_copied: bool,
    /// A writer has lost a lock, so it must not be committed.
    pub(super) is_rejected: bool,
}

/// The memory that all files take, in bytes.
#[derive(Default)]
pub(super) struct Usage {
    cached: AtomicU64,
    dirty: AtomicU64,
}

impl Usage {
    pub(super) fn cached(&self) -> u64 {
        self.cached.load(Ordering::Relaxed)
    }

    pub(super) fn dirty(&self) -> u64 {
        self.dirty.load(Ordering::Relaxed)
    }
}

impl TokenFile {
    pub(super) fn new(ino: Ino, usage: &Arc<Usage>) -> Arc<TokenFile> {
        let (requests, answered, fetched, ranges, state) = Default::default();
        Arc::new(TokenFile {
            ino,
            requests,
            answered,
            fetched,
            rejections: Arc::default(),
            ranges,
            state,
            usage: Arc::clone(usage),
        })
    }

    pub(super) fn state(&self) -> StateGuard<'_> {
        let state = self.state.lock();
        StateGuard { before: state.memory(), state, usage: &self.usage }
    }

    /// Records that the kernel is about to cache pages, which must be dropped with their tokens.
    pub(crate) fn record_pages(&self) {
        self.state().has_pages = true;
    }

    /// Starts to remember the pages that the kernel receives.
    pub(crate) fn expect_stores(&self, table: &Table, cache: &Arc<Cache>) {
        self.state().mapped.get_or_insert_with(|| MappedPages::new(self.ino, table, cache));
    }

    /// A number that changes before another client can write what the tokens have covered.
    pub(crate) fn epoch(&self) -> u64 {
        let state = self.state();
        state.generation + state.surrenders
    }

    /// Whether a program may be storing into pages that another client has changed.
    pub(crate) fn may_have_outdated_pages(&self) -> bool {
        let state = self.state();
        state.late_drops > 0 || state.is_doubtful
    }

    /// Records the kernel's pages, and the [`epoch`](Self::epoch) in which the file equalled them.
    pub(crate) fn record_mapped(&self, offset: u64, pages: &[u8], epoch: Option<u64>) {
        self.state().mapped.iter_mut().for_each(|it| it.record(offset, pages, epoch));
    }

    /// How often unsaved data of this file was lost.
    pub(crate) fn losses(&self) -> u64 {
        self.state().losses
    }

    /// Waits until no part of `range` is being fetched ahead.
    pub(super) async fn wait_for_read_ahead(&self, range: Range) -> Result<()> {
        loop {
            let mut fetched = pin!(self.fetched.notified());
            fetched.as_mut().enable();
            if !self.state().fetching.overlaps(range) {
                return Ok(());
            }
            interrupt::wait(fetched).await?;
        }
    }
}

impl State {
    pub(super) fn is_dirty(&self) -> bool {
        self.unsaved.is_some()
    }

    fn memory(&self) -> [u64; 2] {
        [self.cache.cached_bytes(), self.cache.dirty().memory()]
    }
}

/// The locked state. Dropping it updates the client's memory usage.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    before: [u64; 2],
    usage: &'a Usage,
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let [cached, dirty] = self.state.memory();
        self.usage.cached.fetch_add(cached.wrapping_sub(self.before[0]), Ordering::Relaxed);
        self.usage.dirty.fetch_add(dirty.wrapping_sub(self.before[1]), Ordering::Relaxed);
    }
}
