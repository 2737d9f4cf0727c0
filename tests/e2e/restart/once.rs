//! A change that a kill interrupts takes effect once.

use super::{LIMIT, mounts};
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::restarts::{self, Killer};
use dfs_tests::world::World;
use dfs_tests::{sys, wait, world};
use nix::libc;
use rustix::fs::{XattrFlags, removexattr, setxattr};
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

/// Appends numbered lines while the killer runs, and returns their number.
fn append(path: &Path, who: &str, killer: &Killer) -> usize {
    let mut file = sys::open(path, libc::O_WRONLY | libc::O_APPEND).unwrap();
    let lines = (0..).take_while(|_| killer.is_running()).map(|n| format!("{who} {n}\n"));
    let count = lines.map(|line| file.write_all(line.as_bytes()).unwrap()).count();
    file.sync_all().unwrap();
    count
}

/// Stores and flushes the number of each round, and returns the last.
fn store(path: &Path, killer: &Killer) -> usize {
    fs::write(path, 0usize.to_le_bytes()).unwrap();
    let file = sys::open(path, libc::O_RDWR).unwrap();
    let mut mapping = Mapping::new(&file, size_of::<usize>(), Sharing::Shared, false).unwrap();
    let store = |round: usize| {
        mapping.put(0, &round.to_le_bytes());
        mapping.sync().unwrap();
    };
    (1..).take_while(|_| killer.is_running()).map(store).count()
}

/// Makes each change that fails or is undone by its repetition.
fn change_names(dir: &Path, round: usize) -> io::Result<()> {
    let at = |name: &str| dir.join(format!("{name}{round}"));
    fs::create_dir(at("d"))?;
    for name in ["x", "y"] {
        fs::File::create_new(at(name))?.write_all(name.as_bytes())?;
    }
    sys::exchange(&at("x"), &at("y"))?;
    assert_eq!(fs::read(at("x"))?, b"y");
    setxattr(at("x"), "user.a", b"1", XattrFlags::CREATE)?;
    removexattr(at("x"), "user.a")?;
    fs::hard_link(at("x"), at("link"))?;
    std::os::unix::fs::symlink("x", at("symlink"))?;
    sys::make_fifo(&at("fifo"))?;
    fs::rename(at("x"), dir.join(round.to_string()))?;
    ["y", "link", "symlink", "fifo"].into_iter().try_for_each(|name| fs::remove_file(at(name)))?;
    fs::remove_dir(at("d"))
}

fn list(dir: &Path) {
    sys::names(dir).unwrap();
    wait::pause(Duration::from_millis(10));
}

fn append_and_change_names(w: &World, a: &Mount, b: &Mount) {
    ["own", "shared"].iter().for_each(|dir| fs::create_dir(a.at(dir)).unwrap());
    ["log", "alone"].iter().for_each(|name| fs::write(b.at(name), "").unwrap());
    let killer = Killer::start(w, a);
    let rounds = || (0..).take_while(|_| killer.is_running());
    let change = |dir| rounds().map(|round| change_names(&a.at(dir), round).unwrap()).count();
    let [ours, theirs, alone, own, shared, stored, _] = std::thread::scope(|scope| {
        let threads = [
            scope.spawn(|| append(&a.at("log"), "a", &killer)),
            scope.spawn(|| append(&b.at("log"), "b", &killer)),
            scope.spawn(|| append(&a.at("alone"), "a", &killer)),
            scope.spawn(|| change("own")),
            scope.spawn(|| change("shared")),
            scope.spawn(|| store(&a.at("mapped"), &killer)),
            // Keeps that directory from being delegated.
            scope.spawn(|| rounds().map(|_| list(&b.at("shared"))).count()),
        ];
        threads.map(|thread| thread.join().unwrap())
    });
    for (name, who, count) in [("log", "a ", ours), ("log", "b ", theirs), ("alone", "a ", alone)] {
        let text = fs::read_to_string(b.at(name)).unwrap();
        let mut numbers = text.lines().filter_map(|line| line.strip_prefix(who));
        (0..count).for_each(|n| assert_eq!(numbers.next(), Some(&*n.to_string()), "{name} {who}"));
        assert_eq!(numbers.next(), None);
    }
    for (dir, count) in [("own", own), ("shared", shared)] {
        assert_eq!(sys::names(&b.at(dir)).unwrap().len(), count);
        (0..count).for_each(|n| assert_eq!(fs::read(b.at(format!("{dir}/{n}"))).unwrap(), b"y"));
    }
    assert_eq!(fs::read(b.at("mapped")).unwrap(), stored.to_le_bytes());
    let work = format!("{} appends, {} rounds of names", ours + theirs + alone, own + shared);
    killer.finish(w, a.cache(), work);
}

#[test]
fn appends_and_changes_of_names_take_effect_once() {
    restarts::as_root_and_as_user(|w, _server, [a, b]| append_and_change_names(w, &a, &b));
}

#[test]
fn strict_appends_take_effect_once() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, _, b) = mounts(w, &server, ",mode=strict");
        append_and_change_names(w, &a, &b);
    });
}
