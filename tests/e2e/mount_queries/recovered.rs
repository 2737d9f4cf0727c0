//! `dfs recovered` after a conflict between two mounts.

use super::{LIMIT, dfs, dfs_output, json, status};
use dfs_tests::{shell, sys, wait, world};
use nix::libc;
use std::ffi::OsStr;
use std::os::unix::fs::{FileExt, MetadataExt};

#[test]
fn asked_mount_restores_data_that_could_not_be_saved() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mut a = w.mount(&server, "a");
        let b = w.mount(&server, "b");
        std::fs::write(a.at("f"), b"one\ntwo\n").unwrap();
        let file = sys::open(&a.at("f"), libc::O_WRONLY).unwrap();
        file.write_all_at(b"TWO", 4).unwrap();
        a.kill();
        drop(file);
        let path = b.at("f");
        wait::within(LIMIT, "write of the other mount", move || {
            let file = sys::open(&path, libc::O_WRONLY).unwrap();
            file.write_all_at(b"ONE", 0).unwrap();
        });
        a.again();
        wait::until_true(LIMIT, "an entry of the recovery area", || status(&a)["recovered"] == 1);
        assert!(!dfs(&[&"health", &a.path()]).status.success());
        a.unmount();

        // No daemon is using the cache now.
        let cache = a.cache().to_owned();
        let list = json(&[&"recovered", &"--cache", &cache, &"ls"]);
        assert_eq!((&list[0]["file"], &list[0]["unsaved_bytes"]), (&"/f".into(), &3.into()));
        let entry = list[0]["entry"].as_str().unwrap().to_owned();
        let recovered = |rest: &[&dyn AsRef<OsStr>]| {
            let mut args: Vec<&dyn AsRef<OsStr>> = vec![&"recovered", &"--cache", &cache];
            args.extend(rest);
            dfs_output(&args)
        };
        assert_eq!(recovered(&[&"show", &entry]), "one\nTWO\n");
        let diff = recovered(&[&"diff", &entry]);
        for line in ["-ONE\n", "+one\n", "-two\n", "+TWO\n"] {
            assert!(diff.contains(line), "{diff}");
        }
        let refused = dfs(&[&"recovered", &"--cache", &cache, &"apply", &entry]);
        assert_eq!(refused.status.code(), Some(1), "{}", shell::describe(&refused));
        assert_eq!(std::fs::read(b.at("f")).unwrap(), b"ONE\ntwo\n");
        recovered(&[&"apply", &entry, &"--to", &"/beside"]);
        assert_eq!(std::fs::read(b.at("beside")).unwrap(), b"one\nTWO\n");
        let manifest = cache.join(format!("recovered/{entry}.txt"));
        let text = std::fs::read_to_string(&manifest).unwrap();
        std::fs::write(&manifest, text.replace("uid = 0", "uid = 65534")).unwrap();
        recovered(&[&"apply", &entry, &"--to", &"/theirs"]);
        let theirs = b.at("theirs").metadata().unwrap();
        let user = nix::unistd::User::from_uid(65534.into()).unwrap();
        let group = user.map_or(0, |user| user.gid.as_raw());
        assert_eq!((theirs.uid(), theirs.gid()), (65534, group), "root keeps the owner");
        recovered(&[&"apply", &entry, &"--force"]);
        assert_eq!(std::fs::read(b.at("f")).unwrap(), b"one\nTWO\n");
        recovered(&[&"drop", &entry]);
        assert_eq!(json(&[&"recovered", &"--cache", &cache, &"ls"]), serde_json::json!([]));
        w.say("an entry was diffed, applied to a new path, applied in place and dropped");
    });
}
