//! Many processes on two mounts contend for one directory. There must be no deadlock, no stale
//! entry and no error that a local file system would not return.

use dfs_tests::{programs, shell, sizes, sys, tree, wait, world};
use rand::RngExt;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn contention_in_one_directory_behaves_like_a_local_disk() {
    world::run(Duration::from_secs(400), |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::create_dir(a.at("arena")).unwrap();
        let time = sizes::contention();
        let mut children = Vec::new();
        for id in 0..2 * sizes::CONTENDERS {
            let mount = if id % 2 == 0 { &a } else { &b };
            let out = w.dir().join(format!("contender{id}"));
            let mut command = Command::new(programs::ours("dfs-test-load"));
            command.arg("contend").arg(mount.at("arena"));
            command.args([id.to_string(), w.seed().to_string(), time.as_secs().to_string()]);
            command.stdin(Stdio::null()).stdout(std::fs::File::create(&out).unwrap());
            command.stderr(std::fs::File::create(out.with_extension("err")).unwrap());
            children.push((shell::Running::start(command), out));
        }
        let mut operations = 0u64;
        for (child, out) in &mut children {
            let status = child.end_within(time + Duration::from_secs(120));
            let error = std::fs::read_to_string(out.with_extension("err")).unwrap();
            assert!(status.success(), "{status}: {error}");
            operations += std::fs::read_to_string(out).unwrap().trim().parse::<u64>().unwrap();
        }
        let names = sys::names(&a.at("arena")).unwrap();
        assert_eq!(sys::names(&b.at("arena")).unwrap(), names);
        for name in &names {
            let seen = [&a, &b].map(|mount| sys::look(&mount.at("arena").join(name)).unwrap());
            assert_eq!(seen[0], seen[1], "{name}");
        }
        tree::compare(&a.at("arena"), &b.at("arena"));
        assert!(operations > 100, "only {operations} operations");
        w.say(format!(
            "{operations} operations of {} processes, 0 unexpected results",
            children.len()
        ));
    });
}

#[test]
fn contention_of_lock_files_has_one_winner() {
    world::run(Duration::from_secs(200), |w| {
        let (_server, a, b) = w.two_mounts();
        let rounds = 100;
        for round in 0..rounds {
            let name = format!("lock{round}");
            let tries = [a.at(&name), b.at(&name), a.at(&name), b.at(&name)]
                .map(|path| wait::start("create_new", move || File::create_new(path)));
            let made = tries.map(|t| t.within(Duration::from_secs(30)));
            let winners = made.iter().filter(|result| result.is_ok()).count();
            assert_eq!(winners, 1, "round {round}: {made:?}");
        }
        w.say(format!("{rounds} lock files, 4 racers each, 1 winner each"));
    });
}

/// A write holds the kernel lock that the unlink's invalidation needs while it waits for a later
/// notification.
#[test]
fn regression_append_racing_a_remote_unlink_does_not_deadlock() {
    const ROUNDS: u32 = 200;
    fn append(path: &Path) -> std::io::Result<()> {
        File::options().append(true).open(path)?.write_all(b"line\n")
    }
    world::run(Duration::from_secs(200), |w| {
        let (_server, a, b) = w.two_mounts();
        let mut random = w.random(1);
        for round in 0..ROUNDS {
            std::fs::write(b.at("new"), "old\n").unwrap();
            std::fs::write(b.at("log"), "old\n").unwrap();
            let log = a.at("log");
            assert_eq!(std::fs::read(&log).unwrap(), b"old\n");
            let appended = wait::start("append", move || append(&log));
            appended.run_for(Duration::from_micros(random.random_range(0..2000)));
            match round % 2 {
                0 => std::fs::rename(b.at("new"), b.at("log")).unwrap(),
                _ => std::fs::remove_file(b.at("log")).unwrap(),
            }
            // The append may have come too late or gone to an unlinked file.
            let _ = appended.within(Duration::from_secs(30));
        }
        assert_eq!(sys::names(a.path()).unwrap(), ["new"]);
        w.say(format!("{ROUNDS} appends racing an unlink"));
    });
}

#[test]
fn regression_create_follows_a_symbolic_link_that_another_mount_has_just_created() {
    world::run(Duration::from_secs(400), |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("target"), "").unwrap();
        let (link, path) = (b.at("f"), a.at("f"));
        std::thread::scope(|scope| {
            let linker = scope.spawn(|| {
                for _ in 0..100 {
                    // It fails if the other mount has created the file.
                    let _ = std::os::unix::fs::symlink("target", &link);
                    std::fs::remove_file(&link).unwrap();
                }
            });
            while !linker.is_finished() {
                sys::open(&path, nix::libc::O_CREAT | nix::libc::O_WRONLY).unwrap();
            }
        });
    });
}

/// The creating process holds the directory lock while it waits for the other mount's file.
#[test]
fn regression_file_created_concurrently_on_two_mounts_opens_on_both() {
    const ROUNDS: usize = 60;
    world::run(Duration::from_secs(400), |w| {
        let (_server, a, b) = w.two_mounts();
        for round in 0..ROUNDS {
            let name = format!("file{round}");
            let made = [a.at(&name), b.at(&name)]
                .map(|path| wait::start("write", move || std::fs::write(path, "content")));
            for write in made {
                write.within(Duration::from_secs(40)).unwrap();
            }
            assert_eq!(std::fs::read(a.at(&name)).unwrap(), b"content");
            assert_eq!(std::fs::read(b.at(&name)).unwrap(), b"content");
        }
        w.say(format!("{ROUNDS} files created by both mounts"));
    });
}
