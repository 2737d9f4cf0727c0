//! Prefetching ahead of tree walks (`docs/internals/design/client-cache.md`).

use dfs_client::cache::Cache;
use dfs_tests::budget::{self, Calls};
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{sys, wait, world};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
/// The tree has 5 directories with 4 subdirectories each, and 8 files in every directory.
const DIRS: u64 = 1 + 5 + 5 * 4;
const FILES: u64 = 8 * DIRS;
const FILE_BYTES: usize = 4000;

fn count(calls: &Calls, verb: &str) -> u64 {
    calls.get(verb).copied().unwrap_or(0)
}

/// The directories of the tree, parents first.
fn dirs() -> Vec<PathBuf> {
    let below = |top| (0..4).map(move |sub| format!("t/d{top}/d{sub}"));
    let below = (0..5).flat_map(|top| std::iter::once(format!("t/d{top}")).chain(below(top)));
    std::iter::once("t".to_owned()).chain(below).map(PathBuf::from).collect()
}

fn files() -> Vec<PathBuf> {
    dirs().iter().flat_map(|dir| (0..8).map(move |n| dir.join(format!("f{n}")))).collect()
}

/// Starts a server with the tree, which no client holds a delegation on.
fn server_with_tree(w: &World) -> Server {
    let server = w.server();
    let mut writer = w.mount(&server, "writer");
    dirs().iter().for_each(|dir| std::fs::create_dir(writer.at(dir)).unwrap());
    files().iter().for_each(|file| std::fs::write(writer.at(file), [1; FILE_BYTES]).unwrap());
    writer.unmount();
    server
}

/// Walks a tree depth first in the order of its listings, as `find -ls` does. Returns its files.
fn find(dir: &Path) -> Vec<PathBuf> {
    let entries: Vec<_> = std::fs::read_dir(dir).unwrap().map(Result::unwrap).collect();
    let below = |entry: std::fs::DirEntry| match entry.metadata().unwrap().is_dir() {
        true => find(&entry.path()),
        false => vec![entry.path()],
    };
    entries.into_iter().flat_map(below).collect()
}

/// The calls of `work` on a new mount, including those that it starts in the background.
fn cold(w: &World, server: &Server, name: &str, work: impl FnOnce(&Mount)) -> Calls {
    let mut mount = w.mount(server, name);
    let work = || {
        work(&mount);
        mount.unmount();
    };
    budget::of(server, work).1
}

fn list(mount: &Mount, dirs: &[&str]) {
    dirs.iter().for_each(|dir| drop(sys::names(&mount.at(dir)).unwrap()));
}

#[test]
fn prefetch_lists_directories_ahead_of_a_walk_and_each_once() {
    world::run(LIMIT, |w| {
        let server = server_with_tree(w);
        let calls = cold(w, &server, "ls", |mount| list(mount, &["t/d1/d1", "t", "t/d0"]));
        assert_eq!(count(&calls, "readdir"), 3, "this is not a walk yet: {calls:?}");

        // Three listings with 37 entries pay for at most 9 of those with 8 or more.
        let calls = cold(w, &server, "abandoned", |mount| list(mount, &["t", "t/d0", "t/d1"]));
        assert!(count(&calls, "readdir") <= 3 + 9, "{calls:?}");

        let calls = cold(w, &server, "find", |mount| {
            let before = budget::calls(&server);
            list(mount, &["t", "t/d0", "t/d1"]);
            let listings = || count(&budget::since(&server, &before), "readdir");
            wait::until_true(LIMIT, "listings ahead of the walk", || listings() >= 3 + 4);
            assert_eq!(find(&mount.at("t")).len() as u64, FILES);
        });
        assert_eq!((count(&calls, "readdir"), count(&calls, "lookup")), (DIRS, 1), "{calls:?}");
        w.say(format!("{DIRS} directories walked: {calls:?}"));
    });
}

#[test]
fn prefetch_lists_directories_ahead_of_lookups() {
    world::run(LIMIT, |w| {
        let server = server_with_tree(w);
        let calls = cold(w, &server, "status", |mount| {
            for file in files() {
                assert_eq!(sys::look(&mount.at(file)).unwrap().numbers[5], FILE_BYTES as u64);
            }
        });
        // Each directory would otherwise cost four lookups before it is listed.
        assert!(count(&calls, "lookup") < DIRS && count(&calls, "readdir") <= DIRS, "{calls:?}");
        w.say(format!("{FILES} files in {DIRS} directories looked up: {calls:?}"));
    });
}

#[test]
fn prefetch_fetches_new_and_changed_files_across_directories() {
    world::run(LIMIT, |w| {
        let server = server_with_tree(w);
        let mut reader = w.mount(&server, "reader");
        let order = find(&reader.at("t"));
        let is_changed = |n: usize| n.is_multiple_of(3);
        let read_all = |changed: u8| {
            let ((), calls) = budget::of(&server, || {
                for (n, file) in order.iter().enumerate() {
                    let byte = if is_changed(n) { changed } else { 1 };
                    assert_eq!(std::fs::read(file).unwrap(), [byte; FILE_BYTES]);
                }
            });
            assert!(count(&calls, "getcontent") <= 3 && budget::total(&calls) <= 20, "{calls:?}");
            calls
        };
        let first = read_all(1);

        let mut writer = w.mount(&server, "editor");
        for (_, file) in order.iter().enumerate().filter(|(n, _)| is_changed(*n)) {
            let file = writer.at(file.strip_prefix(reader.path()).unwrap());
            std::fs::write(file, [2; FILE_BYTES]).unwrap();
        }
        writer.unmount();
        reader.unmount();
        reader.again();
        assert_eq!(find(&reader.at("t")), order);
        let second = read_all(2);
        w.say(format!("{FILES} files read: {first:?}; after a third changed: {second:?}"));
    });
}

