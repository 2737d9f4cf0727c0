//! The order of a client's unconfirmed changes, and the changes that a refusal cancels
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A program acts on the success of its calls: `gzip` removes its input once it has closed its
//! output. If the server refuses a change that the client has acknowledged, no queued change that
//! may rely on it takes effect. Changes that enter the queue after the refusal are not affected.

use crate::name::Name;
use crate::{Code, Ino};
use std::collections::BTreeMap;
use std::ops::Range;

/// The spans that [`Fences`] keeps.
const SPANS_MAX: usize = 1024;

/// What a change does, as far as its order depends on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Creates or changes an inode, or changes its names without removing the last one.
    Update,
    /// Creates a name that must not exist, which a program may use as a lock.
    ExclusiveCreate,
    /// Removes or replaces an inode.
    Removal,
}

/// A change of names, attributes or data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What it does.
    pub kind: ChangeKind,
    /// The user whose program made it.
    pub uid: u32,
    /// The inode that it creates, changes or removes, if known.
    pub inode: Option<Ino>,
    /// The directory of `names`, or the only one in which other clients can find the inode.
    pub dir: Option<Ino>,
    /// The names that it adds or removes.
    pub names: Vec<Name>,
}

impl Change {
    /// A change that involves no name.
    pub fn new(kind: ChangeKind, uid: u32, inode: Option<Ino>) -> Change {
        Change { kind, uid, inode, dir: None, names: Vec::new() }
    }

    /// The same change, with the names that it adds to `dir` or removes from it.
    pub fn with_names(self, dir: Ino, names: impl IntoIterator<Item = Name>) -> Change {
        Change { dir: Some(dir), names: names.into_iter().collect(), ..self }
    }

    /// Whether a refusal with `code` means that another client may have won an exclusive creation:
    /// it has the name, the directory is gone, or the session has ended.
    pub fn loses_lock(&self, code: Code) -> bool {
        use Code::{Exists, Fenced, NotFound, SessionExpired, Stale};
        self.kind == ChangeKind::ExclusiveCreate
            && matches!(code, Exists | NotFound | Stale | Fenced | SessionExpired)
    }

    /// Whether the refusal of an earlier, acknowledged change with `code` cancels this one.
    pub fn is_cancelled_by(&self, refused: &Change, code: Code) -> bool {
        let is_inside = self.is_in(refused) && refused.kind == ChangeKind::ExclusiveCreate;
        let relies = self.kind == ChangeKind::Removal || refused.loses_lock(code);
        self.shares_inode(refused)
            || is_inside
            || self.shares_name(refused)
            || self.uid == refused.uid && relies
    }

    /// Whether both change the same inode, or one changes the directory of the other.
    pub fn is_adjacent(&self, other: &Change) -> bool {
        self.shares_inode(other) || self.is_in(other) || other.is_in(self)
    }

    fn shares_inode(&self, other: &Change) -> bool {
        self.inode.is_some() && self.inode == other.inode
    }

    fn is_in(&self, other: &Change) -> bool {
        self.dir.is_some() && self.dir == other.inode
    }

    fn shares_name(&self, other: &Change) -> bool {
        self.dir == other.dir && self.names.iter().any(|name| other.names.contains(name))
    }
}

/// How far a change has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has no local effect, and its caller waits for the server. Nothing follows it.
    Waiting,
    /// It is visible locally.
    Applied,
    /// A program has seen it succeed.
    Acknowledged,
    /// The server has replied.
    Answered,
}

/// Which earlier changes a change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Those that it depends on. Removals run concurrently, and so does the work under a lock. Only
    /// a lapse of the session can lose that, and the server ends the direct connection after one.
    Pipelined,
    /// Also its user's exclusive creations, for data that is sent outside the direct connection.
    AfterLocks,
    /// All of them, as after a failed attempt.
    Serial,
}

/// The unconfirmed changes in the order in which programs made them, each with a value of the shell.
#[derive(Debug)]
pub struct ChangeQueue<T> {
    records: BTreeMap<u64, Record<T>>,
}

/// The spans from acknowledged changes to their refusals, in the order of the refusals. They decide
/// about changes that were made within a span but enter the queue after it.
#[derive(Debug, Default)]
pub struct Fences {
    spans: Vec<Span>,
}

