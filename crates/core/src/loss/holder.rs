//! Stops the holder of a lost exclusive lock, because it may lock one file and write others.

use super::LostLock;
use crate::{Ino, Seq};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The end of the span of a lock that its program has not released.
const OPEN: u64 = u64::MAX;
/// The released holds that are remembered, lost ones and others each.
const RELEASED_MAX: usize = 256;
/// The threads that are remembered for the unsaved data of a file.
const AUTHORS_MAX: usize = 32;
/// The ancestors of a process that are inspected. A reused process ID can form a cycle.
const ANCESTORS_MAX: usize = 64;

/// The thread that makes a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// Its user on this machine, if known.
    pub uid: Option<u32>,
    /// Its ID; 0 if unknown.
    pub thread: u32,
}

impl Author {
    /// Any thread of any user.
    pub const UNKNOWN: Author = Author { uid: None, thread: 0 };
}

/// The author of a change, and the position of the change queue when its call began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The author.
    pub author: Author,
    /// The position.
    pub position: u64,
}

/// The stamps of the unsaved data of a file: the latest one of each author.
#[derive(Clone, Debug, Default)]
pub struct Authors(Vec<Stamp>);

impl Authors {
    /// Adds a stamp. Beyond a limit, its thread counts as unknown.
    pub fn add(&mut self, mut stamp: Stamp) {
        if self.0.len() >= AUTHORS_MAX && !self.0.iter().any(|it| it.author == stamp.author) {
            stamp.author.thread = 0;
        }
        match self.0.iter_mut().find(|it| it.author == stamp.author) {
            Some(known) => known.position = known.position.max(stamp.position),
            None => self.0.push(stamp),
        }
    }

    /// The stamps that precede `position`.
    pub fn before(&self, position: u64) -> Vec<Stamp> {
        self.0.iter().filter(|stamp| stamp.position < position).copied().collect()
    }

    /// Records that no loss up to `position` concerns these `stamps`.
    pub fn clear_up_to(&mut self, stamps: &[Stamp], position: u64) {
        self.0.iter_mut().filter(|it| stamps.contains(it)).for_each(|it| it.position = position);
    }

    /// The position of the oldest stamp.
    pub fn oldest(&self) -> Option<u64> {
        self.0.iter().map(|stamp| stamp.position).min()
    }
}

/// A running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its ID.
    pub id: u32,
    /// The ID of its parent, or 0.
    pub parent: u32,
}

/// A process, followed by its ancestors.
pub fn lineage(process: Process, all: &impl Processes) -> impl Iterator<Item = Process> {
    std::iter::successors(Some(process), |child| all.find(child.parent)).take(ANCESTORS_MAX)
}

/// How a process has a locked file open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descriptor {
    /// It does not have the file open.
    None,
    /// The programs that it starts do not get the file.
    Private,
    /// It passes the file on to the programs that it starts, as flock(1) does.
    Inheritable,
    /// The process cannot be inspected.
    Hidden,
}

/// The facts about processes that a decision needs.
pub trait Processes {
    /// The process of a thread, unless that has exited or is hidden.
    fn find(&self, thread: u32) -> Option<Process>;
    /// How a process has the file of `hold` open.
    fn descriptor(&self, process: u32, hold: &Hold) -> Descriptor;
    /// The number of the pseudoterminal in which a process runs.
    fn terminal(&self, process: u32) -> Option<u32>;
    /// Whether a process has acquired the lost lock of `hold` again.
    fn has_newer_lock(&self, process: u32, hold: &Hold) -> bool;
}

/// The time during which one owner has exclusive locks on one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The locked file.
    pub ino: Ino,
    /// The owner of the locks.
    pub owner: u64,
    /// The directory of the file, if known.
    pub dir: Option<Ino>,
    /// The user on this machine, if known.
    pub uid: Option<u32>,
    /// The process that took the lock; 0 if unknown.
    pub taker: u32,
    /// For a lock of an open file, which several processes can share: the thread that opened it.
    pub opener: Option<u32>,
    /// The queue positions from the grant to the release.
    pub span: Range<u64>,
    /// The position at which the mount has learned of the loss.
    pub lost_at: u64,
    /// The lapse of the session in which it was lost, if the server has named that.
    pub lapse: Option<Seq>,
    /// The processes that existed at the loss. They cannot have inherited a newer lock.
    pub older_processes: Arc<BTreeSet<u32>>,
}

impl Hold {
    /// Whether its program still relies on it.
    pub fn is_open(&self) -> bool {
        self.span.end == OPEN
    }

    /// This lost lock as the server needs to know it, if all of that is known.
    pub fn as_lost_lock(&self) -> Option<LostLock> {
        Some(LostLock { ino: self.ino, dir: self.dir?, lapse: self.lapse? })
    }

