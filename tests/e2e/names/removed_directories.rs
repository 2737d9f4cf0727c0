//! A removed directory stays, empty, for as long as a program has it open.

use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::{wait, world};
use rustix::fs::{Dir, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
/// Longer than `ORPHAN_GRACE`.
const FREED_WITHIN: Duration = Duration::from_secs(90);

/// The number of inodes on the server, including those without a name.
fn inodes(server: &Server) -> usize {
    let metrics = server.metrics();
    metrics.lines().find_map(|line| line.strip_prefix("dfs_inodes ")).unwrap().parse().unwrap()
}

fn until_inodes(server: &Server, count: usize) {
    wait::until_true(FREED_WITHIN, &format!("{count} inodes"), || inodes(server) == count);
}

fn create_and_open(mount: &Mount, name: &str) -> File {
    fs::create_dir_all(mount.at(name)).unwrap();
    File::open(mount.at(name)).unwrap()
}

/// Removes a directory that is not open and waits until the server has freed it. Directories that
/// were removed earlier and are not held are then gone too.
fn outlast_the_grace_period(mount: &Mount) {
    fs::create_dir(mount.at("unused")).unwrap();
    let path_only = rustix::fs::open(mount.at("unused"), OFlags::PATH, Mode::empty()).unwrap();
    fs::remove_dir(mount.at("unused")).unwrap();
    let path = format!("/proc/self/fd/{}", path_only.as_raw_fd());
    wait::until_true(FREED_WITHIN, "the unused directory to be freed", || {
        // `stat` could be answered from the cache.
        let changed = rustix::fs::chmod(&path, Mode::RWXU);
        changed == Err(Errno::STALE)
    });
}

/// Checks the results that a local disk gives.
fn assert_is_empty_and_removed(dir: &File, name: &str) {
    dir.set_permissions(Permissions::from_mode(0o750)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let attr = dir.metadata().unwrap();
    assert_eq!((attr.is_dir(), attr.nlink(), attr.mode() & 0o777), (true, 0, 0o750), "{name}");
    let entries = Dir::new(dir.try_clone().unwrap()).unwrap().map(Result::unwrap);
    let names = entries.filter(|entry| ![c".", c".."].contains(&entry.file_name()));
    assert_eq!(names.count(), 0, "{name}");
    assert_eq!(rustix::fs::mkdirat(dir, "new", Mode::RWXU), Err(Errno::NOENT), "{name}");
    let opened = rustix::fs::openat(dir, "old", OFlags::RDONLY, Mode::empty());
    assert_eq!(opened.err(), Some(Errno::NOENT), "{name}");
}

#[test]
fn regression_removed_directory_stays_until_its_last_handle_closes() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let before = inodes(&server);
        let names = ["local", "remote", "replaced", "replaced-remotely", "up/busy", "own/early"];
        let open = names.map(|name| create_and_open(&a, name));
        drop(File::open(a.at("local")).unwrap());
        fs::remove_dir(a.at("own/early")).unwrap();
        fs::remove_dir(a.at("own")).unwrap();
        // These changes end the promise on the attributes before the removal.
        fs::write(b.at("up/busy/old"), "data").unwrap();
        fs::remove_dir_all(b.at("up")).unwrap();
        fs::remove_dir(b.at("remote")).unwrap();
        fs::remove_dir(a.at("local")).unwrap();
        for (mount, name) in [(&a, "replaced"), (&b, "replaced-remotely")] {
            fs::create_dir(mount.at("other")).unwrap();
            fs::rename(mount.at("other"), mount.at(name)).unwrap();
            fs::remove_dir(mount.at(name)).unwrap();
        }
        outlast_the_grace_period(&b);
        open.iter().zip(names).for_each(|(dir, name)| assert_is_empty_and_removed(dir, name));
        until_inodes(&server, before + open.len());
        drop(open);
        until_inodes(&server, before);
    });
}

#[test]
fn regression_removed_directory_stays_open_across_a_server_restart() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let before = inodes(&server);
        let names = ["before", "after"];
        let open = names.map(|name| create_and_open(&a, name));
        fs::remove_dir(b.at("before")).unwrap();
        File::open(b.path()).unwrap().sync_all().unwrap();
        server.kill_and_restart();
        fs::remove_dir(b.at("after")).unwrap();
        outlast_the_grace_period(&b);
        open.iter().zip(names).for_each(|(dir, name)| assert_is_empty_and_removed(dir, name));
        until_inodes(&server, before + open.len());
        drop(open);
        until_inodes(&server, before);
    });
}