#[derive(Debug)]
struct Span {
    uid: u32,
    numbers: Range<u64>,
    /// It cancels every change, and not only removals.
    is_lost_lock: bool,
}

impl Fences {
    /// Adds the span from an exclusive creation to the news that it is lost.
    pub fn add_lost_lock(&mut self, uid: u32, numbers: Range<u64>) {
        self.add(Span { uid, numbers, is_lost_lock: true });
    }

    fn add(&mut self, mut span: Span) {
        let overlaps = |last: &mut Span| {
            (last.uid, last.is_lost_lock) == (span.uid, span.is_lost_lock)
                && span.numbers.start <= last.numbers.end
        };
        if let Some(last) = self.spans.pop_if(overlaps) {
            span.numbers.start = span.numbers.start.min(last.numbers.start);
        }
        self.spans.push(span);
        if self.spans.len() > SPANS_MAX {
            self.merge_oldest();
        }
    }

    /// Joins the oldest span that has a successor of its user and kind with that successor. Older
    /// changes stay cancelled, and so are those between the two. Spans of lost locks are joined
    /// last, because they concern open handles too.
    fn merge_oldest(&mut self) {
        let pair = |is_lost_lock: bool| {
            let mut first = BTreeMap::new();
            let mut spans =
                self.spans.iter().enumerate().filter(|(_, it)| it.is_lost_lock == is_lost_lock);
            spans.find_map(|(at, span)| Some((first.insert(span.uid, at)?, at)))
        };
        let older_half = pair(false).filter(|(_, later)| *later < SPANS_MAX / 2);
        if let Some((earlier, later)) = older_half.or_else(|| pair(true)).or_else(|| pair(false)) {
            let start = self.spans[earlier].numbers.start.min(self.spans[later].numbers.start);
            self.spans[later].numbers.start = start;
            self.spans.remove(earlier);
        }
    }

    /// Whether a change that a user made at `number` is cancelled.
    pub fn cancels(&self, uid: u32, kind: ChangeKind, number: u64) -> bool {
        let applies = |span: &Span| span.is_lost_lock || kind == ChangeKind::Removal;
        self.after(number)
            .any(|span| span.uid == uid && span.numbers.start <= number && applies(span))
    }

    /// A number from `start` on at which a user worked under a lost lock, if there is one.
    pub fn lost_lock_since(&self, uid: u32, start: u64) -> Option<u64> {
        let span = self.after(start).find(|span| span.uid == uid && span.is_lost_lock)?;
        Some(span.numbers.start.max(start))
    }

    /// Whether there has been a refusal after `number`.
    pub fn has_refusal_after(&self, number: u64) -> bool {
        self.after(number).next().is_some()
    }

    fn after(&self, number: u64) -> impl Iterator<Item = &Span> {
        self.spans.iter().rev().take_while(move |span| span.numbers.end > number)
    }
}

/// A queued change.
#[derive(Debug)]
pub struct Record<T> {
    /// The change.
    pub change: Change,
    /// How far it has come.
    pub stage: Stage,
    /// The value of the shell.
    pub value: T,
}

impl<T> Record<T> {
    fn precedes(&self, later: &Change, order: Order) -> bool {
        let own = &self.change;
        let is_relied_on = own.uid == later.uid
            && match own.kind {
                ChangeKind::Removal => false,
                ChangeKind::ExclusiveCreate if order == Order::AfterLocks => true,
                _ => later.kind == ChangeKind::Removal,
            };
        let is_overtaken =
            order == Order::Serial || later.is_adjacent(own) || later.shares_name(own);
        match self.stage {
            Stage::Waiting | Stage::Answered => false,
            Stage::Applied => is_overtaken,
            Stage::Acknowledged => is_overtaken || is_relied_on,
        }
    }
}

impl<T> Default for ChangeQueue<T> {
    fn default() -> ChangeQueue<T> {
        ChangeQueue { records: BTreeMap::new() }
    }
}

impl<T> ChangeQueue<T> {
    /// Appends a change. Its `number` is higher than all earlier ones.
    pub fn push(&mut self, number: u64, record: Record<T>) {
        self.records.insert(number, record);
    }