    /// Whether the program had released the lock before the mount learned of the loss.
    pub fn was_released_first(&self) -> bool {
        self.span.end <= self.lost_at
    }

    /// Whether a change at `position` can belong to the work under this lost lock.
    pub fn spans(&self, position: u64) -> bool {
        position < self.span.end && (!self.was_released_first() || self.span.start <= position)
    }

    /// Whether this lost lock stops a change in its directory or below. A thread that has exited or
    /// is hidden counts as its user.
    pub fn stops(&self, Stamp { author, position }: Stamp, processes: &impl Processes) -> bool {
        if !self.spans(position) {
            return false;
        }
        let is_same_user = self.has_user(author);
        if author.thread == 0 || self.taker == 0 {
            return is_same_user;
        }
        let is_earlier = position < self.lost_at;
        let Some(process) = processes.find(author.thread) else { return is_same_user };
        let is_newer = |id| !is_earlier && processes.has_newer_lock(id, self);
        // The taker may leave its work to the programs that it starts, but not to another terminal.
        let is_in_terminal_of =
            |id| processes.terminal(process.id).is_none_or(|it| processes.terminal(id) == Some(it));
        let works_for = |it: Process| it.id == self.taker && is_in_terminal_of(it.id);
        let Some(opener) = self.opener else {
            return lineage(process, processes).take_while(|it| !is_newer(it.id)).any(works_for);
        };
        let (mut has_file, mut may_have_inherited) = (false, true);
        for ancestor in lineage(process, processes) {
            let (id, is_own) = (ancestor.id, ancestor == process || works_for(ancestor));
            if may_have_inherited && is_newer(id) {
                return false;
            }
            // They may have closed the file since. The kernel reports a close after it has returned.
            has_file = has_file
                || is_earlier && is_own && [self.taker, opener].contains(&id)
                || match processes.descriptor(id, self) {
                    Descriptor::None => false,
                    Descriptor::Private => is_own,
                    Descriptor::Inheritable => true,
                    Descriptor::Hidden => is_own && (is_same_user || id == self.taker),
                };
            may_have_inherited = !self.older_processes.contains(&id);
        }
        has_file
    }

    /// Whether a thread works under this lock while it is held. `lineage` has the IDs of its process
    /// and of the ancestors, if they are known. Open files are too slow to inspect for each change.
    pub fn is_used_by(&self, author: Author, lineage: &[u32]) -> bool {
        if lineage.is_empty() || self.taker == 0 {
            return self.has_user(author);
        }
        lineage.iter().any(|id| *id == self.taker || Some(*id) == self.opener)
    }

    fn has_user(&self, author: Author) -> bool {
        self.uid.is_some() && author.uid.is_none_or(|uid| Some(uid) == self.uid)
    }

    /// Whether this lost lock rejects unsaved data in its directory or below. A program that has
    /// released the lock in time and is still running saves its data itself.
    pub fn rejects(&self, stamp: Stamp, processes: &impl Processes) -> bool {
        let is_running = || processes.find(stamp.author.thread).is_some();
        stamp.position < self.lost_at
            && !(self.was_released_first() && is_running())
            && self.stops(stamp, processes)
    }
}

/// The holds of a mount.
#[derive(Debug, Default)]
pub struct Holds {
    held: BTreeMap<(Ino, u64), Hold>,
    /// Work from these may still be unconfirmed, and the server may not know of their release.
    released: VecDeque<Hold>,
    lost: VecDeque<Hold>,
}

impl Holds {
    /// Adds the hold of a granted lock, unless its owner has one. It begins at `position`.
    pub fn begin(&mut self, mut hold: Hold, position: u64) {
        let is_same =
            |it: &Hold| (it.ino, it.owner, it.taker) == (hold.ino, hold.owner, hold.taker);
        let earlier =
            self.released.iter().rposition(is_same).and_then(|at| self.released.remove(at));
        hold.span = earlier.map_or(position, |it| it.span.start)..OPEN;
        self.held.entry((hold.ino, hold.owner)).or_insert(hold);
    }

    /// Whether the owner has a hold that is neither released nor lost.
    pub fn is_held(&self, key: (Ino, u64)) -> bool {
        self.held.contains_key(&key)
    }

    /// Whether the owner has a hold that is not released.
    pub fn is_open(&self, key: (Ino, u64)) -> bool {
        self.is_held(key) || self.lost.iter().any(|it| (it.ino, it.owner) == key && it.is_open())
    }

