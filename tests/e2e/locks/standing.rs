//! Persistent locks, taken by inode number, block writers on all mounts.

use super::{LIMIT, STEP};
use dfs_tests::{admin, wait, world};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// A call that is not blocked completes within this time.
const WHILE: Duration = Duration::from_millis(500);

#[test]
fn persistently_locked_file_is_written_by_no_mount() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), "old").unwrap();
        let ino = std::fs::metadata(a.at("f")).unwrap().ino();
        for mount in [&a, &b] {
            // Locking first makes the mount commit its data and release its lease.
            assert_eq!(admin::lock_file(&server, ino, true), None);
            let path = mount.at("f");
            let writer = wait::start("the writer", move || std::fs::write(path, "new").unwrap());
            writer.must_wait(WHILE);
            assert_eq!(std::fs::read_to_string(a.at("f")).unwrap(), "old");
            server.kill_and_restart();
            writer.must_wait(WHILE * 2);
            assert_eq!(admin::lock_file(&server, ino, false), None);
            writer.within(STEP);
            assert_eq!(std::fs::read_to_string(a.at("f")).unwrap(), "new");
            std::fs::write(a.at("f"), "old").unwrap();
        }
    });
}
