//! The work queue of paths. A directory comes before its contents, except for a step that removes
//! it or restricts access to it, which comes after them. No path is in flight twice.

use crate::time::BootTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The waiting and in-flight paths.
#[derive(Debug, Default)]
pub struct Queue {
    waiting: BTreeMap<Vec<u8>, Wait>,
    /// The waiting paths that are blocked only by their due time.
    order: BTreeSet<(BootTime, Vec<u8>)>,
    /// For each path, the paths that wait for it.
    dependents: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// The in-flight paths, each with a pending repeat if any.
    in_flight: BTreeMap<Vec<u8>, Option<Wait>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wait {
    due: BootTime,
    /// Process it after all paths below it.
    last: bool,
    /// The time beyond which it cannot be postponed, once it has been.
    latest: Option<BootTime>,
}

impl Queue {
    /// Schedules a path for `due`, even if it is already waiting or in flight. `last`: process it
    /// after all paths below it.
    pub fn add(&mut self, path: &[u8], due: BootTime, last: bool) {
        self.insert(path, Wait { due, last, latest: None });
    }

    /// Like [`add`](Queue::add), but repeated calls delay a path by at most `max`.
    pub fn postpone(&mut self, path: &[u8], due: BootTime, max: Duration) {
        let latest = self.waiting.get(path).and_then(|wait| wait.latest).unwrap_or(due + max);
        self.insert(path, Wait { due: due.min(latest), last: false, latest: Some(latest) });
    }

    fn insert(&mut self, path: &[u8], wait: Wait) {
        let Wait { due, last, .. } = wait;
        if let Some(again) = self.in_flight.get_mut(path) {
            *again = Some(wait);
            return;
        }
        if let Some(before) = self.waiting.insert(path.to_vec(), wait) {
            self.order.remove(&(before.due, path.to_vec()));
        }
        self.order.insert((due, path.to_vec()));
        if last {
            // The paths below it no longer wait for it.
            self.release(path);
        }
    }

    fn release(&mut self, path: &[u8]) {
        for behind in self.dependents.remove(path).unwrap_or_default() {
            if let Some(wait) = self.waiting.get(&behind) {
                self.order.insert((wait.due, behind));
            }
        }
    }

    /// Takes the next due and unblocked path, with its `last` flag. It is in flight until
    /// [`Queue::done`].
    pub fn begin(&mut self, now: BootTime) -> Option<(Vec<u8>, bool)> {
        while let Some((due, _)) = self.order.first()
            && *due <= now
        {
            let (_, path) = self.order.pop_first()?;
            match self.prerequisite(&path) {
                Some(first) => self.dependents.entry(first).or_default().push(path),
                None => {
                    let last = self.waiting.remove(&path).is_some_and(|wait| wait.last);
                    self.in_flight.insert(path.clone(), None);
                    return Some((path, last));
                }
            }
        }
        None
    }

    /// Completes an in-flight path.
    pub fn done(&mut self, path: &[u8]) {
        let again = self.in_flight.remove(path).flatten();
        self.release(path);
        if let Some(wait) = again {
            self.add(path, wait.due, wait.last);
        }
    }

    /// Also claims `other` for the in-flight `path`, with both subtrees, until [`Queue::done`].
    /// Returns false if any part of them is already in flight.
    pub fn take(&mut self, path: &[u8], other: &[u8]) -> bool {
        let is_busy = |path: &[u8]| self.in_flight.contains_key(path);
        let has_busy = |dir: &[u8]| self.in_flight.range(below(dir)).next().is_some();
        let is_free =
            !is_busy(other) && !above(other).any(is_busy) && !has_busy(path) && !has_busy(other);
        if is_free {
            self.in_flight.insert(other.to_vec(), None);
        }
        is_free
    }

    /// When the next path is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.order.first().map(|(due, _)| *due)
    }

    /// Paths that are not done.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.len()
    }

    /// Whether all are done.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A path that must be completed before `path`.
    fn prerequisite(&self, path: &[u8]) -> Option<Vec<u8>> {
        let is_first = |above: &[u8]| {
            self.in_flight.contains_key(above)
                || self.waiting.get(above).is_some_and(|wait| !wait.last)
        };
        let above = above(path).find(|above| is_first(above));
        if above.is_some() || !self.waiting.get(path).is_some_and(|wait| wait.last) {
            return above.map(<[u8]>::to_vec);
        }
        let below = below(path);
        let waiting = self.waiting.range(below.clone()).next().map(|(path, _)| path);
        waiting.or_else(|| self.in_flight.range(below).next().map(|(path, _)| path)).cloned()
    }
}

/// The ancestors of a path, outermost first.
pub fn above(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| &path[..at])
}

