//! Tests of the selection of files, on a model of a cached tree.

use super::*;
use std::collections::BTreeSet;

const ROOT: Ino = Ino(1);
/// The inode numbers of the files of directory `n` start at `n * FILES_MAX`.
const FILES_MAX: u64 = 100_000;

/// A root with the directories from 2 on, which have `files` files each.
struct Tree {
    dirs: u64,
    files: u64,
    cached: BTreeSet<Ino>,
}

fn size(ino: Ino) -> u64 {
    1000 + ino.0 * 7919 % 30_000
}

impl CachedTree for Tree {
    type Entry = (String, Ino, Kind);

    fn describe((name, ino, kind): &Self::Entry) -> (&[u8], Ino, Kind) {
        (name.as_bytes(), *ino, *kind)
    }

    fn read_ahead(&self) -> u64 {
        0
    }

    fn listing(&self, dir: Ino) -> Option<Arc<Vec<Self::Entry>>> {
        // The names have the reverse order of the listing.
        let item = |n, kind| (format!("{:020}", u64::MAX - n), Ino(n), kind);
        Some(Arc::new(match dir {
            ROOT => (2..2 + self.dirs).map(|n| item(n, Kind::Directory)).collect(),
            _ => (0..self.files).map(|n| item(dir.0 * FILES_MAX + n, Kind::File)).collect(),
        }))
    }

    fn parent(&self, _: Ino) -> Option<Ino> {
        Some(ROOT)
    }

    fn uncached_size(&self, ino: Ino) -> Option<u64> {
        (!self.cached.contains(&ino)).then(|| size(ino))
    }
}

struct Model {
    tree: Tree,
    history: ReadHistory,
    now: BootTime,
    misses: usize,
    selections: usize,
    /// The costs of the files read, and of the other files fetched.
    used: u64,
    wasted: u64,
}

impl Model {
    fn new(dirs: u64, files: u64) -> Model {
        let (tree, history) =
            (Tree { dirs, files, cached: BTreeSet::new() }, ReadHistory::default());
        let now = BootTime::default();
        Model { tree, history, now, misses: 0, selections: 0, used: 0, wasted: 0 }
    }

    /// Reads file `n` of directory `dir`, both from 0, for the first time.
    fn read(&mut self, dir: u64, n: u64) {
        let (dir, ino) = (Ino(2 + dir), Ino((2 + dir) * FILES_MAX + n));
        let is_miss = self.tree.cached.insert(ino);
        self.misses += usize::from(is_miss);
        self.used += FILE_COST + size(ino);
        self.wasted -= if is_miss { 0 } else { FILE_COST + size(ino) };
        if is_miss || self.history.is_unread(ino) {
            let chosen =
                self.history.read(self.now, &self.tree, Read { dir, ino, size: size(ino) });
            self.selections += usize::from(!chosen.is_empty());
            for ino in chosen {
                assert!(self.tree.cached.insert(ino), "{ino} is fetched twice");
                self.wasted += FILE_COST + size(ino);
            }
        }
        assert!(self.wasted <= 2 * self.used, "{} for {}", self.wasted, self.used);
    }
}

#[test]
fn directory_read_in_order_is_fetched_before_it_is_read() {
    let mut model = Model::new(1, 100);
    (0..100).for_each(|n| model.read(0, n));
    assert_eq!((model.misses, model.wasted), (READ_MIN as usize, 0));
    assert!(model.selections <= 12, "{}", model.selections);
}

#[test]
fn directory_read_in_the_order_of_its_names_is_fetched_before_it_is_read() {
    let mut model = Model::new(1, 2000);
    (0..2000).rev().for_each(|n| model.read(0, n));
    assert_eq!((model.misses, model.wasted), (READ_MIN as usize, 0));
}

#[test]
fn tree_read_in_order_is_fetched_across_directories() {
    for (dirs, files) in [(50, 14), (200, 1)] {
        let mut model = Model::new(dirs, files);
        for dir in 0..dirs {
            (0..files).for_each(|n| model.read(dir, n));
            assert!(model.wasted <= AHEAD_MIN);
        }
        assert_eq!((model.misses, model.wasted), (READ_MIN as usize, 0));
    }
}

#[test]
fn directories_read_in_another_order_are_prefetched_from_their_first_read() {
    let mut model = Model::new(10, 41);
    let mut misses = |dir| {
        let before = model.misses;
        (1..=41).for_each(|n| model.read(dir, n * 17 % 41));
        model.misses - before
    };
    let [first, second, third] = [7, 2, 5].map(&mut misses);
    assert!(first <= 12 && second <= 3 && third <= 3, "{first}, {second}, {third}");
}

#[test]
fn useless_prefetches_are_bounded() {
    let mut model = Model::new(1, 2000);
    (0..100).for_each(|n| model.read(0, n * 777 % 2000));
    assert!(model.wasted > 0);
}

#[test]
fn one_file_per_directory_prefetches_nothing() {
    let mut model = Model::new(100, 20);
    (0..100).for_each(|dir| model.read(dir, 0));
    assert_eq!(model.selections, 0);
}

#[test]
fn skipped_files_do_not_block_prefetching() {
    let mut model = Model::new(20, 400);
    // The program skips most of the files that were prefetched for it.
    (0..20).for_each(|dir| (0..150).for_each(|n| model.read(dir, n)));
    assert!(model.misses <= 20 * 5, "{}", model.misses);
}

#[test]
fn rereads_of_one_file_and_reads_with_pauses_prefetch_nothing() {
    let mut model = Model::new(1, 100);
    let read = Read { dir: Ino(2), ino: Ino(2 * FILES_MAX + 99), size: 10_000 };
    assert!((0..10).all(|_| model.history.read(model.now, &model.tree, read).is_empty()));
    for n in 0..10 {
        model.now = model.now + 2 * IDLE_MAX;
        model.read(0, n);
    }
    assert_eq!(model.selections, 0);
}
