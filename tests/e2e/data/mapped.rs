//! Stores through mappings: only they are committed, and they do not override a later `utimens`.

use super::passthrough::cached_reader;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::{sys, tree, wait, world};
use nix::libc;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(240);
const LENGTH: usize = 3 << 20;

/// Flips a bit in the working file of `version` without changing its mtime, as a disk fault would.
fn corrupt(mount: &Mount, version: u64, at: u64) {
    let start = tree::version_bytes(version, 34);
    let [path] = &tree::containing(&mount.cache().join("data"), &start)[..] else {
        panic!("version {version} is not in exactly one working file");
    };
    let (file, mut byte) = (sys::open(path, libc::O_RDWR).unwrap(), [0]);
    let modified = file.metadata().unwrap().modified().unwrap();
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 4], at).unwrap();
    file.set_modified(modified).unwrap();
}

#[test]
fn regression_corruption_beside_a_reader_is_not_committed() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let cases = [true, false].into_iter().flat_map(|before_open| {
            ["nothing", "store", "write"].map(|action| (before_open, action))
        });
        for (version, (before_open, action)) in (1..).zip(cases) {
            let (name, mut content) = (format!("f{version}"), tree::version_bytes(version, LENGTH));
            fs::write(a.at(&name), &content).unwrap();
            let _reader = cached_reader(&a, &name);
            before_open.then(|| corrupt(&a, version, 2 << 20));
            let file = sys::open(&a.at(&name), libc::O_RDWR).unwrap();
            (!before_open).then(|| corrupt(&a, version, 2 << 20));
            match action {
                "store" => {
                    Mapping::new(&file, LENGTH, Sharing::Shared, false).unwrap().put(99, b"X")
                }
                "write" => file.write_all_at(b"X", 99).unwrap(),
                _ => {}
            }
            if action != "nothing" {
                content[99] = b'X';
            }
            file.sync_all().unwrap();
            assert!(fs::read(b.at(&name)).unwrap() == content, "{before_open} {action}");
        }
    });
}

#[test]
fn regression_stores_after_the_last_close_are_saved_and_later_corruption_is_not() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let [mut kept, mut closed] = [1, 2].map(|version| {
            let name = format!("f{version}");
            fs::write(a.at(&name), tree::version_bytes(version, LENGTH)).unwrap();
            let _reader = cached_reader(&a, &name);
            let file = sys::open(&a.at(&name), libc::O_RDWR).unwrap();
            Mapping::new(&file, LENGTH, Sharing::Shared, false).unwrap()
        });
        closed.put(99, b"X");
        drop(closed);
        kept.put(99, b"Y");
        drop(kept);
        assert_eq!(["f1", "f2"].map(|name| fs::read(b.at(name)).unwrap()[99]), *b"YX");

        let file = sys::open(&a.at("f2"), libc::O_WRONLY).unwrap();
        [2 << 20, (2 << 20) + 1].into_iter().for_each(|at| corrupt(&a, 2, at));
        file.write_all_at(b"Z", 99).and_then(|()| file.sync_all()).unwrap();
        let mut content = tree::version_bytes(2, LENGTH);
        content[99] = b'Z';
        assert!(fs::read(b.at("f2")).unwrap() == content);
    });
}

#[test]
fn regression_corrupt_unsaved_bytes_go_to_the_recovery_area() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = w.two_mounts();
        for (version, is_killed) in [(1, false), (2, true)] {
            let name = format!("f{version}");
            let mut file = File::create(a.at(&name)).unwrap();
            file.sync_all().unwrap();
            // Keeps the background commit from succeeding first.
            server.process().stop();
            file.write_all(&tree::version_bytes(version, 300_000)).unwrap();
            corrupt(&a, version, 100_000);
            if is_killed {
                a.kill();
                server.process().resume();
                a.again();
            } else {
                server.process().resume();
                assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
            }
            wait::until_true(LIMIT, "an entry in the recovery area", || {
                let entries = tree::containing(&a.cache().join("recovered"), b"their checksum");
                entries.len() as u64 == version
            });
            assert_eq!(fs::read(b.at(&name)).unwrap().len(), 0);
            fs::write(b.at(&name), b"the lease is free").unwrap();
        }
    });
}

#[test]
fn regression_time_set_after_stores_through_a_mapping_stays() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let time = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        for (name, is_closed) in [("cached", false), ("closed", true), ("read", false)] {
            fs::write(a.at(name), vec![b'o'; LENGTH]).unwrap();
            let reader = (name == "read").then(|| cached_reader(&a, name));
            let mut file = Some(sys::open(&a.at(name), libc::O_RDWR).unwrap());
            let mapping = Mapping::new(file.as_ref().unwrap(), LENGTH, Sharing::Shared, false);
            let mut mapping = mapping.unwrap();
            file.take_if(|_| is_closed);
            mapping.put(70_000, b"stored");
            let set = nix::sys::time::TimeSpec::new(1_000_000_000, 0);
            let follow = nix::sys::stat::UtimensatFlags::FollowSymlink;
            nix::sys::stat::utimensat(nix::fcntl::AT_FDCWD, &a.at(name), &set, &set, follow)
                .unwrap();
            drop((mapping, file, reader));
            assert_eq!(fs::read(b.at(name)).unwrap()[70_000..70_006], *b"stored", "{name}");
            for mount in [&a, &b] {
                assert_eq!(mount.at(name).metadata().unwrap().modified().unwrap(), time, "{name}");
            }
        }
    });
}