    /// Records that an owner has released the locks that it held.
    pub fn release(&mut self, key: (Ino, u64), position: u64) {
        let Some(mut hold) = self.held.remove(&key) else { return };
        hold.span.end = position;
        self.released.push_back(hold);
        if self.released.len() > RELEASED_MAX {
            self.released.pop_front();
        }
    }

    /// Records that an owner has released the locks that it had lost.
    pub fn release_lost(&mut self, key: (Ino, u64), position: u64) {
        let own = self.lost.iter_mut().filter(|it| (it.ino, it.owner) == key && it.is_open());
        own.for_each(|hold| hold.span.end = position);
        self.limit_lost();
    }

    /// Records the lapse in which the holds on a file were lost. Call it before `lose`.
    pub fn set_lapse(&mut self, ino: Ino, lapse: Seq) {
        let own = self.held.values_mut().chain(&mut self.released).filter(|it| it.ino == ino);
        own.for_each(|hold| hold.lapse = Some(lapse));
    }

    /// Records the loss of the holds for which `is_meant` is true, and returns them.
    pub fn lose(
        &mut self,
        is_meant: impl Fn(&Hold) -> bool,
        position: u64,
        processes: &Arc<BTreeSet<u32>>,
    ) -> Vec<Hold> {
        let (mut lost, kept): (Vec<_>, _) = self.released.drain(..).partition(&is_meant);
        self.released = kept.into();
        lost.extend(self.held.extract_if(.., |_, hold| is_meant(hold)).map(|(_, hold)| hold));
        for hold in &mut lost {
            (hold.lost_at, hold.older_processes) = (position, Arc::clone(processes));
        }
        self.lost.extend(lost.iter().cloned());
        self.limit_lost();
        lost
    }

