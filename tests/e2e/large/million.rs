//! Thirteen copies of the kernel's source are written on one mount and used on another.

use super::{assert_quiet_logs, run, setting, unpack_linux};
use dfs_tests::world;
use std::path::Path;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(8 * 3600);
/// The sizes of directories depend on the file system, and tar keeps whole seconds.
const FIND: &str = "find tree -path tree/.git -prune -o -type d -printf '%p %m %n\\n' \
    -o -printf '%p %y %m %n %s %Ts %l\\n' | sort | cksum";
/// Without optional locks, git reads the files that the index does not match, and changes nothing.
const GIT_STATUS: &str = "git -C tree --no-optional-locks status --short";
const TAR: &str = "tar -c --sort=name tree | cksum";

/// Builds a repository in `tree`, with some uncommitted changes. Only the first copy is complete.
fn prepare(local: &Path, copies: u64) {
    let first = local.join("tree/1");
    std::fs::create_dir_all(&first).unwrap();
    unpack_linux(&first, "");
    let script = format!(
        "cd tree; cp -a 1 2; find 2 -type f -size +2 -exec truncate -s 1024 {{}} +
         for n in $(seq 3 {copies}); do cp -a 2 $n; done
         git init -q; git -c core.compression=0 add -f 1 2; short=$(git write-tree --prefix=2/)
         for n in $(seq 3 {copies}); do git read-tree --prefix=$n/ $short; done
         git -c user.name=test -c user.email=test@example.org -c gc.auto=0 commit -qm tree
         echo changed >>1/Makefile; rm 2/README; chmod +x 2/Kconfig; echo new >untracked"
    );
    run(local, &script);
}

#[test]
#[ignore = "takes about an hour: scripts/test large"]
fn million_files_give_the_results_of_the_local_disk() {
    world::run(LIMIT, |w| {
        let local = w.subdirectory("local");
        prepare(&local, setting("DFS_COPIES", 13).max(2));
        let server = w.server();
        // The data cache has about its default size.
        let [a, b] = ["a", "b"].map(|it| w.mount_builder(&server, it).option("cache_size=16g"));
        let (a, b) = (a.start(), b.start());
        let timed = |dir: &Path, script: &str| {
            let began = Instant::now();
            let output = run(dir, script);
            w.say(format!("{:.0} s for {script}", began.elapsed().as_secs_f64()));
            output
        };

        timed(a.path(), &format!("tar -C {local:?} -c tree | tar -x"));
        for script in [FIND, GIT_STATUS, TAR, FIND] {
            let expected = run(&local, script);
            assert!(!expected.is_empty());
            assert_eq!(timed(b.path(), script), expected, "{script}");
        }
        let copy = w.subdirectory("copy");
        timed(b.path(), &format!("rsync -a tree {copy:?}"));
        assert_eq!(run(&copy, TAR), run(&local, TAR));
        assert_eq!(timed(b.path(), &format!("rsync -ai --delete {copy:?}/tree .")), "");
        let memory = [server.process(), a.daemon(), b.daemon()].map(|it| it.resident_bytes() >> 20);
        timed(b.path(), "rm -r tree");
        assert_eq!([&a, &b].map(|mount| run(mount.path(), "ls -A")), ["", ""]);

        assert_quiet_logs(w);
        let files = run(&local, "find tree -type f | wc -l");
        w.say(format!("{} files; MiB of the server and the mounts: {memory:?}", files.trim()));
    });
}
