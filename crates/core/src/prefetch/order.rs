//! Recognizes the order in which a program reads files.

use super::{CachedTree, Read};
use crate::Ino;
use crate::attr::Kind;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of listing entries in one scan.
const SCAN_MAX: usize = 1024;
/// A longer listing is not searched for the next names.
const SORTED_MAX: usize = 64 * 1024;
/// Number of predicted reads, and how many of them a program may skip and still be in order.
const PREDICTED_MAX: usize = 32;
const SKIPPED_MAX: usize = 2;
/// Bounds of the score of a program that reads in order.
const SCORE_MIN: u32 = 2;
const SCORE_MAX: u32 = 8;

/// An order of files.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// Depth first, as the directories list them: `tar`, `grep -r`.
    Listings,
    /// By the bytes of their names, within a directory: `diff -r`, `rsync`, `cat *`.
    Names,
}

impl Order {
    /// The first `count` files after a read that `choose` accepts.
    pub(super) fn next<R>(
        self,
        tree: &impl CachedTree,
        read: Read,
        count: usize,
        choose: impl Fn(Ino) -> Option<R>,
    ) -> Vec<R> {
        match self {
            Order::Listings => files_after(tree, read).filter_map(choose).take(count).collect(),
            Order::Names => {
                names_after(tree, read).into_iter().filter_map(choose).take(count).collect()
            }
        }
    }
}

/// How well an order explains the recent reads.
#[derive(Debug)]
pub(super) struct Prediction {
    order: Order,
    next: VecDeque<Ino>,
    /// Rises with each predicted read and falls with each other one.
    score: u32,
}

impl Prediction {
    pub(super) fn new(order: Order) -> Prediction {
        Prediction { order, next: VecDeque::new(), score: 0 }
    }

    /// The order, if the program follows it.
    pub(super) fn order(&self) -> Option<Order> {
        (self.score >= SCORE_MIN).then_some(self.order)
    }

    /// Records a read. Only those of files that are `is_cold` are recorded.
    pub(super) fn score(
        &mut self,
        tree: &impl CachedTree,
        read: Read,
        is_cold: impl Fn(Ino) -> bool,
    ) {
        match self.next.iter().take(SKIPPED_MAX + 1).position(|ino| *ino == read.ino) {
            Some(position) => {
                self.score = SCORE_MAX.min(self.score + 1);
                self.next.drain(..=position);
            }
            None => {
                self.score = self.score.saturating_sub(2);
                self.next.clear();
            }
        }
        if self.next.is_empty() {
            let count = if self.score == 0 { SKIPPED_MAX + 1 } else { PREDICTED_MAX };
            self.next =
                self.order.next(tree, read, count, |ino| is_cold(ino).then_some(ino)).into();
        }
    }
}

/// A listing and the index of its next entry.
struct Cursor<T: CachedTree> {
    dir: Ino,
    items: Arc<Vec<T::Entry>>,
    next: usize,
}

impl<T: CachedTree> Cursor<T> {
    fn after(tree: &T, dir: Ino, ino: Ino) -> Option<Cursor<T>> {
        let items = tree.listing(dir)?;
        let next = items.iter().position(|item| T::describe(item).1 == ino)? + 1;
        Some(Cursor { dir, items, next })
    }
}

/// The files that follow a read in a depth-first walk of the cached listings.
fn files_after<T: CachedTree>(tree: &T, read: Read) -> impl Iterator<Item = Ino> {
    let mut stack = Vec::from_iter(Cursor::after(tree, read.dir, read.ino));
    let step = move || {
        let cursor = stack.last_mut()?;
        let Some((_, ino, kind)) = cursor.items.get(cursor.next).map(T::describe) else {
            let dir = stack.pop()?.dir;
            if stack.is_empty() {
                stack.extend(tree.parent(dir).and_then(|parent| Cursor::after(tree, parent, dir)));
            }
            return Some(None);
        };
        cursor.next += 1;
        if kind == Kind::Directory {
            stack.extend(tree.listing(ino).map(|items| Cursor { dir: ino, items, next: 0 }));
        }
        Some((kind == Kind::File).then_some(ino))
    };
    std::iter::from_fn(step).take(SCAN_MAX).flatten()
}

/// The files in the directory of a read, starting after it.
pub(super) fn files_around<T: CachedTree>(tree: &T, read: Read) -> Vec<Ino> {
    let Some(cursor) = Cursor::after(tree, read.dir, read.ino) else { return Vec::new() };
    let (before, after) = cursor.items.split_at(cursor.next);
    let items = after.iter().chain(before).take(SCAN_MAX);
    items.map(T::describe).filter(|item| item.2 == Kind::File).map(|item| item.1).collect()
}

/// The files of its directory whose names follow that of a read.
fn names_after<T: CachedTree>(tree: &T, read: Read) -> Vec<Ino> {
    let cursor = Cursor::after(tree, read.dir, read.ino).filter(|it| it.items.len() <= SORTED_MAX);
    let Some(Cursor { items, next, .. }) = cursor else { return Vec::new() };
    let own = T::describe(&items[next - 1]).0;
    let later = items.iter().map(T::describe).filter(|it| it.2 == Kind::File && it.0 > own);
    let mut later = Vec::from_iter(later.map(|(name, ino, _)| (name, ino)));
    if later.len() > SCAN_MAX {
        later.select_nth_unstable(SCAN_MAX);
        later.truncate(SCAN_MAX);
    }
    later.sort_unstable();
    later.into_iter().map(|(_, ino)| ino).collect()
}
