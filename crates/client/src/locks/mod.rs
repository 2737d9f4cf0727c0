//! The record locks this client holds, kept so that they can be reclaimed after a server restart.
//!
//! The server grants the locks, or the client does under a right. This module only tracks them.

mod by_inode;
pub(crate) mod detached;
mod record;
mod reliance;

pub(crate) use by_inode::comparable;

use crate::handover::{self, Key, Loss, Table};
use crate::types::RecordLock;
use dfs_core::Ino;
use dfs_core::lock::Kind;
use dfs_core::name::Name;
use dfs_core::range::{Range, RangeSet};
use dfs_proto::{convert, v1};
use record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

const HELD: handover::Kind = handover::Kind::Locks;
const REFUSED: handover::Kind = handover::Kind::RefusedPage;
const LOST: handover::Kind = handover::Kind::LostLocks;

/// A held lock on a half-open range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HeldRange {
    range: Range,
    kind: Kind,
    exclusive: bool,
    one_client: bool,
    pid: u32,
    /// A mapped page in the range was refused, and no unlock has reported that.
    has_refusal: bool,
}

/// Held locks by inode and owner. One owner's locks of interacting kinds never overlap.
#[derive(Debug, Default)]
pub struct HeldLocks {
    locks: Mutex<Locks>,
    /// The unlock requests that have not reached the server, oldest first.
    pub(crate) unsent: parking_lot::Mutex<Vec<v1::UnlockReq>>,
    /// Held while those are sent again.
    pub(crate) resending: tokio::sync::Mutex<()>,
    /// Notified when an owner has unlocked a range.
    pub(crate) released: tokio::sync::Notify,
    table: Table,
}

type ByOwner = BTreeMap<(Ino, u64), Vec<HeldRange>>;

#[derive(Debug, Default)]
struct Locks {
    held: ByOwner,
    /// Locks that were lost, and that their owners have not released yet.
    lost: ByOwner,
    /// Owners in `lost` that have closed the file. Their mapped stores may still arrive.
    closing: BTreeSet<(Ino, u64)>,
    /// Owners that may hold further locks, because a request was interrupted while the server was
    /// unreachable, or would convert a flock.
    doubtful: BTreeSet<(Ino, u64, Kind)>,
    /// Present on a kernel mount.
    record: Option<Record>,
}

impl Locks {
    /// One lock that spans the exclusive locks of an owner, held or lost.
    fn exclusive_span(&self, key: (Ino, u64)) -> Option<HeldRange> {
        let all = self.held.get(&key).into_iter().chain(self.lost.get(&key)).flatten();
        all.copied().filter(|it| it.exclusive).reduce(|a, b| HeldRange {
            range: Range::new(a.range.start.min(b.range.start), a.range.end.max(b.range.end)),
            ..a
        })
    }

    /// The exclusive locks that ended with earlier mounts.
    fn earlier(&self) -> impl Iterator<Item = (Ino, HeldRange)> {
        let entries = self.record.iter().flat_map(Record::earlier);
        entries.map(|it| (Ino(it.lock.ino), HeldRange::new(&claimed(&it.lock), false)))
    }
}

fn claimed(lock: &v1::ReclaimLock) -> RecordLock {
    let v1::ReclaimLock { owner, pid, exclusive, start, end, .. } = *lock;
    RecordLock { owner, kind: convert::lock_kind_from(lock.kind()), pid, exclusive, start, end }
}

/// The bytes of a record lock; the last possible byte of a file stands for infinity.
pub(crate) fn range_of(lock: &RecordLock) -> Range {
    match lock.end {
        end if end >= i64::MAX as u64 => Range::new(lock.start, u64::MAX),
        end => Range::new(lock.start, end + 1),
    }
}

impl HeldLocks {
    /// The locks that `table` lists.
    pub(crate) fn new(table: Table) -> HeldLocks {
        let load = |list| {
            let (locks, all) = (HeldLocks::default(), table.all::<v1::ReclaimReq>(list));
            for lock in all.into_iter().flat_map(|(_, entry)| entry.locks) {
                locks.add(Ino(lock.ino), &claimed(&lock), lock.one_client);
            }
            std::mem::take(&mut locks.all().held)
        };
        let mut held: ByOwner = load(HELD);
        for (Key(_, ino, owner), ()) in table.all(REFUSED) {
            let ranges = held.get_mut(&(Ino(ino), owner)).into_iter().flatten();
            ranges.for_each(|it| it.has_refusal = it.exclusive);
        }
        let locks = Mutex::new(Locks { held, lost: load(LOST), ..Locks::default() });
        HeldLocks { locks, table, ..HeldLocks::default() }
    }

