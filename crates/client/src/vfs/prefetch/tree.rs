//! Detects a tree walk and selects the directories to list ahead of it. Does no I/O.
//!
//! Costs are in directory entries. Every entry that a program uses earns credit for two prefetched
//! ones, and a prefetched entry is refunded when it is used. So the unused entries never exceed
//! twice the used ones.
//!
//! Prefetching leaves the delegations of other clients alone, until the program itself keeps
//! recalling them.

use dfs_core::{BootTime, Ino};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// Subdirectories of listed directories that a program enters before prefetching starts.
const DESCENTS_MIN: u32 = 2;
/// Directories in which a program needs delegated attributes before prefetching recalls them too.
const RECALLS_MIN: u32 = 2;
/// Credit for each entry used.
const CREDIT_PER_USE: u64 = 2;
const CREDIT_MAX: u64 = 4096;
/// The cost of a request and of the directory's own attributes.
const DIR_COST: u64 = 2;
/// A larger directory is not prefetched. Its round trip is small compared with its transfer.
const ENTRIES_MAX: u64 = 2048;
/// Maximum concurrent listings.
const CONCURRENCY_MAX: usize = 32;
/// Maximum length of each queue of candidates.
pub(super) const QUEUE_MAX: usize = 1024;
/// Candidates that one selection skips for lack of credit.
const POSTPONED_MAX: usize = 16;
/// Prefetched, unused listings that are remembered.
const UNUSED_MAX: usize = 4096;
/// Listings requested by programs that are remembered while they are in flight.
const REQUESTED_MAX: usize = 16;
/// A longer pause ends a walk.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The state of the current walk.
#[derive(Debug, Default)]
pub(super) struct TreeWalk {
    last_active: BootTime,
    last_missed: Option<Ino>,
    /// A program has entered an uncached directory since the last selection.
    has_missed: bool,
    descents: u32,
    last_recalled: Option<Ino>,
    recalls: u32,
    credit: u64,
    /// Subdirectories of directories that the program has entered, in depth-first order.
    near: VecDeque<Ino>,
    /// Subdirectories of prefetched directories, in breadth-first order.
    far: VecDeque<Ino>,
    unused: HashMap<Ino, UnusedListing>,
    /// The sum of the costs in `unused`.
    unused_cost: u64,
    /// Directories that programs are listing themselves.
    requested: VecDeque<Ino>,
}

#[derive(Debug)]
struct UnusedListing {
    /// The part of its cost that has not been refunded.
    cost: u64,
    is_entered: bool,
}

impl TreeWalk {
    /// Records that a program needs names of `dir`, whose listing is not cached. `siblings` returns
    /// the subdirectories of its parent from `dir` on, if the parent's listing is cached.
    pub(super) fn missed(
        &mut self,
        now: BootTime,
        dir: Ino,
        siblings: impl FnOnce() -> Option<Vec<Ino>>,
    ) {
        self.advance(now);
        self.unused_cost -= self.unused.remove(&dir).map_or(0, |unused| unused.cost);
        if self.last_missed.replace(dir) == Some(dir) {
            return;
        }
        self.has_missed = true;
        let siblings = siblings();
        self.descents = if siblings.is_some() { self.descents.saturating_add(1) } else { 0 };
        self.offer(&siblings.unwrap_or_default());
    }

    /// Records that a program lists `dir` itself, so that it is not prefetched too.
    pub(super) fn requested(&mut self, dir: Ino) {
        self.requested.push_front(dir);
        self.requested.truncate(REQUESTED_MAX);
    }

    /// Records that a listing which a program needed has arrived.
    pub(super) fn listed(&mut self, now: BootTime, dir: Ino, entries: u64, subdirs: &[Ino]) {
        self.advance(now);
        self.requested.retain(|other| *other != dir);
        self.earn(CREDIT_PER_USE * (DIR_COST + entries));
        self.offer(subdirs);
    }

    /// Records that a program needed attributes that the cached listing of `dir` came without.
    pub(super) fn recalled(&mut self, dir: Ino) {
        if self.last_recalled.replace(dir) == Some(dir) || self.may_recall() {
            return;
        }
        self.recalls += 1;
        if self.may_recall() {
            let ahead = self.unused.iter().filter(|(_, unused)| !unused.is_entered);
            let mut ahead = Vec::from_iter(ahead.map(|(dir, _)| *dir));
            ahead.sort_unstable();
            self.offer(&ahead);
        }
    }

    /// Whether listings ahead of the program recall delegations.
    pub(super) fn may_recall(&self) -> bool {
        self.recalls >= RECALLS_MIN
    }

    /// Whether `dir` was prefetched and is not fully used yet.
    pub(super) fn is_unused(&self, dir: Ino) -> bool {
        self.unused.contains_key(&dir)
    }

