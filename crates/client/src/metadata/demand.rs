//! Decides when to request delegations, and for how many inodes. Does no I/O.
//!
//! A request costs other clients their cached metadata, so it needs a burst of changes that waited
//! for the server. An inode that another client turns out to be using is left alone for a while.

use dfs_core::limits::DELEGATED_PER_REQUEST;
use dfs_core::{BootTime, Ino};
use lru::LruCache;
use std::num::NonZeroUsize;
use std::time::Duration;

/// Synchronous changes in a burst before the first request.
const MISSES_MIN: u32 = 4;
/// A longer gap between synchronous changes ends a burst.
const BURST_GAP: Duration = Duration::from_secs(1);
/// Inodes in the first request of a burst, and the factor for each further one.
const BUDGET_FIRST: usize = 256;
const BUDGET_GROWTH: usize = 4;
/// A delegation that is recalled sooner was taken from an active reader.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Bounds of the pause for an inode in use, which doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(64);
/// How long a directory counts as contended after another client has changed it.
const CONTENTION: Duration = Duration::from_secs(15);
/// Inodes whose history is remembered.
const HISTORY_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not 0");

/// The recent need for delegations.
#[derive(Debug)]
pub(super) struct Demand {
    burst: Burst,
    is_requesting: bool,
    history: LruCache<Ino, History>,
}

#[derive(Debug, Default)]
struct Burst {
    misses: u32,
    last: BootTime,
    /// Inodes in the previous request.
    budget: usize,
    /// The directory of the first miss.
    origin: Option<Ino>,
}

#[derive(Clone, Copy, Debug, Default)]
struct History {
    granted: Option<BootTime>,
    pause: Duration,
    paused_until: BootTime,
    contended_until: BootTime,
}

impl History {
    fn back_off(&mut self, now: BootTime) {
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.paused_until = now + self.pause;
    }
}

/// The extent of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budget {
    /// The maximum number of inodes.
    pub(super) inodes: usize,
    /// The directory of the latest change.
    pub(super) dir: Ino,
    /// The directory in which the burst began.
    pub(super) origin: Ino,
}

impl Demand {
    pub(super) fn new() -> Demand {
        // `new` would allocate the whole table.
        let mut history = LruCache::unbounded();
        history.resize(HISTORY_MAX);
        Demand { burst: Burst::default(), is_requesting: false, history }
    }

    /// Records a synchronous change of `ino`, which is or is in `dir`. After `Some`, the caller
    /// makes a request and then calls [`answered`](Demand::answered).
    pub(super) fn missed(&mut self, now: BootTime, ino: Ino, dir: Ino) -> Option<Budget> {
        if self.is_paused(now, ino) {
            return None;
        }
        if now.since(self.burst.last) > BURST_GAP {
            self.burst = Burst::default();
        }
        let burst = &mut self.burst;
        (burst.misses, burst.last) = (burst.misses.saturating_add(1), now);
        let origin = *burst.origin.get_or_insert(dir);
        if burst.misses < MISSES_MIN || std::mem::replace(&mut self.is_requesting, true) {
            return None;
        }
        burst.budget = (burst.budget * BUDGET_GROWTH).clamp(BUDGET_FIRST, DELEGATED_PER_REQUEST);
        Some(Budget { inodes: burst.budget, dir, origin })
    }

    /// Ends a request, given each of its inodes and whether it was delegated.
    pub(super) fn answered(&mut self, now: BootTime, inos: impl Iterator<Item = (Ino, bool)>) {
        self.is_requesting = false;
        for (ino, is_granted) in inos {
            let history = self.history.get_or_insert_mut(ino, History::default);
            match is_granted {
                true => history.granted = Some(now),
                false => history.back_off(now),
            }
        }
    }

    /// Records a recall.
    pub(super) fn recalled(&mut self, now: BootTime, ino: Ino) {
        let Some(history) = self.history.peek_mut(&ino) else { return };
        match history.granted.take() {
            Some(granted) if now.since(granted) < IDLE_MIN => history.back_off(now),
            Some(_) => history.pause = Duration::ZERO,
            None => {}
        }
    }

    /// Records that another client is changing the names of a directory.
    pub(super) fn changed_elsewhere(&mut self, now: BootTime, dir: Ino) {
        let history = self.history.get_or_insert_mut(dir, History::default);
        history.paused_until = history.paused_until.max(now + IDLE_MIN);
        history.contended_until = now + CONTENTION;
    }

    /// Whether another client has changed the names of a directory recently.
    pub(super) fn is_contended(&self, now: BootTime, dir: Ino) -> bool {
        self.history.peek(&dir).is_some_and(|history| now < history.contended_until)
    }

    /// Whether another client was using the inode recently.
    pub(super) fn is_paused(&self, now: BootTime, ino: Ino) -> bool {
        self.history.peek(&ino).is_some_and(|history| now < history.paused_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Ino = Ino(5);

    fn at(ms: u64) -> BootTime {
        BootTime::default() + Duration::from_millis(10_000 + ms)
    }

    /// The times of the requests in a minute with a change every 10 ms.
    fn requests(mut after_change: impl FnMut(&mut Demand, BootTime)) -> Vec<u64> {
        let (mut demand, mut times) = (Demand::new(), Vec::new());
        for ms in (0..60_000).step_by(10) {
            if demand.missed(at(ms), DIR, DIR).is_some() {
                times.push(ms);
                demand.answered(at(ms), [(DIR, true)].into_iter());
            }
            after_change(&mut demand, at(ms));
        }
        times
    }

    #[test]
    fn burst_requests_more_each_time_and_one_request_at_a_time() {
        let mut demand = Demand::new();
        assert!((0..3).all(|ms| demand.missed(at(ms), DIR, DIR).is_none()));
        for inodes in [256, 1024, 4096, 4096] {
            let want = Budget { inodes, dir: Ino(6), origin: DIR };
            assert_eq!(demand.missed(at(5), Ino(7), Ino(6)), Some(want));
            assert_eq!(demand.missed(at(5), DIR, DIR), None);
            demand.answered(at(5), std::iter::empty());
        }
        assert!((1..20).all(|n| demand.missed(at(n * 1100), DIR, DIR).is_none()), "no burst");
    }

    #[test]
    fn reader_that_returns_quickly_is_evicted_ever_more_rarely() {
        let times = requests(|demand, now| demand.recalled(now, DIR));
        assert_eq!(times, [30, 2060, 6090, 14_120, 30_150]);
    }

    #[test]
    fn clients_that_alternate_request_nothing() {
        assert_eq!(requests(|demand, now| demand.changed_elsewhere(now, DIR)), [0_u64; 0]);
    }

    #[test]
    fn directory_is_contended_for_a_while_after_a_remote_change() {
        let mut demand = Demand::new();
        demand.changed_elsewhere(at(0), DIR);
        assert!(demand.is_contended(at(14_999), DIR) && !demand.is_contended(at(15_000), DIR));
        assert!(!demand.is_contended(at(0), Ino(6)));
    }

    #[test]
    fn late_recall_resets_the_pause() {
        let mut demand = Demand::new();
        demand.answered(at(0), [(DIR, false)].into_iter());
        assert!(demand.is_paused(at(1999), DIR) && !demand.is_paused(at(2000), DIR));
        demand.answered(at(2000), [(DIR, true)].into_iter());
        demand.recalled(at(3000), DIR);
        assert!(!demand.is_paused(at(3000), DIR));
        demand.answered(at(3000), [(DIR, false)].into_iter());
        assert!(!demand.is_paused(at(5000), DIR));
    }
}
