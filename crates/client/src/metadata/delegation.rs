//! Tracks delegations and private files, and selects the inodes for a request for delegations
//! (`docs/internals/design/delegated-directories.md`).

use super::cache::Cache;
use super::demand::Budget;
use super::names::Entry;
use super::table::HeapSize;
use super::unconfirmed::Delegation;
use super::{Key, Metadata, RequestStamp};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{BootTime, Ino, Seq};
use std::collections::{HashSet, VecDeque};

/// Entries that one selection examines under the cache's lock.
const SCAN_MAX: usize = 65_536;
/// Ancestors that are followed. Stale attributes could form a cycle.
const DEPTH_MAX: usize = 256;

impl Metadata {
    /// Whether no other client can observe the attributes of an inode without a recall.
    pub(crate) fn is_exclusive(&self, ino: Ino) -> bool {
        self.cache().is_exclusive(ino)
    }

    /// The directory of a file, if another client's change of its names has invalidated its
    /// attributes. The kernel needs them again for the next path through it.
    pub(crate) fn outdated_dir(&self, file: Ino) -> Option<Ino> {
        let (now, cache) = (self.clock.now(), self.cache());
        let dir = cache.location(file)?.0;
        (cache.demand.is_contended(now, dir) && cache.peek_attr(dir).is_none()).then_some(dir)
    }

    /// Records a change that waited for the server because `ino` is not delegated. After `Some`,
    /// the caller must end with [`delegations_granted`](Self::delegations_granted).
    pub(crate) fn missed_delegation(&self, ino: Ino) -> Option<Budget> {
        let (now, last_dir) = (self.clock.now(), self.last_dir(ino));
        let mut cache = self.cache();
        let is_file = cache.peek_attr(ino).is_some_and(|attr| attr.kind != Kind::Directory);
        let dir = if is_file { last_dir? } else { ino };
        cache.demand.missed(now, ino, dir)
    }

    /// `missed` and its directory's files. If the burst of changes began in another directory, also
    /// the cached tree that contains both, nearest first.
    pub(crate) fn wanted_delegations(&self, missed: Ino, budget: Budget) -> Vec<Ino> {
        let now = self.clock.now();
        self.cache().select_for_delegation(now, missed, budget)
    }

    /// Records that the reply to a local change, valid at `as_of`, delegated a directory.
    pub fn delegated(&self, stamp: RequestStamp, as_of: Seq, dir: Ino) {
        self.cache().delegated(stamp, as_of, dir);
    }

    /// Records that the server delegated `granted`, a part of `wanted`, as of `as_of`.
    pub(crate) fn delegations_granted(
        &self,
        stamp: RequestStamp,
        as_of: Seq,
        wanted: &[Ino],
        granted: &[Ino],
    ) {
        let (now, granted) = (self.clock.now(), granted.iter().collect::<HashSet<_>>());
        let mut cache = self.cache();
        cache.demand.answered(now, wanted.iter().map(|ino| (*ino, granted.contains(ino))));
        for &ino in wanted.iter().filter(|ino| granted.contains(ino)) {
            cache.delegated_on_request(stamp, as_of, ino);
        }
    }

    /// The directory of a private file.
    pub(crate) fn home(&self, ino: Ino) -> Option<Ino> {
        self.cache().home(ino)
    }

    /// Records a directory that this client has just created as unfinished, if it is delegated.
    /// `is_filling`: its parent is unfinished too.
    pub fn add_unfinished(&self, dir: Ino, is_filling: bool) {
        let (now, mut cache) = (self.clock.now(), self.cache());
        let delegation = cache.delegation_of(dir);
        cache.unfinished.add(now, (dir, delegation), is_filling);
    }

    /// Whether an exclusive creation in `dir` may return early. The directory and its new ancestors
    /// stay unfinished for a while longer.
    pub(crate) fn keep_unfinished(&self, dir: Ino) -> bool {
        let now = self.clock.now();
        self.cache().extend_unfinished(now, dir, false)
    }