    /// A queued change.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut Record<T>> {
        self.records.get_mut(&number)
    }

    /// The queued changes with their numbers, in order.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = (u64, &Record<T>)> {
        self.records.iter().map(|(number, record)| (*number, record))
    }

    /// The changes that must be confirmed before this one starts, the latest first. One that another
    /// of them follows is left out.
    pub fn predecessors(&self, number: u64, order: Order) -> Vec<&Record<T>> {
        let Some(own) = self.records.get(&number) else { return Vec::new() };
        let mut found: Vec<&Record<T>> = Vec::new();
        for (_, earlier) in self.records.range(..number).rev() {
            let is_implied = |later: &&Record<T>| earlier.precedes(&later.change, Order::Pipelined);
            if earlier.precedes(&own.change, order) && !found.iter().any(is_implied) {
                found.push(earlier);
            }
        }
        found
    }

    /// The later changes that the refusal of this one with `code` cancels. Each of them counts as
    /// refused in turn. `since` are the numbers from the program's call until now.
    pub fn refuse(
        &mut self,
        number: u64,
        code: Code,
        since: Range<u64>,
        fences: &mut Fences,
    ) -> Vec<&mut T> {
        let refused = self.records.get(&number).filter(|own| own.stage == Stage::Acknowledged);
        let Some(refused) = refused.map(|record| record.change.clone()) else { return Vec::new() };
        let is_lost_lock = refused.loses_lock(code);
        fences.add(Span { uid: refused.uid, numbers: since.clone(), is_lost_lock });
        // A deferred create enters the queue after the calls that have begun to wait for it.
        let cancelled = self.records.range_mut(since).filter(|(at, record)| {
            let is_later = **at > number || record.stage == Stage::Waiting;
            is_later && record.change.is_cancelled_by(&refused, code)
        });
        cancelled.map(|(_, record)| &mut record.value).collect()
    }

    /// Removes a change that is confirmed, refused or abandoned.
    pub fn remove(&mut self, number: u64) -> Option<T> {
        self.records.remove(&number).map(|record| record.value)
    }
}

#[cfg(test)]
mod tests {
    use super::ChangeKind::{ExclusiveCreate, Removal, Update};
    use super::*;

    /// Acknowledged changes, each with its kind, user, inode, directory and name. The value of each
    /// is its number.
    fn queue(changes: &[(ChangeKind, u32, u64, u64, &str)]) -> ChangeQueue<u64> {
        let mut queue = ChangeQueue::default();
        for (number, (kind, uid, ino, dir, name)) in (1..).zip(changes) {
            let change = Change::new(*kind, *uid, Some(Ino(*ino)));
            let change = change.with_names(Ino(*dir), Name::new(name.as_bytes()));
            queue.push(number, Record { change, stage: Stage::Acknowledged, value: number });
        }
        queue
    }

    fn cancelled(queue: &mut ChangeQueue<u64>, number: u64, code: Code) -> Vec<u64> {
        let cancelled = queue.refuse(number, code, number..20, &mut Fences::default());
        cancelled.into_iter().map(|value| *value).collect()
    }

    fn before(queue: &ChangeQueue<u64>, number: u64, order: Order) -> Vec<u64> {
        queue.predecessors(number, order).iter().map(|record| record.value).collect()
    }

    #[test]
    fn refusal_cancels_changes_of_its_inode_and_the_removals_of_its_user() {
        let mut queue = queue(&[
            (Removal, 7, 9, 1, "earlier"),
            (Update, 7, 10, 1, "file.gz"),
            (Update, 8, 10, 1, "renamed"),
            (Removal, 7, 11, 2, "file"),
            (Removal, 8, 12, 1, "theirs"),
            (Update, 7, 13, 1, "next"),
        ]);
        assert_eq!(cancelled(&mut queue, 2, Code::NoSpace), [3, 4]);
        assert_eq!(cancelled(&mut queue, 2, Code::Exists), [3, 4]);
    }

    #[test]
    fn loser_of_an_exclusive_creation_is_fenced() {
        let mut queue = queue(&[
            (ExclusiveCreate, 7, 10, 1, "lock"),
            (Update, 7, 11, 2, "work"),
            (Update, 8, 12, 10, "inside"),
            (Update, 8, 13, 1, "theirs"),
        ]);
        assert_eq!(cancelled(&mut queue, 1, Code::NoSpace), [3]);
        assert_eq!(cancelled(&mut queue, 1, Code::Exists), [2, 3]);
        assert!(before(&queue, 2, Order::Pipelined).is_empty());
        assert_eq!(before(&queue, 2, Order::AfterLocks), [1]);
        assert!(before(&queue, 4, Order::AfterLocks).is_empty());
        assert_eq!(before(&queue, 4, Order::Serial), [3, 2]);
    }