#[test]
fn prefetch_wastes_at_most_twice_the_bytes_read() {
    world::run(LIMIT, |w| {
        let server = server_with_tree(w);
        let mut reader = w.mount(&server, "reader");
        let (order, read) = (find(&reader.at("t")), 20);
        let ((), calls) = budget::of(&server, || {
            for file in &order[..read] {
                assert_eq!(std::fs::read(file).unwrap().len(), FILE_BYTES);
            }
        });
        reader.unmount();
        let open = || Cache::open(reader.cache(), 1 << 30).ok();
        let fetched = wait::until(LIMIT, "the daemon to release its cache", open).stats().files;
        assert!(count(&calls, "getcontent") <= 3, "{calls:?}");
        assert!((read..=3 * read).contains(&fetched), "{fetched} files fetched");
        w.say(format!("{read} files read, {fetched} fetched"));
    });
}

#[test]
fn prefetch_recalls_no_delegation() {
    world::run(LIMIT, |w| {
        // A recall would wait for the stopped writer for longer than the test may take.
        let server = w.server_builder().env(("DFS_TEST_TIMERS", "session=300s")).start();
        let (writer, reader) = (w.mount(&server, "writer"), w.mount(&server, "reader"));
        let parents = ["t/a", "t/b", "t/c", "u"];
        for dir in parents.iter().flat_map(|dir| (0..12).map(move |n| format!("{dir}/{n}"))) {
            std::fs::create_dir_all(writer.at(&dir)).unwrap();
            symlink("x", writer.at(&dir).join("link")).unwrap();
        }
        ["t/empty0", "t/empty1"].iter().for_each(|d| std::fs::create_dir(writer.at(d)).unwrap());
        (0..30).for_each(|n| symlink("x", writer.at(format!("t/link{n}"))).unwrap());
        std::fs::File::open(writer.at("t")).unwrap().sync_all().unwrap();
        list(&reader, &["t"]);
        sys::look(&reader.at("u")).unwrap();
        let lookups = |work: &dyn Fn()| count(&budget::of(&server, work).1, "lookup");
        let probe = |dir: &str| {
            (0..12).for_each(|n| assert!(sys::look(&reader.at(format!("{dir}/no{n}"))).is_err()));
        };

        writer.daemon().stop();
        assert_eq!(lookups(&|| probe("u")), 4, "the directory is listed after four lookups");
        list(&reader, &["t/empty0", "t/empty1"]);
        assert_eq!(lookups(&|| parents[..3].iter().for_each(|dir| probe(dir))), 0);
        let delegated = reader.at("t/a/0");
        let recall = wait::start("a recall", move || sys::look(&delegated).map(drop));
        recall.must_wait(Duration::from_millis(300));
        writer.daemon().resume();
        recall.within(LIMIT).unwrap();

        // The prefetched listings lack the attributes of the delegated subdirectories.
        let look_at_all = |dir: &str| {
            (0..12).for_each(|n| _ = sys::look(&reader.at(format!("{dir}/{n}"))).unwrap());
        };
        let ls = || {
            list(&reader, &["t/b"]);
            look_at_all("t/b");
        };
        assert_eq!(lookups(&ls), 0, "one listing recalls them all");
        assert_eq!(lookups(&|| look_at_all("t/c")), 4);
        w.say("4 directories prefetched while the holder of their subdirectories was stopped");
    });
}

#[test]
fn walk_through_the_work_of_another_client_recalls_ahead() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = w.two_mounts();
        let parents = Vec::from_iter((0..6).map(|n| format!("t/{n}")));
        for dir in parents.iter().flat_map(|dir| (0..3).map(move |n| format!("{dir}/{n}"))) {
            std::fs::create_dir_all(writer.at(&dir)).unwrap();
        }
        (0..30).for_each(|n| symlink("x", writer.at(format!("t/link{n}"))).unwrap());
        std::fs::File::open(writer.at("t")).unwrap().sync_all().unwrap();
        let before = budget::calls(&server);
        list(&reader, &["t", "t/0", "t/1", "t/2", "t/3"]);
        // Only a listing that recalls makes the subdirectories of t/4 and t/5 candidates.
        let mut settled = (0, 0);
        wait::until_true(LIMIT, "the whole tree to be listed", || {
            settled = (settled.1, count(&budget::since(&server, &before), "readdir"));
            settled.0 == settled.1 && settled.0 >= 1 + 6 + 18 + 4
        });
        let ((), calls) = budget::of(&server, || list(&reader, &["t/4", "t/5"]));
        assert_eq!(count(&calls, "lookup") + count(&calls, "readdir"), 0, "{calls:?}");
    });
}