    fn limit_lost(&mut self) {
        let released = self.lost.iter().filter(|hold| !hold.is_open()).count();
        let mut surplus = released.saturating_sub(RELEASED_MAX);
        self.lost.retain(|hold| {
            let is_dropped = surplus > 0 && !hold.is_open();
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
    }

    /// Forgets the released holds whose work is confirmed: all work before `position` is.
    pub fn retire(&mut self, position: u64) {
        self.released.retain(|hold| hold.span.end > position);
    }

    /// The holds that are neither released nor lost.
    pub fn held(&self) -> impl Iterator<Item = &Hold> {
        self.held.values()
    }

    /// The holds that can still be lost.
    pub fn at_risk(&self) -> impl Iterator<Item = &Hold> {
        self.held.values().chain(&self.released)
    }

    /// The lost holds, oldest first.
    pub fn lost(&self) -> impl DoubleEndedIterator<Item = &Hold> {
        self.lost.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: Ino = Ino(5);
    const LOSS: u64 = 20;
    /// The only process in a terminal.
    const SHELL: u32 = 14;

    /// Each running thread with its process, its parent and its descriptor.
    const THREADS: [(u32, u32, u32, Descriptor); 13] = [
        (1, 1, 0, Descriptor::Hidden),
        // The holder, its second thread, and a child that has closed its descriptors.
        (10, 10, 1, Descriptor::Inheritable),
        (11, 10, 1, Descriptor::Inheritable),
        (12, 12, 10, Descriptor::None),
        // A terminal that the holder has started, and a shell in it.
        (13, 13, 10, Descriptor::None),
        (SHELL, SHELL, 13, Descriptor::None),
        // An editor.
        (20, 20, 1, Descriptor::None),
        // A process that does not pass the file on, and its child.
        (30, 30, 1, Descriptor::Private),
        (31, 31, 30, Descriptor::None),
        // The next holder, a child from before the loss, and a later one.
        (40, 40, 1, Descriptor::Inheritable),
        (41, 41, 40, Descriptor::Inheritable),
        (42, 42, 40, Descriptor::Inheritable),
        (50, 50, 1, Descriptor::Hidden),
    ];
    const EXITED: u32 = 99;

    struct Machine;

    impl Processes for Machine {
        fn find(&self, thread: u32) -> Option<Process> {
            THREADS.iter().find(|it| it.0 == thread).map(|it| Process { id: it.1, parent: it.2 })
        }

        fn terminal(&self, process: u32) -> Option<u32> {
            (process == SHELL).then_some(0)
        }

        fn descriptor(&self, process: u32, _: &Hold) -> Descriptor {
            THREADS.iter().find(|it| it.0 == process).unwrap().3
        }

        fn has_newer_lock(&self, process: u32, _: &Hold) -> bool {
            process == 40
        }
    }

    fn holds(opener: Option<u32>) -> Holds {
        let mut holds = Holds::default();
        holds.begin(Hold { ino: LOCK, uid: Some(7), taker: 10, opener, ..Hold::default() }, 10);
        holds
    }

    fn lose(holds: &mut Holds) -> Hold {
        holds.lose(|_| true, LOSS, &Arc::new([1, 10, 40, 41].into())).remove(0)
    }

    fn stamp(uid: u32, thread: u32, position: u64) -> Stamp {
        Stamp { author: Author { uid: Some(uid), thread }, position }
    }

    fn stopped(hold: &Hold, uid: u32, position: u64) -> Vec<u32> {
        let threads = [0].into_iter().chain(THREADS[1..].iter().map(|it| it.0)).chain([EXITED]);
        threads.filter(|thread| hold.stops(stamp(uid, *thread, position), &Machine)).collect()
    }

    #[test]
    fn lock_of_a_process_stops_its_threads_and_children_and_what_cannot_be_identified() {
        let hold = lose(&mut holds(None));
        assert_eq!(stopped(&hold, 7, LOSS - 1), [0, 10, 11, 12, 13, EXITED]);
        assert_eq!(stopped(&hold, 8, LOSS - 1), [10, 11, 12, 13]);
        assert_eq!(stopped(&Hold { taker: 0, ..hold }, 8, LOSS), [0; 0]);
    }

    #[test]
    fn lock_of_an_open_file_stops_all_that_share_it_without_a_newer_lock() {
        let hold = lose(&mut holds(Some(10)));
        assert_eq!(stopped(&hold, 7, LOSS), [0, 10, 11, 12, 13, SHELL, 30, 41, 50, EXITED]);
        assert_eq!(stopped(&hold, 8, LOSS), [10, 11, 12, 13, SHELL, 30, 41]);
    }

    #[test]
    fn regression_child_of_the_taker_is_stopped_without_the_descriptor() {
        let hold = Hold { taker: 30, ..lose(&mut holds(Some(30))) };
        assert!(stopped(&hold, 8, LOSS).contains(&31));
    }

    #[test]
    fn held_lock_is_used_by_the_descendants_of_its_taker_and_opener() {
        let holds = holds(Some(30));
        let is_used = |uid, lineage: &[u32]| {
            holds.at_risk().any(|hold| hold.is_used_by(stamp(uid, 0, 0).author, lineage))
        };
        assert!(is_used(8, &[12, 10, 1]) && is_used(8, &[31, 30, 1]) && is_used(7, &[]));
        assert!(!is_used(7, &[20, 1]) && !is_used(8, &[]));
    }

    #[test]
    fn regression_hidden_taker_is_stopped_although_its_user_is_unknown() {
        let hold = Hold { uid: None, taker: 50, ..lose(&mut holds(Some(0))) };
        assert!(stopped(&hold, 7, LOSS).contains(&50));
    }

    #[test]
    fn release_ends_the_fence_only_for_later_calls() {
        let mut holds = holds(None);
        lose(&mut holds);
        holds.release_lost((LOCK, 0), 30);
        let hold = holds.lost().next().unwrap();
        assert_eq!([29, 30].map(|at| hold.stops(stamp(7, 10, at), &Machine)), [true, false]);
        assert!(hold.rejects(stamp(7, 10, 0), &Machine) && !holds.is_open((LOCK, 0)));
    }

    #[test]
    fn lock_that_was_released_during_the_outage_stops_only_the_work_under_it() {
        let mut holds = holds(None);
        holds.release((LOCK, 0), 15);
        holds.retire(14);
        let hold = lose(&mut holds);
        let is_stopped = |at| hold.stops(stamp(7, 10, at), &Machine);
        assert_eq!([9, 10, 14, 15].map(is_stopped), [false, true, true, false]);
        assert_eq!([10, EXITED].map(|id| hold.rejects(stamp(7, id, 14), &Machine)), [false, true]);
    }

    #[test]
    fn confirmed_release_leaves_nothing_to_lose() {
        let mut holds = holds(None);
        holds.release((LOCK, 0), 15);
        holds.retire(15);
        assert_eq!(holds.lose(|_| true, LOSS, &Arc::default()), []);
    }

    #[test]
    fn released_holds_and_authors_take_bounded_space() {
        let (mut holds, mut authors) = (holds(None), Authors::default());
        lose(&mut holds);
        for owner in 1..10 * RELEASED_MAX as u64 {
            holds.begin(Hold { ino: LOCK, owner, ..Hold::default() }, owner);
            holds.release((LOCK, owner), owner + 1);
            if owner % 1000 == 0 {
                lose(&mut holds);
            }
            authors.add(stamp(7, owner as u32, owner));
        }
        assert_eq!((holds.at_risk().count(), holds.lost().count()), (256, 257));
        assert!(holds.is_open((LOCK, 0)));
        assert_eq!(authors.before(OPEN).len(), AUTHORS_MAX + 1);
    }
}