    /// Records the use of up to `entries` entries of a prefetched listing.
    pub(super) fn used(
        &mut self,
        now: BootTime,
        dir: Ino,
        entries: u64,
        subdirs: impl FnOnce() -> Vec<Ino>,
    ) {
        self.advance(now);
        let Some(unused) = self.unused.get_mut(&dir) else { return };
        let cost = unused.cost.min(entries);
        unused.cost -= cost;
        let was_entered = std::mem::replace(&mut unused.is_entered, true);
        if unused.cost == 0 {
            self.unused.remove(&dir);
        }
        self.unused_cost -= cost;
        self.earn((1 + CREDIT_PER_USE) * cost);
        if !was_entered {
            self.descents = self.descents.saturating_add(1);
            self.offer(&subdirs());
        }
    }

    /// Makes these directories the next candidates.
    pub(super) fn offer(&mut self, dirs: &[Ino]) {
        dirs.iter().rev().for_each(|dir| self.near.push_front(*dir));
        self.near.truncate(QUEUE_MAX);
    }

    /// Records the subdirectories of a prefetched listing.
    pub(super) fn prefetched(&mut self, subdirs: &[Ino]) {
        self.far.extend(subdirs);
        self.far.truncate(QUEUE_MAX);
    }

    /// Selects directories to list now, while `running` listings are in flight. `entries` returns
    /// the size of a directory that can be prefetched; other candidates are dropped. Beyond
    /// `unused_max` entries ahead of the program, the cache would evict them before their use.
    pub(super) fn select(
        &mut self,
        running: usize,
        unused_max: u64,
        entries: impl Fn(Ino) -> Option<u64>,
    ) -> Vec<Ino> {
        let (mut chosen, mut postponed) = (Vec::new(), Vec::new());
        if std::mem::take(&mut self.has_missed) && self.unused_cost >= unused_max {
            // The program needs other directories than those ahead of it.
            (self.unused, self.unused_cost) = Default::default();
        }
        while self.descents >= DESCENTS_MIN
            && self.unused_cost < unused_max
            && running + chosen.len() < CONCURRENCY_MAX
            && postponed.len() < POSTPONED_MAX
        {
            let is_near = !self.near.is_empty();
            let Some(dir) = self.queue(is_near).pop_front() else { break };
            if self.requested.contains(&dir) || chosen.contains(&dir) {
                continue;
            }
            let Some(entries) = entries(dir).filter(|n| *n <= ENTRIES_MAX) else { continue };
            // It lacked attributes, and has been paid for.
            if self.may_recall() && self.is_unused(dir) {
                chosen.push(dir);
                continue;
            }
            // Far candidates leave half of the budget to the near ones that are still to come.
            let reserve = if is_near { 0 } else { self.unused_cost + DIR_COST + entries };
            if DIR_COST + entries + reserve <= self.credit {
                self.spend(dir, DIR_COST + entries);
                chosen.push(dir);
            } else {
                postponed.push((dir, is_near));
            }
        }
        for (dir, is_near) in postponed.into_iter().rev() {
            self.queue(is_near).push_front(dir);
        }
        chosen
    }

    fn queue(&mut self, is_near: bool) -> &mut VecDeque<Ino> {
        if is_near { &mut self.near } else { &mut self.far }
    }

    fn spend(&mut self, dir: Ino, cost: u64) {
        if self.unused.len() >= UNUSED_MAX {
            (self.unused, self.unused_cost) = Default::default();
        }
        let old = self.unused.insert(dir, UnusedListing { cost, is_entered: false });
        self.unused_cost = self.unused_cost + cost - old.map_or(0, |old| old.cost);
        self.credit -= cost;
    }

    fn earn(&mut self, credit: u64) {
        self.credit = CREDIT_MAX.min(self.credit + credit);
    }