    /// Like [`keep_unfinished`](Self::keep_unfinished), after the server has confirmed a `mkdir`, a
    /// `symlink` or an `O_EXCL` in `dir`.
    pub(crate) fn confirm_filling(&self, dir: Ino) -> bool {
        let now = self.clock.now();
        self.cache().extend_unfinished(now, dir, true)
    }

    /// Finishes the directories that are idle or shared, once the server has all their changes.
    /// Returns whether there were any.
    pub(crate) fn finish_directories(&self) -> bool {
        let (now, mut cache) = (self.clock.now(), self.cache());
        let dirs = cache.unfinished.all().filter(|dir| !cache.unconfirmed.dirs.contains_key(dir));
        let confirmed = Vec::from_iter(dirs.map(|dir| (dir, cache.delegation_of(dir))));
        cache.unfinished.finish(now, &confirmed)
    }

    /// All unfinished directories.
    pub(crate) fn unfinished(&self) -> Vec<Ino> {
        self.cache().unfinished.all().collect()
    }

    /// The current delegation of a directory.
    pub(crate) fn delegation_of(&self, dir: Ino) -> Option<Delegation> {
        self.cache().delegation_of(dir)
    }

    /// Records that the server has created a file during a delegation of its directory. The file is
    /// private while that lasts.
    pub(crate) fn mark_private(&self, ino: Ino, dir: Ino, delegation: Delegation) {
        if let Some(node) = self.cache().nodes.peek_mut(&ino) {
            node.home = Some((dir, delegation));
        }
    }

    /// Marks a file as no longer private, because it gets a name that other clients can find.
    pub fn mark_shared(&self, ino: Ino) {
        let mut cache = self.cache();
        if let Some(node) = cache.nodes.peek_mut(&ino) {
            node.home = None;
        }
    }
}

impl Cache {
    pub(super) fn peek_attr(&self, ino: Ino) -> Option<&Attr> {
        self.nodes.peek(&ino)?.attr.as_ref()
    }

    fn extend_unfinished(&mut self, now: BootTime, dir: Ino, is_confirmed: bool) -> bool {
        let path = self.ancestors(dir).take_while(|dir| self.unfinished.contains(*dir));
        let path = Vec::from_iter(path.map(|dir| (dir, self.delegation_of(dir))));
        self.unfinished.extend(now, &path, is_confirmed)
    }

    fn delegation_of(&self, dir: Ino) -> Option<Delegation> {
        self.dirs.peek(&dir)?.delegated
    }

    pub(super) fn is_exclusive(&self, ino: Ino) -> bool {
        self.delegation_of(ino).is_some()
            || self.nodes.peek(&ino).is_some_and(|node| node.delegated)
            || self.home(ino).is_some()
    }

    fn delegated_on_request(&mut self, stamp: RequestStamp, as_of: Seq, ino: Ino) {
        // A release of a promise that crossed the reply has ended the delegation.
        if !self.are_current(stamp, ino) {
            return;
        }
        self.delegated(stamp, as_of, ino);
        // A recall that overtook the reply has raised the sequence number of this key.
        let is_valid = self.recent.allows(&Key::Listing(ino), as_of);
        if let Some(node) = self.nodes.peek_mut(&ino).filter(|_| is_valid) {
            node.delegated = node.attr.as_ref().is_some_and(|attr| attr.kind != Kind::Directory);
        }
    }

    fn is_wanted(&self, now: BootTime, ino: Ino) -> bool {
        let is_eligible = self.peek_attr(ino).is_some_and(|attr| match attr.kind {
            Kind::Directory => attr.nlink > 0 && self.dirs.contains(&ino),
            _ => attr.nlink == 1,
        });
        is_eligible && !self.is_exclusive(ino) && !self.demand.is_paused(now, ino)
    }