/// Whether a path is inside of a directory.
pub fn is_below(path: &[u8], dir: &[u8]) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with(b"/"))
}

/// The key range of all paths below a directory, or of all paths if `dir` is empty.
pub fn below(dir: &[u8]) -> std::ops::Range<Vec<u8>> {
    match dir {
        b"" => Vec::new()..vec![u8::MAX; 4],
        // The byte after a slash.
        dir => [dir, b"/"].concat()..[dir, b"0"].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(Duration::ZERO);

    fn next(queue: &mut Queue) -> String {
        queue.begin(NOW).map_or_else(String::new, |(path, _)| String::from_utf8(path).unwrap())
    }

    fn queue(paths: &[(&str, bool)]) -> Queue {
        let mut queue = Queue::default();
        for (path, last) in paths {
            queue.add(path.as_bytes(), NOW, *last);
        }
        queue
    }

    #[test]
    fn queue_has_a_directory_before_what_is_in_it() {
        let mut queue = queue(&[("a/b/c", false), ("a", false), ("a-b", false)]);
        assert_eq!([next(&mut queue), next(&mut queue), next(&mut queue)], ["a", "a-b", ""]);
        queue.done(b"a");
        assert_eq!(next(&mut queue), "a/b/c");
    }

    #[test]
    fn queue_claims_both_subtrees_for_a_rename() {
        let mut queue = queue(&[("a", false), ("b/x", false), ("c", false)]);
        assert_eq!([next(&mut queue), next(&mut queue), next(&mut queue)], ["a", "b/x", "c"]);
        assert!(!queue.take(b"a", b"b"), "a child is in flight");
        assert!(!queue.take(b"a", b"c/x"), "its parent is in flight");
        queue.done(b"b/x");
        assert!(queue.take(b"a", b"b"));
        for path in ["a/x", "b", "b/x", "b-x"] {
            queue.add(path.as_bytes(), NOW, false);
        }
        assert_eq!([next(&mut queue), next(&mut queue)], ["b-x", ""]);
        queue.done(b"b");
        assert_eq!([next(&mut queue), next(&mut queue)], ["b", ""]);
        queue.done(b"a");
        assert_eq!(next(&mut queue), "a/x");
    }

    #[test]
    fn queue_orders_last_paths_after_their_children() {
        let mut queue = queue(&[("a", true), ("a/b", true), ("a/b/c", false)]);
        assert_eq!([next(&mut queue), next(&mut queue)], ["a/b/c", ""]);
        // Changing a path's order while others wait for it must not deadlock.
        queue.add(b"a/b", NOW, false);
        queue.done(b"a/b/c");
        assert_eq!([next(&mut queue), next(&mut queue)], ["a/b", ""]);
        queue.done(b"a/b");
        assert_eq!(next(&mut queue), "a");
        queue.done(b"a");
        assert!(queue.is_empty() && queue.next_deadline().is_none());
    }

    #[test]
    fn queue_unblocks_children_when_the_parent_becomes_last() {
        let mut queue = queue(&[("a", false), ("a/b", false)]);
        assert_eq!(next(&mut queue), "a");
        queue.add(b"a", NOW + Duration::from_secs(1), false);
        queue.done(b"a");
        assert_eq!(next(&mut queue), "");
        queue.add(b"a", NOW, true);
        assert_eq!(next(&mut queue), "a/b");
        queue.done(b"a/b");
        assert_eq!(next(&mut queue), "a");
    }

    #[test]
    fn queue_deduplicates_paths_and_repeats_after_completion() {
        let mut queue = queue(&[("a", false), ("a", false)]);
        assert_eq!([next(&mut queue), next(&mut queue)], ["a", ""]);
        queue.add(b"a", NOW, false);
        assert_eq!((next(&mut queue).as_str(), queue.len()), ("", 1));
        queue.done(b"a");
        assert_eq!(next(&mut queue), "a");
    }

    #[test]
    fn queue_bounds_the_delay_of_a_path_that_is_postponed_constantly() {
        let (mut queue, second) = (Queue::default(), Duration::from_secs(1));
        for n in 1..10 {
            queue.postpone(b"a", NOW + second * n, second * 3);
            assert_eq!(queue.next_deadline(), Some(NOW + second * n.min(4)));
        }
    }

    #[test]
    fn queue_waits_until_a_path_is_due() {
        let mut queue = Queue::default();
        let later = NOW + Duration::from_secs(1);
        queue.add(b"a", later, false);
        assert_eq!((queue.begin(NOW), queue.next_deadline()), (None, Some(later)));
        assert_eq!(queue.begin(later), Some((b"a".to_vec(), false)));
    }
}