    /// Reads the locks that earlier mounts have recorded in a directory, and starts recording there.
    pub(crate) fn open_record(
        &self,
        directory: &Path,
        device: &str,
        file_system: u64,
    ) -> io::Result<()> {
        let mut all = self.all();
        let is_own = |key| all.exclusive_span(key).is_some();
        all.record = Some(Record::open(directory, device, file_system, is_own)?);
        Ok(())
    }

    /// Updates the record after a change of an owner's locks on the file at `place`.
    pub(crate) fn record(&self, ino: Ino, owner: u64, place: Option<(Ino, Name)>) {
        let mut all = self.all();
        match (all.exclusive_span((ino, owner)), &mut all.record) {
            (Some(span), Some(record)) => record.put(span.claim(ino, owner), place),
            (None, Some(record)) => record.remove((ino, owner)),
            (_, None) => {}
        }
    }

    /// The directory and name under which a file was locked on an earlier mount.
    pub(crate) fn earlier_place(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.all().record.as_ref()?.earlier().find(|it| it.lock.ino == ino.0)?.place()
    }

    /// Whether [`lost_exclusive`](Self::lost_exclusive) is right about an inode. No request reports
    /// a close on an earlier mount, so this inspects the holders.
    pub(crate) fn confirm_lost(&self, ino: Ino) -> bool {
        self.all().record.iter_mut().for_each(|record| record.revalidate(ino));
        self.lost_exclusive().contains(&ino)
    }

