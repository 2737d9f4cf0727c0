//! A tree that is larger than the metadata cache.

use dfs_tests::mount::Mount;
use dfs_tests::{budget, programs, shell, wait, world};
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const DIRS: u64 = 80;
const LINKS_PER_DIR: u64 = 50;
/// With such targets, 4,000 symbolic links take four times the smallest cache.
const TARGET_BYTES: usize = 3600;

fn status(mount: &Mount) -> String {
    let command = format!("{} status .", programs::ours("dfs").display());
    shell::script(LIMIT, mount.path(), &command)
}

#[test]
fn tree_larger_than_the_metadata_cache_stays_correct_and_status_says_so() {
    world::run(LIMIT, |w| {
        let (server, target) = (w.server(), "x".repeat(TARGET_BYTES));
        let mut writer = w.mount(&server, "writer");
        for n in 0..DIRS * LINKS_PER_DIR {
            let dir = writer.at(format!("tree/{}", n / LINKS_PER_DIR));
            fs::create_dir_all(&dir).unwrap();
            std::os::unix::fs::symlink(&target, dir.join(n.to_string())).unwrap();
        }
        fs::create_dir_all(writer.at("home/work")).unwrap();
        fs::create_dir_all(writer.at("other/in")).unwrap();
        fs::write(writer.at("home/notes"), "old").unwrap();
        writer.unmount();
        let small = w.mount_builder(&server, "small").option("metadata_cache_size=4m").start();
        let large = w.mount(&server, "large");
        let walk = |mount: &Mount| {
            let find = format!("find tree -type l -size {TARGET_BYTES}c | wc -l");
            let (found, calls) = budget::of(&server, || shell::script(LIMIT, mount.path(), &find));
            assert_eq!(found.trim().parse(), Ok(DIRS * LINKS_PER_DIR));
            // The free space, which `find` asks for, is cached only for a time.
            budget::total(&calls) - calls.get("statfs").unwrap_or(&0)
        };
        let [work, notes] = ["home/work", "home/notes"].map(|it| File::open(small.at(it)).unwrap());
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(small.at("other/in"));

        let in_large = [&large; 2].map(walk);
        let program = shell::Running::start(command);
        let calls = [in_large, [&small; 2].map(walk)].concat();
        assert!(calls.iter().all(|calls| *calls <= 4 * DIRS) && calls[1] == 0, "{calls:?}");
        assert!(status(&small).contains("raise the mount option metadata_cache_size"));
        assert!(!status(&large).contains("too small"));

        let shown = fs::read_link(format!("/proc/self/fd/{}", work.as_raw_fd())).unwrap();
        assert_eq!(shown, small.at("home/work"), "an evicted name is not a deleted one");
        fs::set_permissions(large.at("home/notes"), Permissions::from_mode(0o600)).unwrap();
        assert_eq!(notes.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        fs::remove_file(large.at("home/notes")).unwrap();
        assert!(!small.at("home/notes").exists());
        assert_eq!(std::io::read_to_string(notes).unwrap(), "old");
        fs::rename(large.at("other/in"), large.at("moved")).unwrap();
        let has_followed = || program.work_dir() == small.at("moved");
        wait::until_true(LIMIT / 10, "the working directory to follow the move", has_followed);
        w.say(format!("{DIRS} directories walked twice with each cache: {calls:?} calls"));
    });
}
