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

#[test]
fn mount_does_not_replace_a_file_with_a_persistent_lock() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        // Only `a` uses the directory, so it is delegated.
        std::fs::create_dir(a.at("d")).unwrap();
        let (locked, new) = (a.at("d/f"), a.at("d/new"));
        std::fs::write(&locked, "old").unwrap();
        std::fs::File::open(&locked).unwrap().sync_all().unwrap();
        let ino = std::fs::metadata(&locked).unwrap().ino();
        assert_eq!(admin::lock_file(&server, ino, true), None);
        std::fs::write(&new, "new").unwrap();
        let busy = std::io::ErrorKind::ResourceBusy;
        assert_eq!(std::fs::rename(&new, &locked).unwrap_err().kind(), busy);
        assert_eq!(dfs_tests::sys::exchange(&locked, &new).unwrap_err().kind(), busy);
        // The mount may answer these before the server refuses them.
        std::fs::write(a.at("d/other"), "").unwrap();
        let _ = std::fs::remove_file(&locked);
        let _ = std::fs::rename(&new, &locked);
        assert_eq!(std::fs::read_to_string(b.at("d/f")).unwrap(), "old");
        assert_eq!(std::fs::remove_file(b.at("d/f")).unwrap_err().kind(), busy);
        assert_eq!(admin::lock_file(&server, ino, false), None);
        std::fs::rename(b.at("d/new"), b.at("d/f")).unwrap();
        assert_eq!(std::fs::read_to_string(b.at("d/f")).unwrap(), "new");
    });
}
