//! Keeps a name such as `.snapshots/@10m ago` on one tree while programs use it. The kernel looks
//! the name up again for every path, and would get a later tree each time.

use dfs_core::Ino;
use dfs_core::history::view::{Numbered, is_snapshots_dir, numbered};
use dfs_core::history::when;
use dfs_core::time::Timestamp;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A tree without open files is no longer in use after this time without a request.
const IDLE: Duration = Duration::from_secs(2);

/// The times that relative names stand for.
#[derive(Debug, Default)]
pub(super) struct RelativeTimes(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// By `.snapshots` directory and name.
    names: HashMap<(Ino, Vec<u8>), PinnedTime>,
    /// The number of open files and directories in each view that has any.
    open: HashMap<u64, usize>,
}

#[derive(Debug)]
struct PinnedTime {
    time: Timestamp,
    /// The view that the lookup has found.
    view: Option<u64>,
    used: Instant,
}

fn view_of(ino: Ino) -> Option<u64> {
    if let Numbered::Old(view, _) = numbered(ino) { Some(view) } else { None }
}

impl RelativeTimes {
    /// The name with an absolute time to look up instead, if `name` has a relative one.
    pub(super) fn resolve(&self, dir: Ino, name: &[u8], now: Timestamp) -> Option<Vec<u8>> {
        let time = when::of_relative_name(name, now).filter(|_| is_snapshots_dir(dir))?;
        let Table { names, open } = &mut *self.0.lock();
        let is_open = |own: &PinnedTime| own.view.is_some_and(|view| open.contains_key(&view));
        names.retain(|_, own| own.used.elapsed() < IDLE || is_open(own));
        let used = Instant::now();
        let own =
            names.entry((dir, name.to_vec())).or_insert(PinnedTime { time, view: None, used });
        own.used = used;
        Some(format!("@{}", own.time).into_bytes())
    }

    /// Records the result of looking up a resolved name. Without a tree, it is resolved again.
    pub(super) fn found(&self, dir: Ino, name: Vec<u8>, root: Option<Ino>) {
        let (mut table, key) = (self.0.lock(), (dir, name));
        match (root, table.names.get_mut(&key)) {
            (Some(root), Some(own)) => (own.view, own.used) = (view_of(root), Instant::now()),
            _ => drop(table.names.remove(&key)),
        }
    }

    /// Records a request about an inode.
    pub(super) fn touch(&self, ino: Ino) {
        let Some(view) = view_of(ino) else { return };
        let mut table = self.0.lock();
        let pinned = table.names.values_mut().filter(|own| own.view == Some(view));
        pinned.for_each(|own| own.used = Instant::now());
    }

    /// Counts a handle of an inode.
    pub(super) fn opened(&self, ino: Ino) {
        if let Some(view) = view_of(ino) {
            *self.0.lock().open.entry(view).or_default() += 1;
        }
    }

    /// Ends the count of [`opened`](Self::opened).
    pub(super) fn released(&self, ino: Ino) {
        let Some(view) = view_of(ino) else { return };
        let open = &mut self.0.lock().open;
        if let Some(count @ 2..) = open.remove(&view) {
            open.insert(view, count - 1);
        }
    }
}

#[test]
fn relative_time_stays_while_its_tree_is_in_use() {
    use dfs_core::history::view::{in_view, snapshots_dir};
    let (times, dir) = (RelativeTimes::default(), snapshots_dir(Ino(5)).unwrap());
    let resolve = |name: &[u8], seconds| times.resolve(dir, name, Timestamp { seconds, nanos: 0 });
    let pause = || times.0.lock().names.values_mut().for_each(|own| own.used -= IDLE);
    assert_eq!((resolve(b"daily", 100), resolve(b"@2026-01-31", 100)), (None, None));
    let (first, root) = (resolve(b"@3s ago", 100).unwrap(), in_view(1, Ino(5)).unwrap());
    times.found(dir, b"@3s ago".to_vec(), Some(root));
    assert_eq!(resolve(b"@3s ago", 101).unwrap(), first);
    times.opened(root);
    pause();
    assert_eq!(resolve(b"@3s ago", 200).unwrap(), first, "a file is open");
    times.released(root);
    pause();
    assert_ne!(resolve(b"@3s ago", 300).unwrap(), first);
}