    /// Updates the entry of an owner's locks in a list of the table.
    fn save(&self, list: handover::Kind, (ino, owner): (Ino, u64), held: &[HeldRange]) {
        if list == HELD {
            match (held.iter().any(|it| it.has_refusal), Key(REFUSED, ino.0, owner)) {
                (true, key) => self.table.put(key, || ()),
                (false, key) => self.table.remove(key),
            }
        }
        let key = Key(list, ino.0, owner);
        let locks = || held.iter().map(|held| held.claim(ino, owner)).collect();
        match held.is_empty() {
            true => self.table.remove(key),
            false => {
                self.table.put(key, || v1::ReclaimReq { locks: locks(), ..Default::default() })
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, Locks> {
        self.locks.lock().expect("a panic under this lock is a bug already reported")
    }

    /// Records a granted lock, replacing the owner's locks in the range. `one_client`: it is shared
    /// only within this mount.
    pub fn add(&self, ino: Ino, lock: &RecordLock, one_client: bool) {
        let mut all = self.all();
        let held = all.held.entry((ino, lock.owner)).or_default();
        let has_refusal = held.iter().any(|it| it.has_refusal && it.meets(lock));
        cut(held, range_of(lock), lock.kind);
        held.push(HeldRange { has_refusal, ..HeldRange::new(lock, one_client) });
        self.save(HELD, (ino, lock.owner), held);
        self.release(LOST, &mut all.lost, ino, lock);
    }

    /// Records that the owner unlocked a range.
    pub fn remove(&self, ino: Ino, lock: &RecordLock) {
        let mut all = self.all();
        if range_of(lock) == Range::ALL {
            let owner = (ino, lock.owner);
            all.doubtful.retain(|(of, by, kind)| (*of, *by) != owner || !kind.meets(lock.kind));
        }
        self.release(HELD, &mut all.held, ino, lock);
        self.release(LOST, &mut all.lost, ino, lock);
        all.closing.remove(&(ino, lock.owner));
        self.released.notify_waiters();
    }

    /// Records that an owner no longer relies on its lost locks, ahead of their removal.
    pub(crate) fn begin_close(&self, ino: Ino, owner: u64) {
        let mut all = self.all();
        if all.lost.contains_key(&(ino, owner)) {
            all.closing.insert((ino, owner));
            self.released.notify_waiters();
        }
    }

    /// Whether an owner of lost locks is closing the file.
    pub(crate) fn is_closing(&self, ino: Ino) -> bool {
        self.all().closing.iter().any(|(of, _)| *of == ino)
    }

    fn release(&self, list: handover::Kind, all: &mut ByOwner, ino: Ino, lock: &RecordLock) {
        let Some(ranges) = all.get_mut(&(ino, lock.owner)) else { return };
        cut(ranges, range_of(lock), lock.kind);
        self.save(list, (ino, lock.owner), ranges);
        if ranges.is_empty() {
            all.remove(&(ino, lock.owner));
        }
    }

    /// Records that mapped pages were not saved.
    pub(crate) fn mark_refused(&self, ino: Ino, pages: Range) {
        let mut all = self.all();
        for (owner, held) in all.held.range_mut((ino, 0)..=(ino, u64::MAX)) {
            held.iter_mut()
                .for_each(|it| it.has_refusal |= it.exclusive && it.range.overlaps(pages));
            self.save(HELD, *owner, held);
        }
    }

    /// Returns true once if that has happened under the locks that `lock` ends.
    pub(crate) fn take_refusal(&self, ino: Ino, lock: &RecordLock) -> bool {
        let mut all = self.all();
        let held = all.held.get_mut(&(ino, lock.owner)).into_iter().flatten();
        held.filter(|it| it.meets(lock))
            .fold(false, |found, it| found | std::mem::take(&mut it.has_refusal))
    }

    /// Whether no program relies on a lock, held or lost.
    pub(crate) fn is_empty(&self) -> bool {
        let all = self.all();
        all.held.is_empty() && all.lost.is_empty() && all.earlier().next().is_none()
    }

    /// Whether a program relies on an exclusive lock on the inode, held or lost.
    pub(crate) fn has_exclusive(&self, ino: Ino) -> bool {
        let (all, owners) = (self.all(), (ino, 0)..=(ino, u64::MAX));
        let mut locks = all.held.range(owners.clone()).chain(all.lost.range(owners));
        locks.any(|(_, ranges)| ranges.iter().any(|it| it.exclusive))
    }

    /// The bytes of an inode that are locked exclusively.
    pub(crate) fn exclusive_ranges(&self, ino: Ino) -> RangeSet {
        let all = self.all();
        let held = all.held.range((ino, 0)..=(ino, u64::MAX)).flat_map(|(_, ranges)| ranges);
        held.filter(|it| it.exclusive).map(|it| it.range).collect()
    }

    /// The inodes on which a program relies on a lost exclusive lock.
    pub(crate) fn lost_exclusive(&self) -> Vec<Ino> {
        let all = self.all();
        let lost = all.lost.iter().filter(|(_, ranges)| ranges.iter().any(|it| it.exclusive));
        let lost = lost.filter(|(owner, _)| !all.closing.contains(owner));
        lost.map(|((ino, _), _)| *ino).chain(all.earlier().map(|(ino, _)| ino)).collect()
    }

    /// Whether an owner's locks on a file let it write despite the lost exclusive locks on `ino`.
    pub(crate) fn supersedes_lost(&self, ino: Ino, owner: (Ino, u64)) -> bool {
        let all = self.all();
        let held = all.held.get(&owner).map_or(&[][..], Vec::as_slice);
        let lost = all.lost.range((ino, 0)..=(ino, u64::MAX)).flat_map(|(_, ranges)| ranges);
        let earlier = all.earlier().filter(|(of, _)| *of == ino).map(|(_, lock)| lock);
        let mut lost = lost.copied().chain(earlier);
        lost.all(|lost| !lost.exclusive || held.iter().any(|held| held.supersedes(&lost)))
    }

    /// Whether the owner has lost a lock on the inode, and has not released it.
    pub(crate) fn has_lost(&self, ino: Ino, lock: &RecordLock) -> bool {
        self.all().lost.contains_key(&(ino, lock.owner))
    }

    /// Whether the owner holds an exclusive lock on a byte of the range.
    pub fn exclusive(&self, ino: Ino, lock: &RecordLock) -> bool {
        let all = self.all();
        all.held
            .get(&(ino, lock.owner))
            .into_iter()
            .flatten()
            .any(|it| it.exclusive && it.meets(lock))
    }

    /// Whether the owner holds a lock on the inode that is shared only within this mount.
    pub(crate) fn has_one_client_lock(&self, ino: Ino, owner: u64) -> bool {
        self.all().held.get(&(ino, owner)).is_some_and(|held| held.iter().any(|h| h.one_client))
    }

    /// Whether the owner holds a lock of that very kind in another mode.
    pub fn changes(&self, ino: Ino, lock: &RecordLock) -> bool {
        let all = self.all();
        let held = all.held.get(&(ino, lock.owner));
        let is_one = |h: &HeldRange| h.kind == lock.kind && h.exclusive != lock.exclusive;
        held.is_some_and(|held| held.iter().any(is_one))
    }

    /// Records that the owner may hold an untracked lock, so everything must be unlocked at close.
    pub fn doubt(&self, ino: Ino, lock: &RecordLock) {
        self.all().doubtful.insert((ino, lock.owner, lock.kind));
    }

    /// Whether the owner holds or may hold a lock on the inode that interacts with this kind.
    pub fn any(&self, ino: Ino, lock: &RecordLock) -> bool {
        let (all, owner) = (self.all(), lock.owner);
        let mut held = all.held.get(&(ino, owner)).into_iter().flatten();
        let mut doubtful =
            all.doubtful.range((ino, owner, Kind::Any)..=(ino, owner, Kind::Flock)).map(|d| d.2);
        held.any(|h| h.kind.meets(lock.kind)) || doubtful.any(|kind| kind.meets(lock.kind))
    }

    /// All held locks, for reclaiming.
    pub fn reclaim_state(&self) -> Vec<v1::ReclaimLock> {
        let all = self.all();
        let each = all.held.iter().flat_map(|(key, held)| held.iter().map(move |h| (*key, *h)));
        each.map(|((ino, owner), held)| held.claim(ino, owner)).collect()
    }

    /// All locks of an inode were lost.
    pub fn forget(&self, ino: Ino) {
        self.table.record_loss(Some(ino), Loss::Everything);
        let Locks { held, lost, doubtful, .. } = &mut *self.all();
        for (key, ranges) in held.extract_if((ino, 0)..=(ino, u64::MAX), |_, _| true) {
            let lost = lost.entry(key).or_default();
            lost.extend(ranges);
            self.save(LOST, key, lost);
            self.save(HELD, key, &[]);
        }
        doubtful.retain(|(of, ..)| *of != ino);
    }

    /// All locks were lost. Returns the inodes concerned.
    pub fn forget_all(&self) -> Vec<Ino> {
        let mut inos: Vec<Ino> = self.all().held.keys().map(|(ino, _)| *ino).collect();
        inos.dedup();
        inos.iter().for_each(|ino| self.forget(*ino));
        self.all().doubtful.clear();
        inos
    }
}

impl HeldRange {
    fn new(lock: &RecordLock, one_client: bool) -> HeldRange {
        let RecordLock { kind, exclusive, pid, .. } = *lock;
        HeldRange { range: range_of(lock), kind, exclusive, one_client, pid, has_refusal: false }
    }

    /// Whether a request of its owner replaces or releases a part of it.
    fn meets(&self, lock: &RecordLock) -> bool {
        self.kind.meets(lock.kind) && self.range.overlaps(range_of(lock))
    }

    /// Any process may be working for the former holder, so each must lock all of the lost range.
    fn supersedes(&self, lost: &HeldRange) -> bool {
        self.exclusive && self.kind.meets(lost.kind) && self.range.covers(lost.range)
    }

    fn claim(&self, ino: Ino, owner: u64) -> v1::ReclaimLock {
        v1::ReclaimLock {
            ino: ino.0,
            owner,
            pid: self.pid,
            exclusive: self.exclusive,
            one_client: self.one_client,
            start: self.range.start,
            end: match self.range.end {
                u64::MAX => u64::MAX,
                end => end - 1,
            },
            kind: convert::lock_kind_to(self.kind).into(),
        }
    }
}

/// Removes a range from one owner's locks of a kind.
fn cut(held: &mut Vec<HeldRange>, range: Range, kind: Kind) {
    let (of_kind, mut rest) = held.drain(..).partition::<Vec<_>, _>(|h| h.kind.meets(kind));
    for h in of_kind {
        let before = Range::new(h.range.start, h.range.end.min(range.start));
        let after = Range::new(h.range.start.max(range.end), h.range.end);
        let parts = [before, after].into_iter().filter(|r| !r.is_empty());
        rest.extend(parts.map(|range| HeldRange { range, ..h }));
    }
    *held = rest;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(start: u64, end: u64, exclusive: bool) -> RecordLock {
        RecordLock { owner: 7, kind: Kind::Process, pid: 1, exclusive, start, end }
    }

    fn held(locks: &HeldLocks) -> Vec<(u64, u64, bool)> {
        let mut all: Vec<_> =
            locks.reclaim_state().iter().map(|l| (l.start, l.end, l.exclusive)).collect();
        all.sort_unstable();
        all
    }

    #[test]
    fn held_locks_split_and_replace_by_range() {
        let locks = HeldLocks::default();
        locks.add(Ino(2), &lock(0, u64::MAX, true), false);
        locks.remove(Ino(2), &lock(10, 19, true));
        assert_eq!(held(&locks), [(0, 9, true), (20, u64::MAX, true)]);
        locks.add(Ino(2), &lock(5, 24, false), false);
        assert_eq!(held(&locks), [(0, 4, true), (5, 24, false), (25, u64::MAX, true)]);
        assert!(!locks.exclusive(Ino(2), &lock(5, 24, false)));
        assert!(locks.exclusive(Ino(2), &lock(4, 4, false)));
        locks.remove(Ino(2), &lock(0, i64::MAX as u64, true));
        assert!(!locks.any(Ino(2), &lock(0, 9, true)));
        assert_eq!(locks.forget_all(), []);
    }

    #[test]
    fn lost_lock_is_superseded_only_by_an_exclusive_lock_of_its_kind_while_that_is_held() {
        let locks = HeldLocks::default();
        locks.add(Ino(2), &lock(0, 9, true), false);
        locks.forget(Ino(2));
        let same = RecordLock { owner: 8, kind: Kind::OpenFile, ..lock(0, 9, true) };
        for (new, expected) in [
            (same, true),
            (RecordLock { exclusive: false, ..same }, false),
            (RecordLock { kind: Kind::Flock, ..same }, false),
            (RecordLock { start: 1, ..same }, false),
            (RecordLock { end: 8, ..same }, false),
            (RecordLock { start: 10, end: 19, pid: 2, ..same }, false),
            (RecordLock { end: 19, pid: 2, ..same }, true),
        ] {
            locks.add(Ino(2), &new, false);
            assert_eq!(locks.supersedes_lost(Ino(2), (Ino(2), 8)), expected, "{new:?}");
            locks.remove(Ino(2), &new);
            assert!(!locks.supersedes_lost(Ino(2), (Ino(2), 8)));
        }
    }

    #[test]
    fn regression_successor_reports_a_refused_page_at_the_unlock() {
        let table = Table::open(tempfile::tempfile().unwrap()).unwrap();
        let (locks, first) = (HeldLocks::new(table.clone()), lock(0, 9, true));
        let successor_reports = || HeldLocks::new(table.clone()).take_refusal(Ino(2), &first);
        locks.add(Ino(2), &first, false);
        locks.mark_refused(Ino(2), Range::new(4096, 8192));
        assert!(!successor_reports());
        locks.mark_refused(Ino(2), Range::new(0, 4096));
        assert!(successor_reports());
        locks.add(Ino(2), &first, false);
        assert!(successor_reports(), "also after locking again");
        locks.remove(Ino(2), &first);
        locks.add(Ino(2), &first, false);
        assert!(!successor_reports());
    }

    #[test]
    fn flock_and_fcntl_locks_are_independent() {
        let locks = HeldLocks::default();
        let whole = lock(0, u64::MAX, true);
        let flock = RecordLock { kind: Kind::Flock, ..whole };
        locks.add(Ino(2), &flock, false);
        assert!(!locks.any(Ino(2), &whole) && !locks.exclusive(Ino(2), &whole));
        locks.add(Ino(2), &whole, false);
        assert_eq!(locks.reclaim_state().len(), 2);
        locks.remove(Ino(2), &whole);
        assert!(locks.any(Ino(2), &flock) && locks.exclusive(Ino(2), &flock));
        assert!(locks.changes(Ino(2), &RecordLock { exclusive: false, ..flock }));
        assert!(!locks.changes(Ino(2), &flock) && !locks.changes(Ino(2), &whole));
        locks.doubt(Ino(2), &flock);
        locks.remove(Ino(2), &whole);
        assert!(locks.any(Ino(2), &flock) && !locks.any(Ino(2), &whole));
        locks.add(Ino(2), &whole, false);
        locks.remove(Ino(2), &RecordLock { kind: Kind::Any, ..whole });
        assert!(!locks.any(Ino(2), &flock) && !locks.any(Ino(2), &whole));
    }
}
