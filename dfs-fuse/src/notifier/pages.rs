//! The queue of page cache invalidations, without I/O. Dropping a page waits for any request that
//! holds it, so each inode gets its own thread and one blocked file cannot delay another.

use super::queue::Done;
use dfs_core::Ino;
use dfs_core::range::Range;
use std::collections::{HashMap, VecDeque};

/// Maximum number of threads. Further inodes wait for one of them.
const THREADS: usize = 1024;

/// The pending page invalidations of all inodes.
#[derive(Default)]
pub struct Pages {
    inodes: HashMap<Ino, Inode>,
    /// The inodes that have no thread yet, oldest first.
    backlog: VecDeque<Ino>,
    closed: bool,
}

/// An inode that has an invalidation thread or waits for one.
#[derive(Default)]
struct Inode {
    /// The next range to drop; `waiting` holds its callbacks.
    next: Option<Range>,
    waiting: Vec<Done>,
    /// The callbacks of the range being dropped.
    dropping: Vec<Done>,
}

/// The result of adding a range.
pub enum AddOutcome {
    /// The caller starts the thread of this inode.
    First,
    /// A running thread will handle it.
    Queued,
    /// The queue is closed.
    Refused(Done),
}

impl Pages {
    /// Adds a range to drop. It is merged with the pending range, including any gap between them.
    pub fn add(&mut self, ino: Ino, range: Range, done: Done) -> AddOutcome {
        if self.closed {
            return AddOutcome::Refused(done);
        }
        let is_new = !self.inodes.contains_key(&ino);
        let may_start = self.inodes.len() - self.backlog.len() < THREADS;
        self.backlog.extend((is_new && !may_start).then_some(ino));
        let inode = self.inodes.entry(ino).or_default();
        let next = inode.next.get_or_insert(range);
        *next = Range::new(range.start.min(next.start), range.end.max(next.end));
        inode.waiting.push(done);
        if is_new && may_start { AddOutcome::First } else { AddOutcome::Queued }
    }

    /// The next range for the thread of `ino`, which moves on to a waiting inode when its own has
    /// none. On `None`, the thread exits.
    pub fn take(&mut self, mut ino: Ino) -> Option<(Ino, Range)> {
        loop {
            let inode = self.inodes.get_mut(&ino)?;
            if let Some(range) = inode.next.take() {
                inode.dropping = std::mem::take(&mut inode.waiting);
                return Some((ino, range));
            }
            self.inodes.remove(&ino);
            ino = self.backlog.pop_front()?;
        }
    }

    /// Completes the range taken last and returns its callbacks.
    pub fn dropped(&mut self, ino: Ino) -> Vec<Done> {
        self.inodes
            .get_mut(&ino)
            .map(|inode| std::mem::take(&mut inode.dropping))
            .unwrap_or_default()
    }

    /// Removes an inode whose thread could not start, and returns its callbacks.
    pub fn abandon(&mut self, ino: Ino) -> Vec<Done> {
        self.inodes.remove(&ino).map(Inode::all).unwrap_or_default()
    }

    /// Closes the queue after the unmount and returns all callbacks.
    pub fn close(&mut self) -> Vec<Done> {
        self.closed = true;
        self.backlog.clear();
        self.inodes.drain().flat_map(|(_, inode)| inode.all()).collect()
    }
}

impl Inode {
    fn all(mut self) -> Vec<Done> {
        self.dropping.append(&mut self.waiting);
        self.dropping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(pages: &mut Pages, ino: u64, start: u64, end: u64) -> AddOutcome {
        pages.add(Ino(ino), Range::new(start, end), Box::new(|| {}))
    }

    #[test]
    fn pages_of_an_inode_are_dropped_by_one_thread_until_none_is_left() {
        let mut pages = Pages::default();
        assert!(matches!(add(&mut pages, 7, 9, 12), AddOutcome::First));
        assert!(matches!(add(&mut pages, 7, 5, 7), AddOutcome::Queued));
        assert!(
            matches!(add(&mut pages, 8, 0, 1), AddOutcome::First),
            "each file has its own thread"
        );
        assert_eq!(pages.take(Ino(7)), Some((Ino(7), Range::new(5, 12))));
        assert!(matches!(add(&mut pages, 7, 1, 2), AddOutcome::Queued));
        assert_eq!(pages.dropped(Ino(7)).len(), 2, "callbacks added before the drop began");
        assert_eq!(pages.take(Ino(7)), Some((Ino(7), Range::new(1, 2))));
        assert_eq!(pages.dropped(Ino(7)).len(), 1);
        assert_eq!(pages.take(Ino(7)), None);
        assert!(matches!(add(&mut pages, 7, 1, 2), AddOutcome::First));
    }

    #[test]
    fn regression_pages_of_more_inodes_than_threads_are_all_dropped() {
        let (mut pages, count) = (Pages::default(), 10 * THREADS as u64);
        let is_first = |ino: &u64| matches!(add(&mut pages, *ino, 0, 1), AddOutcome::First);
        let threads = Vec::from_iter((0..count).filter(is_first));
        assert_eq!(threads.len(), THREADS);
        let mut dropped = Vec::new();
        for mut ino in threads.into_iter().map(Ino) {
            while let Some((next, _)) = pages.take(ino) {
                ino = next;
                assert_eq!(pages.dropped(ino).len(), 1);
                dropped.push(ino.0);
            }
        }
        dropped.sort_unstable();
        assert_eq!(dropped, Vec::from_iter(0..count));
        assert!(matches!(add(&mut pages, 0, 0, 1), AddOutcome::First));
    }

    #[test]
    fn page_queue_is_bounded_and_can_be_closed() {
        let mut pages = Pages::default();
        for ino in 0..THREADS as u64 {
            assert!(matches!(add(&mut pages, ino, 0, 1), AddOutcome::First));
        }
        assert!(matches!(add(&mut pages, u64::MAX, 0, 1), AddOutcome::Queued));
        assert!(matches!(add(&mut pages, 0, 0, 1), AddOutcome::Queued));
        assert_eq!(pages.abandon(Ino(0)).len(), 2);
        pages.take(Ino(1));
        assert_eq!(pages.close().len(), THREADS, "includes the running and the waiting drop");
        assert!(matches!(add(&mut pages, 1, 0, 1), AddOutcome::Refused(_)));
    }
}