    fn advance(&mut self, now: BootTime) {
        if now.since(self.last_active) > IDLE_MAX {
            *self = TreeWalk::default();
        }
        self.last_active = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    const ROOT: Ino = Ino(1);

    /// A tree of four levels. Directory `n` has the subdirectories `10n` to `10n + 4`.
    #[derive(Default)]
    struct Model {
        walk: TreeWalk,
        now: BootTime,
        cached: HashSet<Ino>,
        in_flight: Vec<Ino>,
        prefetched: HashSet<Ino>,
        used: HashSet<Ino>,
        round_trips: usize,
    }

    fn subdirs(dir: Ino) -> Vec<Ino> {
        (0..5).map(|n| Ino(10 * dir.0 + n)).filter(|sub| sub.0 < 10_000).collect()
    }

    fn entries(dir: Ino) -> u64 {
        5 + dir.0 * 7 % 40
    }

    impl Model {
        fn select(&mut self) {
            let is_new = |dir: &Ino| !self.cached.contains(dir) && !self.in_flight.contains(dir);
            let size = |dir| Some(dir).filter(is_new).map(entries);
            for dir in self.walk.select(self.in_flight.len(), u64::MAX, size) {
                assert!(self.prefetched.insert(dir) && !self.used.contains(&dir), "{dir} twice");
                self.in_flight.push(dir);
            }
            assert!(self.in_flight.len() <= CONCURRENCY_MAX);
            let cost = |dir: &Ino| DIR_COST + entries(*dir);
            let wasted: u64 = self.prefetched.difference(&self.used).map(cost).sum();
            assert!(wasted <= 2 * self.used.iter().map(cost).sum::<u64>());
        }

        /// All replies arrive. The program itself takes no time.
        fn round_trip(&mut self) {
            self.round_trips += 1;
            for dir in std::mem::take(&mut self.in_flight) {
                self.cached.insert(dir);
                self.walk.prefetched(&subdirs(dir));
            }
        }

        fn list(&mut self, dir: Ino) {
            if self.in_flight.contains(&dir) {
                self.round_trip();
            }
            self.used.insert(dir);
            if self.cached.contains(&dir) {
                self.walk.used(self.now, dir, u64::MAX, || subdirs(dir));
            } else {
                let parent = Some(Ino(dir.0 / 10)).filter(|parent| self.cached.contains(parent));
                self.walk.missed(self.now, dir, || parent.map(subdirs));
                self.walk.requested(dir);
                self.select();
                self.round_trip();
                self.cached.insert(dir);
                self.walk.listed(self.now, dir, entries(dir), &subdirs(dir));
            }
            self.select();
        }

        fn find(&mut self, dir: Ino, enters: fn(Ino) -> bool) {
            self.list(dir);
            subdirs(dir).into_iter().filter(|sub| enters(*sub)).for_each(|s| self.find(s, enters));
        }
    }

    #[test]
    fn full_walk_waits_for_few_round_trips() {
        let mut model = Model::default();
        model.find(ROOT, |_| true);
        assert_eq!(model.used.len(), 156);
        assert!(model.round_trips <= 20, "{}", model.round_trips);
    }

    #[test]
    fn pruned_walk_stays_within_the_budget() {
        let mut model = Model::default();
        model.find(ROOT, |dir| dir.0 % 10 == 3);
        assert_eq!(model.used.len(), 4);
        assert!((1..20).contains(&model.prefetched.len()), "{:?}", model.prefetched);
    }

    #[test]
    fn unrelated_listings_and_one_descent_prefetch_nothing() {
        let mut model = Model::default();
        [100, 1100, 1, 12].into_iter().for_each(|dir| model.list(Ino(dir)));
        assert!(model.prefetched.is_empty(), "{:?}", model.prefetched);
        model.list(Ino(13));
        assert!(model.prefetched.contains(&Ino(14)), "{:?}", model.prefetched);
    }

    #[test]
    fn walk_that_recalls_in_two_directories_lists_those_ahead_again() {
        let mut model = Model::default();
        [1, 10, 11].into_iter().for_each(|dir| model.list(Ino(dir)));
        model.round_trip();
        model.walk.far.clear();
        model.walk.near.clear();
        let credit = model.walk.credit;
        let mut recall = |dir| {
            model.walk.recalled(Ino(dir));
            model.walk.select(0, u64::MAX, |dir| Some(entries(dir)))
        };
        assert_eq!([recall(10), recall(10)], [[]; 2]);
        let again = recall(11);
        assert!(again.contains(&Ino(12)) && !again.contains(&Ino(11)), "{again:?}");
        assert_eq!(model.walk.credit, credit);
    }

    #[test]
    fn walk_stays_as_close_to_the_program_as_the_cache_requires() {
        let (mut walk, now) = (TreeWalk::default(), BootTime::default());
        let ahead = |walk: &mut TreeWalk| walk.select(0, 100, |_| Some(48));
        walk.listed(now, ROOT, 1000, &[]);
        [8, 9].into_iter().for_each(|dir| walk.missed(now, Ino(dir), || Some(subdirs(ROOT))));
        assert_eq!([ahead(&mut walk).len(), ahead(&mut walk).len()], [2, 0]);
        walk.used(now, Ino(10), u64::MAX, Vec::new);
        assert_eq!(ahead(&mut walk), [Ino(12)]);
        walk.missed(now, Ino(100), || Some(subdirs(Ino(10))));
        assert_eq!(ahead(&mut walk), [Ino(100), Ino(101)], "skipped listings do not block others");
    }

    #[test]
    fn pause_ends_the_walk() {
        let mut model = Model::default();
        for dir in [1, 10, 11, 12] {
            model.now = model.now + 2 * IDLE_MAX;
            model.list(Ino(dir));
        }
        assert!(model.prefetched.is_empty(), "{:?}", model.prefetched);
    }

    #[test]
    fn lookup_earns_credit_for_a_part_of_a_listing() {
        let (mut walk, now) = (TreeWalk::default(), BootTime::default());
        walk.listed(now, ROOT, 498, &[]);
        [10, 11].into_iter().for_each(|dir| walk.missed(now, Ino(dir), || Some(subdirs(ROOT))));
        assert_eq!(walk.select(0, u64::MAX, |_| Some(998)), [Ino(10)]);
        walk.used(now, Ino(10), 32, Vec::new);
        assert_eq!((walk.credit, walk.unused_cost, walk.is_unused(Ino(10))), (96, 968, true));
        assert_eq!(
            walk.select(0, u64::MAX, |dir| Some(if dir == Ino(13) { 90 } else { 998 })),
            [Ino(13)]
        );
    }
}