    #[test]
    fn fences_cancel_what_was_made_between_a_change_and_its_refusal() {
        let (mut queue, mut fences) =
            (queue(&[(ExclusiveCreate, 7, 10, 1, "a")]), Fences::default());
        let refusals = [(Code::Exists, 1..3), (Code::NoSpace, 4..6), (Code::NoSpace, 5..7)];
        for (code, since) in refusals.into_iter().chain([(Code::Exists, 8..10)]) {
            queue.refuse(1, code, since, &mut fences);
        }
        let cancelled =
            |uid, kind| Vec::from_iter((0..12).filter(|at| fences.cancels(uid, kind, *at)));
        assert_eq!(cancelled(7, Update), [1, 2, 8, 9]);
        assert_eq!(cancelled(7, Removal), [1, 2, 4, 5, 6, 8, 9]);
        assert_eq!(cancelled(8, Removal), [0; 0]);
        assert_eq!([3, 9, 10].map(|at| fences.lost_lock_since(7, at)), [Some(8), Some(9), None]);
        assert!(fences.has_refusal_after(9) && !fences.has_refusal_after(10));
    }

    #[test]
    fn fences_take_bounded_space_and_forget_no_lost_lock() {
        let mut fences = Fences::default();
        let starts = (0..3 * SPANS_MAX as u64).map(|number| 10 * number);
        starts.clone().for_each(|at| fences.add_lost_lock(7, at..at + 1));
        assert_eq!(fences.spans.len(), SPANS_MAX);
        assert!(starts.clone().all(|at| fences.cancels(7, Update, at)));
        assert!(!fences.cancels(7, Update, starts.clone().next_back().unwrap() - 1));
    }

    #[test]
    fn refused_create_cancels_a_removal_that_waited_while_it_was_deferred() {
        let mut queue = queue(&[
            (Removal, 7, 9, 1, "before"),
            (Removal, 7, 11, 1, "after"),
            (ExclusiveCreate, 7, 10, 1, "lock"),
        ]);
        [1, 2].into_iter().for_each(|at| queue.get_mut(at).unwrap().stage = Stage::Waiting);
        assert_eq!(queue.refuse(3, Code::Exists, 2..4, &mut Fences::default()), [&mut 2]);
    }

    #[test]
    fn removal_follows_earlier_writes_but_no_other_removal() {
        let queue = queue(&[
            (Update, 7, 10, 1, "a"),
            (Update, 7, 10, 1, "b"),
            (Update, 7, 11, 1, "c"),
            (Update, 8, 12, 1, "d"),
            (Removal, 7, 13, 1, "e"),
            (Removal, 7, 14, 1, "f"),
            (ExclusiveCreate, 7, 15, 1, "e"),
        ]);
        assert_eq!(before(&queue, 6, Order::Pipelined), [3, 2]);
        assert_eq!(before(&queue, 7, Order::Pipelined), [5], "the removal of its name");
    }

    #[test]
    fn change_of_a_directory_follows_the_changes_inside_it() {
        let queue = queue(&[
            (ExclusiveCreate, 7, 10, 1, "dir"),
            (Update, 8, 11, 10, "a"),
            (Removal, 8, 12, 10, "b"),
            (Update, 9, 10, 1, ""),
        ]);
        assert_eq!(before(&queue, 2, Order::Pipelined), [1]);
        assert_eq!(before(&queue, 4, Order::Pipelined), [3]);
    }

    #[test]
    fn only_an_acknowledged_change_cancels_others() {
        let mut queue = queue(&[(Update, 7, 10, 1, "a"), (Removal, 7, 11, 1, "b")]);
        for stage in [Stage::Waiting, Stage::Applied, Stage::Answered] {
            queue.get_mut(1).unwrap().stage = stage;
            assert!(before(&queue, 2, Order::Pipelined).is_empty());
            assert_eq!(
                before(&queue, 2, Order::Serial).len(),
                usize::from(stage == Stage::Applied)
            );
            assert!(cancelled(&mut queue, 1, Code::NoSpace).is_empty());
        }
    }
}
