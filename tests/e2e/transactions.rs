//! `dfs txn`: what a command changes is there at one moment, or not at all.

use dfs_tests::mount::Mount;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, sizes, wait, world};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rand::RngExt;
use std::fs;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(120);
/// Files that always have the same content.
const FILES: usize = 60;

/// Runs a script in a mount.
fn run(mount: &Mount, script: &str) -> Output {
    let (dfs, folder) =
        (programs::ours("dfs"), mount.path().parent().expect("a mount lies in a folder"));
    let (dfs, folder) = (dfs.display(), folder.display());
    let line = format!("TMPDIR='{folder}' '{dfs}' txn run sh -ec '{script}'");
    shell::try_script(STEP, mount.path(), &line)
}

/// Requires that the test directory can hold the layers of an overlay. It cannot where it is on an
/// overlay itself, as in many containers.
fn require_overlayfs(w: &World) {
    let [lower, upper, work, merged] =
        ["lower", "upper", "work", "merged"].map(|name| w.folder(&format!("probe/{name}")));
    let [lower, upper, work] = [&lower, &upper, &work].map(|path| path.display());
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let kind = Some("overlay");
    let mounted = mount(kind, &merged, kind, MsFlags::empty(), Some(options.as_str()));
    dfs_fixtures::require(mounted.is_ok(), "a temporary directory that supports overlayfs");
    umount2(&merged, MntFlags::MNT_DETACH).expect("cannot unmount the probe");
}

/// Gives all files this content, some of them other ones; the first is changed last.
fn rewrite(number: usize) -> String {
    format!(
        "mkdir -p d; for n in $(seq {FILES} -1 1); do test $((n % 3)) = 0 && rm -f d/$n; \
         echo {number} > d/$n; done"
    )
}

fn contents(mount: &Mount) -> Vec<String> {
    let read = |n| fs::read_to_string(mount.at(format!("d/{n}"))).unwrap_or_default();
    (1..=FILES).map(read).collect()
}

#[test]
fn command_changes_all_files_at_one_moment_for_others() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        assert!(run(&a, &rewrite(0)).status.success());
        let over = Arc::new(AtomicBool::new(false));
        let (seen, ends) = (b.path().to_path_buf(), over.clone());
        let reader = wait::start("the reader", move || {
            let mut rounds = 0;
            while !ends.load(Ordering::SeqCst) {
                let mut last = 0;
                for n in 1..=FILES {
                    let path = seen.join(format!("d/{n}"));
                    let now = fs::read_to_string(&path).unwrap();
                    let now: usize = now.trim().parse().expect("a file is never half there");
                    assert!(now >= last, "file {n} has {now} after {last} in an earlier one");
                    last = now;
                }
                rounds += 1;
            }
            rounds
        });
        for number in 1..=sizes::client_kills() {
            let output = run(&a, &rewrite(number));
            assert!(output.status.success(), "{}", shell::describe(&output));
            assert_eq!(contents(&b), vec![format!("{number}\n"); FILES]);
        }
        over.store(true, Ordering::SeqCst);
        w.say(format!("{} looks at {FILES} files", reader.within(STEP)));
    });
}

#[test]
fn command_that_fails_or_meets_others_changes_nothing() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        shell::script(STEP, a.path(), "mkdir d; echo 1 > d/one; echo 1 > d/two; ln -s one d/link");
        let tree = |mount: &Mount| shell::script(STEP, mount.path(), "ls -R; cat d/* || true");
        let failed = run(&a, "echo 2 > d/one; rm d/two; exit 7");
        assert_eq!(failed.status.code(), Some(7));
        let other = b.path().display();
        for change in ["echo 3 > d/one", "rm d/one", "echo 3 > d/new"] {
            let before = tree(&b);
            let script = format!("echo 2 >> d/one; echo 2 > d/new; rm d/two; cd {other}; {change}");
            let met = run(&a, &script);
            let said = String::from_utf8_lossy(&met.stderr).into_owned();
            assert_eq!(met.status.code(), Some(1), "{change}: {said}");
            let file = if change.ends_with("new") { "d/new" } else { "d/one" };
            assert!(
                said.starts_with(&format!("dfs: {file}: somebody else has changed it")),
                "{said}"
            );
            assert_ne!(tree(&b), before, "the other one has changed it");
            assert_eq!(fs::read_to_string(b.at("d/two")).unwrap(), "1\n");
            shell::script(STEP, b.path(), "rm -f d/new; echo 1 > d/one");
        }
    });
}

#[test]
fn kills_of_the_server_leave_all_changes_of_a_command_or_none() {
    world::run(sizes::limit(LIMIT), |w| {
        let (server, a, b) = w.two_mounts();
        require_overlayfs(w);
        assert!(run(&a, &rewrite(0)).status.success());
        let (mut random, mut last, mut done) = (w.random(1), 0, 0);
        let a = Arc::new(a);
        for number in 1..=sizes::client_kills() {
            let runs = a.clone();
            let command = wait::start("the command", move || run(&runs, &rewrite(number)));
            command.let_run(Duration::from_millis(random.random_range(50..500)));
            server.kill();
            server.start();
            let output = command.within(STEP);
            let now = wait::until(STEP, "the files", || {
                let now = contents(&b);
                now.iter().all(|text| !text.is_empty()).then_some(now)
            });
            let number_now: usize = now[0].trim().parse().unwrap();
            assert_eq!(now, vec![format!("{number_now}\n"); FILES], "{}", shell::describe(&output));
            assert!([last, number].contains(&number_now));
            if output.status.success() {
                assert_eq!(number_now, number, "what was done is there");
                done += 1;
            }
            last = number_now;
        }
        w.say(format!("{done} of {} commands were done before the kill", sizes::client_kills()));
    });
}
