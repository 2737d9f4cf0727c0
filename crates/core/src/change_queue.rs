//! The order of a client's unconfirmed changes, and the changes that a refusal cancels
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A program acts on the success of its calls: `gzip` removes its input once it has closed its
//! output. If the server refuses a change that the client has acknowledged, no queued change that
//! may rely on it takes effect. Changes that enter the queue after the refusal are not affected.

use crate::name::Name;
use crate::{Code, Ino};
use std::collections::BTreeMap;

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
    /// The directory of `names`.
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

    /// Whether the refusal of an earlier, acknowledged change with `code` cancels this one.
    pub fn is_cancelled_by(&self, refused: &Change, code: Code) -> bool {
        let lost_lock = refused.kind == ChangeKind::ExclusiveCreate && code == Code::Exists;
        self.builds_on(refused)
            || self.uid == refused.uid && (self.kind == ChangeKind::Removal || lost_lock)
    }

    /// Whether this change may start only after an earlier, acknowledged one has succeeded.
    /// Removals run concurrently, and so does the work under a lock: only a lapse of the session
    /// can lose that, and [`Order::Serial`] applies after a lapse.
    fn must_follow(&self, earlier: &Change) -> bool {
        let removes = |change: &Change| change.kind == ChangeKind::Removal;
        self.builds_on(earlier) || self.uid == earlier.uid && removes(self) && !removes(earlier)
    }

    fn builds_on(&self, earlier: &Change) -> bool {
        let is_inside = self.dir == earlier.inode && earlier.kind == ChangeKind::ExclusiveCreate;
        earlier.inode.is_some() && (self.inode == earlier.inode || is_inside)
            || self.shares_name(earlier)
    }

    fn shares_name(&self, other: &Change) -> bool {
        self.dir == other.dir && self.names.iter().any(|name| other.names.contains(name))
    }
}

/// Which earlier changes a change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Those that it depends on.
    Pipelined,
    /// All acknowledged ones, as after a failed attempt.
    Serial,
}

/// The unconfirmed changes in the order in which programs made them, each with a value of the shell.
#[derive(Debug)]
pub struct ChangeQueue<T> {
    last: u64,
    records: BTreeMap<u64, Record<T>>,
}

#[derive(Debug)]
struct Record<T> {
    change: Change,
    /// A program has seen it succeed.
    is_acknowledged: bool,
    value: T,
}

impl<T> Record<T> {
    fn precedes(&self, later: &Change, order: Order) -> bool {
        self.is_acknowledged && (order == Order::Serial || later.must_follow(&self.change))
            || later.shares_name(&self.change)
    }
}

impl<T> Default for ChangeQueue<T> {
    fn default() -> ChangeQueue<T> {
        ChangeQueue { last: 0, records: BTreeMap::new() }
    }
}

impl<T> ChangeQueue<T> {
    /// Appends a change that is not acknowledged yet. Returns its number, which is never 0.
    pub fn push(&mut self, change: Change, value: T) -> u64 {
        self.last += 1;
        self.records.insert(self.last, Record { change, is_acknowledged: false, value });
        self.last
    }

    /// Records that a program has seen the change succeed.
    pub fn acknowledge(&mut self, number: u64) {
        self.records.entry(number).and_modify(|record| record.is_acknowledged = true);
    }

    /// A queued change and its value.
    pub fn get_mut(&mut self, number: u64) -> Option<(&Change, &mut T)> {
        self.records.get_mut(&number).map(|record| (&record.change, &mut record.value))
    }

    /// The changes that must be confirmed before this one starts, the latest first. One that another
    /// of them follows is left out.
    pub fn predecessors(&self, number: u64, order: Order) -> Vec<&T> {
        let Some(own) = self.records.get(&number) else { return Vec::new() };
        let mut found: Vec<&Record<T>> = Vec::new();
        for (_, earlier) in self.records.range(..number).rev() {
            let is_implied = |later: &&Record<T>| earlier.precedes(&later.change, Order::Pipelined);
            if earlier.precedes(&own.change, order) && !found.iter().any(is_implied) {
                found.push(earlier);
            }
        }
        found.into_iter().map(|record| &record.value).collect()
    }

    /// The later changes that the refusal of this one with `code` cancels. Each of them counts as
    /// refused in turn.
    pub fn cancelled_by(&mut self, number: u64, code: Code) -> Vec<&mut T> {
        let refused = self.records.get(&number).filter(|record| record.is_acknowledged);
        let Some(refused) = refused.map(|record| record.change.clone()) else { return Vec::new() };
        let later = self.records.range_mut(number + 1..).map(|(_, record)| record);
        let cancelled = later.filter(|record| record.change.is_cancelled_by(&refused, code));
        cancelled.map(|record| &mut record.value).collect()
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
            queue.push(change.with_names(Ino(*dir), Name::new(name.as_bytes())), number);
            queue.acknowledge(number);
        }
        queue
    }

    fn cancelled(queue: &mut ChangeQueue<u64>, number: u64, code: Code) -> Vec<u64> {
        queue.cancelled_by(number, code).into_iter().map(|value| *value).collect()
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
        assert_eq!(cancelled(&mut queue, 1, Code::Exists), [2, 3]);
        assert_eq!(cancelled(&mut queue, 1, Code::NoSpace), [3]);
        assert!(queue.predecessors(2, Order::Pipelined).is_empty());
        assert_eq!(queue.predecessors(2, Order::Serial), [&1]);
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
        assert_eq!(queue.predecessors(6, Order::Pipelined), [&3, &2]);
        assert_eq!(queue.predecessors(7, Order::Pipelined), [&5], "the removal of its name");
    }

    #[test]
    fn change_that_its_caller_awaits_cancels_and_delays_nothing() {
        let mut queue = ChangeQueue::default();
        let first = queue.push(Change::new(Update, 7, Some(Ino(10))), 1);
        let second = queue.push(Change::new(Removal, 7, None), 2);
        assert!(queue.predecessors(second, Order::Serial).is_empty());
        assert!(queue.cancelled_by(first, Code::NoSpace).is_empty());
        queue.acknowledge(first);
        assert_eq!(queue.predecessors(second, Order::Pipelined), [&1]);
        queue.remove(first);
        assert!(queue.predecessors(second, Order::Serial).is_empty());
    }
}
