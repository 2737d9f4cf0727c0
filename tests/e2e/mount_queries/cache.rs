//! `dfs cache`.

use super::{LIMIT, dfs, dfs_output, json};
use dfs_tests::mount::Mount;
use dfs_tests::{budget, sys, tree, wait, world};
use serde_json::Value;
use std::os::unix::fs::FileExt;

const MIB: usize = 1 << 20;

/// Returns the named file's entry in `dfs cache ls`.
fn cached(mount: &Mount, name: &str) -> Value {
    let path = mount.at(name).to_string_lossy().into_owned();
    let list = json(&[&"cache", &"ls", &mount.path()]);
    let found = list.as_array().unwrap().iter().find(|file| file["path"] == path.as_str());
    found.cloned().unwrap_or_default()
}

#[test]
fn asked_mount_keeps_pinned_files_and_detects_corruption() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let mut b = w.mount_builder(&server, "b").option("cache_size=64m").start();
        std::fs::create_dir_all(a.at("kept/deep")).unwrap();
        for (name, version) in [("kept/deep/f", 1), ("loose", 2)] {
            std::fs::write(a.at(name), tree::version_bytes(version, 8 * MIB)).unwrap();
        }
        dfs_output(&[&"cache", &"pin", &b.at("kept")]);
        dfs_output(&[&"cache", &"warm", &b.at("loose")]);
        assert_eq!(cached(&b, "kept/deep/f")["pinned"], true);
        assert!(cached(&b, "loose")["bytes"].as_u64().unwrap() >= 8 * MIB as u64);
        // A pin that does not fit is rejected and changes nothing.
        std::fs::write(a.at("large"), vec![7; 48 * MIB]).unwrap();
        let refused = dfs(&[&"cache", &"pin", &b.at("large")]);
        let output = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success() && output.contains("this cache is 48 MiB"), "{output}");

        // Pins survive a remount, and only unpinned clean data is dropped.
        b.unmount();
        b.again();
        dfs_output(&[&"cache", &"drop", &b.path()]);
        assert_eq!(cached(&b, "loose"), Value::Null);
        let (path, want) = (b.at("kept/deep/f"), tree::version_bytes(1, 8 * MIB));
        let (read, calls) = budget::of(&server, || std::fs::read(&path).unwrap());
        assert!(read == want);
        assert_eq!(calls.get("object_read"), None, "expected a cache hit: {calls:?}");

        // Corrupt one byte on disk.
        let data = wait::until(LIMIT, "the working file", || {
            tree::containing(&b.cache().join("data"), &want[..4096]).into_iter().next()
        });
        let file = std::fs::File::options().write(true).open(data).unwrap();
        file.write_all_at(&[!want[5000]], 5000).unwrap();
        let checked = dfs(&[&"cache", &"check", &b.path()]);
        let output = String::from_utf8_lossy(&checked.stdout).into_owned();
        assert!(!checked.status.success() && output.contains("64.0 KiB damaged"), "{output}");
        assert!(dfs_output(&[&"cache", &"check", &b.path()]).contains(" 0 B damaged"));
        dfs_output(&[&"cache", &"unpin", &b.path()]);
        assert_eq!(cached(&b, "kept/deep/f")["pinned"], false);
        assert!(sys::disk_usage(b.cache()) < 64 * MIB as u64);
        w.say("pinned data was kept, and a corrupt block was detected");
    });
}
