//! Call counts that must not grow with the number of mounts or files.

use dfs_tests::{budget, sys, world};
use nix::libc::{O_APPEND, O_WRONLY};
use std::io::Write;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

#[test]
fn budget_appenders_do_not_fetch_each_others_lines() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mounts = ["a", "b", "c", "d"].map(|name| w.mount(&server, name));
        std::fs::write(mounts[0].at("log"), b"").unwrap();
        let open = |path: std::path::PathBuf| sys::open(&path, O_WRONLY | O_APPEND).unwrap();
        let mut files: Vec<_> = mounts.iter().map(|mount| open(mount.at("log"))).collect();
        let mut all = String::new();
        let ((), calls) = budget::of(&server, || {
            for (line, mount) in (0..mounts.len()).cycle().take(20).enumerate() {
                let text = format!("line {line}\n");
                files[mount].write_all(text.as_bytes()).unwrap();
                files[mount].sync_all().unwrap();
                all.push_str(&text);
            }
        });
        assert!(!calls.contains_key("getcontent"), "{calls:?}");
        for (mount, file) in mounts.iter().zip(&files) {
            assert_eq!(file.metadata().unwrap().len(), all.len() as u64);
            assert_eq!(std::fs::read_to_string(mount.at("log")).unwrap(), all);
        }
        w.say(format!("20 lines from 4 mounts: {calls:?}"));
    });
}

#[test]
fn unlinked_file_stays_writable_for_an_appender_on_another_mount() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("log"), b"").unwrap();
        let mut file = sys::open(&b.at("log"), O_WRONLY | O_APPEND).unwrap();
        // This ends the appender's lease and its callback promise.
        std::fs::write(a.at("log"), b"one\n").unwrap();
        std::fs::remove_file(a.at("log")).unwrap();
        file.write_all(b"two\n").unwrap();
        file.sync_all().unwrap();
        assert_eq!(file.metadata().unwrap().len(), 8);
    });
}

#[test]
fn budget_leases_of_closed_files_are_released_in_batches() {
    world::run(LIMIT, |w| {
        let (server, files) = (w.server(), 200);
        let mut mount = w.mount(&server, "a");
        (0..files).for_each(|n| std::fs::write(mount.at(n.to_string()), b"x").unwrap());
        mount.unmount();
        let metrics = server.metrics();
        let count = |line: &str| line.strip_prefix("dfs_rpc_total{op=\"release\"} ")?.parse().ok();
        let releases: u64 = metrics.lines().find_map(count).unwrap_or(0);
        assert!(releases <= files / 2, "{releases} calls for {files} files");
        w.say(format!("{files} leases, {releases} calls"));
    });
}
