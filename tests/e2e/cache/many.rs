//! A cache of very many files.

use dfs_client::cache::Cache;
use dfs_core::Ino;
use dfs_tests::{budget, sys, tree, wait, world};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const FILES: u64 = 100_000;
/// Inode numbers that the server of the test never reaches.
const FIRST: u64 = 1 << 40;
/// The CPU time of the daemon until it serves. Mounting takes about a second.
const MOUNT_CPU_MAX: Duration = Duration::from_secs(10);

/// Opens a cache after an unmount. Retries, because the daemon may briefly outlive its mount.
fn open(directory: &Path) -> Cache {
    wait::until(LIMIT, "the daemon to release its cache", || {
        Cache::open(directory, u64::MAX / 2).ok()
    })
}

/// Populates a cache directory as if a mount had read all the files.
fn fill(directory: &Path) {
    let cache = open(directory);
    for ino in FIRST..FIRST + FILES {
        let file = cache.open_file(Ino(ino), 1, 100).unwrap();
        assert!(file.fill(1, 0, &[7; 100]).unwrap());
    }
    cache.persist().unwrap();
    assert!(cache.stats().files as u64 >= FILES);
}

#[test]
fn cache_of_a_hundred_thousand_files_mounts_quickly() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mut a = w.mount_builder(&server, "a").option("cache_size=4g").start();
        for n in 0..20 {
            std::fs::write(a.at(format!("f{n}")), vec![n; 20_000]).unwrap();
        }
        a.unmount();
        fill(a.cache());
        a.again();
        let names = sys::names(a.path()).unwrap();
        let took = a.daemon().cpu_time();
        assert_eq!(names.len(), 20);
        assert!(took < MOUNT_CPU_MAX, "{took:.1?}");
        let read = || {
            (0..20).for_each(|n| {
                assert_eq!(std::fs::read(a.at(format!("f{n}"))).unwrap(), [n; 20_000])
            })
        };
        let (_, calls) = budget::of(&server, read);
        assert_eq!(calls.get("object_read"), None, "expected a cache hit: {calls:?}");
        a.unmount();
        assert_eq!(open(a.cache()).stats().files as u64, FILES + 20, "cache entries were lost");
        w.say(format!("{FILES} cached files: mounted and listed in {took:.2?} of CPU time"));
    });
}

#[test]
fn cache_serves_more_files_than_the_soft_descriptor_limit() {
    const FILES: u64 = 1500;
    world::run(LIMIT, |w| {
        let server = w.server();
        let mount = w.mount_builder(&server, "a").descriptors("1024:").start();
        // Too large for the index.
        let content = |n: u64| tree::version_bytes(n, 66_000);
        let path = |n: u64| mount.at(n.to_string());
        (0..FILES).for_each(|n| std::fs::write(path(n), content(n)).unwrap());
        for n in 0..FILES {
            assert!(std::fs::read(path(n)).unwrap() == content(n), "{n}");
        }
        w.say(format!(
            "{FILES} files written and read by a daemon that was allowed 1024 open files"
        ));
    });
}

#[test]
fn regression_daemon_with_few_descriptors_serves_more_open_files_than_that() {
    const FILES: u64 = 400;
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount_builder(&server, "a").descriptors("200:200").start();
        let content = |n: u64| tree::version_bytes(n, 66_000);
        let write = |n: u64| {
            let mut file = std::fs::File::create_new(a.at(n.to_string())).unwrap();
            file.write_all(&content(n)).unwrap();
            file
        };
        // Each file has a working file and a journal. The first is unlinked while open.
        let open: Vec<std::fs::File> = (0..FILES).map(write).collect();
        std::fs::remove_file(a.at("0")).unwrap();
        open.iter().for_each(|file| file.sync_all().unwrap());
        drop(open);
        let b = w.mount_builder(&server, "b").descriptors("200:200").start();
        for (n, mount) in (1..FILES).flat_map(|n| [(n, &a), (n, &b)]) {
            assert!(std::fs::read(mount.at(n.to_string())).unwrap() == content(n), "{n}");
        }
    });
}