    /// A directory and its cached ancestors, nearest first.
    pub(super) fn ancestors(&self, dir: Ino) -> impl Iterator<Item = Ino> + '_ {
        let parent = |dir: &Ino| self.peek_attr(*dir).map(|a| a.parent).filter(|up| up != dir);
        std::iter::successors(Some(dir), parent).take(DEPTH_MAX)
    }

    /// The cached entries of a directory, in the order in which programs list them.
    fn entries(&self, dir: Ino) -> Vec<Ino> {
        let Some(known) = self.dirs.peek(&dir) else { return Vec::new() };
        if let Some(listing) = &known.listing {
            return listing.items.iter().map(|item| item.ino).collect();
        }
        let present = known.names.values().filter_map(Entry::inode);
        let mut inos: Vec<Ino> = present.take(SCAN_MAX).collect();
        inos.sort_unstable();
        inos
    }

    fn select_for_delegation(
        &self,
        now: BootTime,
        missed: Ino,
        Budget { inodes, dir, origin }: Budget,
    ) -> Vec<Ino> {
        if !self.is_wanted(now, missed) {
            return Vec::new();
        }
        let above_origin: Vec<Ino> = self.ancestors(origin).collect();
        let common = self.ancestors(dir).position(|up| above_origin.contains(&up));
        let is_spread = dir != origin && common.is_some();
        let mut queue: VecDeque<Ino> = self.ancestors(dir).take(common.unwrap_or(0) + 1).collect();
        let mut seen: HashSet<Ino> = queue.iter().copied().chain([missed]).collect();
        let mut wanted = vec![missed];
        while let Some(dir) = queue.pop_front()
            && wanted.len() < inodes
            && seen.len() < SCAN_MAX
        {
            if self.demand.is_paused(now, dir) {
                continue;
            }
            wanted.extend((dir != missed && self.is_wanted(now, dir)).then_some(dir));
            for ino in self.entries(dir).into_iter().filter(|ino| seen.insert(*ino)) {
                match self.peek_attr(ino).is_some_and(|attr| attr.kind == Kind::Directory) {
                    true => queue.extend(is_spread.then_some(ino)),
                    false => wanted.extend(self.is_wanted(now, ino).then_some(ino)),
                }
                if wanted.len() >= inodes {
                    break;
                }
            }
        }
        wanted.truncate(inodes);
        wanted
    }

    /// Records a delegation, unless it has ended since: an `undelegate` that overtook the reply has
    /// raised the listing's sequence number.
    pub(super) fn delegated(&mut self, stamp: RequestStamp, as_of: Seq, dir: Ino) {
        let valid = self.are_current(stamp, dir) && self.recent.allows(&Key::Listing(dir), as_of);
        let known = self.dirs.get_mut(&dir).filter(|known| valid && known.delegated.is_none());
        if let Some(known) = known {
            known.delegated = Some(self.unconfirmed.delegation());
        }
    }

    /// Whether a directory is delegated.
    pub(super) fn is_delegated(&mut self, dir: Ino) -> bool {
        self.dirs.get(&dir).is_some_and(|known| known.delegated.is_some())
    }

    /// Ends a delegation, because another client accesses the inode at `seq`.
    pub(super) fn undelegate(&mut self, ino: Ino, seq: Seq, now: BootTime) {
        self.recent.raise(Key::Listing(ino), seq);
        self.demand.recalled(now, ino);
        if let Some(known) = self.dirs.peek_mut(&ino) {
            known.delegated = None;
        }
        if let Some(node) = self.nodes.peek_mut(&ino) {
            node.delegated = false;
        }
    }

    /// Whether a directory is delegated and has no attribute change in flight, which a namespace
    /// change could overtake.
    pub(super) fn can_change_names(&mut self, dir: Ino) -> bool {
        // A directory cannot be evicted while early changes keep following each other.
        let limit = self.capacity.directory_max();
        let fits = self.dirs.peek(&dir).is_some_and(|known| known.heap_bytes() <= limit);
        fits && !self.unconfirmed.pending.has(dir) && self.is_quiet(dir)
    }

    /// Whether a directory is delegated and no synchronous request is changing it.
    pub(super) fn is_quiet(&mut self, dir: Ino) -> bool {
        let busy = [Key::Attr(dir), Key::Listing(dir), Key::Dir(dir)];
        !busy.iter().any(|key| self.hidden(key)) && self.is_delegated(dir)
    }

    /// Whether a file in `dir` is private, so that no other client can know of it.
    pub(super) fn is_private(&self, dir: Ino, ino: Ino) -> bool {
        let home = self.nodes.peek(&ino).and_then(|node| node.home);
        self.delegation_of(dir).is_some_and(|delegation| home == Some((dir, delegation)))
    }

    /// The directory of a private file.
    pub(super) fn home(&self, ino: Ino) -> Option<Ino> {
        let (dir, _) = self.nodes.peek(&ino)?.home?;
        self.is_private(dir, ino).then_some(dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::tests::{name, promised};
    use crate::metadata::{Item, Listing, plain_attr};
    use dfs_proto::v1;
    use std::sync::Arc;
    use std::time::Duration;

    /// Directory 1 has 2 and 3, and 2 has 4 and 5. Directory `n` has the files `n`0 and `n`1.
    fn tree() -> Metadata {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
        let stamp = metadata.stamp();
        for dir in 1..=5 {
            let attr =
                Attr { parent: Ino((dir / 2).max(1)), ..plain_attr(Ino(dir), Kind::Directory) };
            metadata.store_attr(stamp, &promised(1), attr);
            let subdirs = [2 * dir, 2 * dir + 1].into_iter().filter(|sub| *sub <= 5);
            let files = [10 * dir, 10 * dir + 1].map(|file| (file, Kind::File));
            for (file, kind) in files {
                metadata.store_attr(stamp, &promised(1), plain_attr(Ino(file), kind));
            }
            let item = |(n, kind)| Item { name: name(n), ino: Ino(n), kind, cookie: 256 + n };
            let items = subdirs.map(|sub| (sub, Kind::Directory)).chain(files).map(item).collect();
            metadata.store_listing(stamp, Seq(1), Ino(dir), Listing::new(0, Arc::new(items)));
        }
        metadata
    }

    fn select_for_delegation(
        metadata: &Metadata,
        missed: u64,
        dir: u64,
        origin: u64,
        inodes: usize,
    ) -> Vec<u64> {
        let budget = Budget { inodes, dir: Ino(dir), origin: Ino(origin) };
        metadata.wanted_delegations(Ino(missed), budget).iter().map(|ino| ino.0).collect()
    }

    #[test]
    fn request_covers_the_smallest_tree_that_contains_the_burst() {
        let metadata = tree();
        assert_eq!(select_for_delegation(&metadata, 2, 2, 2, 99), [2, 20, 21]);
        assert_eq!(select_for_delegation(&metadata, 21, 2, 2, 99), [21, 2, 20]);
        assert_eq!(
            select_for_delegation(&metadata, 4, 4, 5, 99),
            [4, 40, 41, 2, 20, 21, 5, 50, 51]
        );
        assert_eq!(select_for_delegation(&metadata, 4, 4, 3, 99).len(), 15);
        assert_eq!(select_for_delegation(&metadata, 4, 4, 3, 4), [4, 40, 41, 2]);
    }

    #[test]
    fn delegated_and_refused_inodes_are_not_requested_again() {
        let metadata = tree();
        let asked = [5, 50, 40, 41].map(Ino);
        metadata.delegations_granted(metadata.stamp(), Seq(2), &asked, &[Ino(40)]);
        assert_eq!(select_for_delegation(&metadata, 4, 4, 5, 99), [4, 2, 20, 21]);
    }

    #[test]
    fn recall_that_overtakes_the_reply_ends_the_delegation() {
        let metadata = tree();
        let recall = |seq, ino| {
            let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Undelegate(ino)) }];
            metadata.push(&v1::Inval { seq, items });
        };
        let (stamp, asked) = (metadata.stamp(), [2, 20, 3, 30].map(Ino));
        [2, 20].into_iter().for_each(|ino| recall(7, ino));
        metadata.delegations_granted(stamp, Seq(6), &asked, &asked);
        assert_eq!(asked.map(|ino| metadata.is_exclusive(ino)), [false, false, true, true]);
        recall(8, 30);
        assert!(!metadata.is_exclusive(Ino(30)));
    }
}
