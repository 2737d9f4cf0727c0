//! `dfs txn`: a command's changes become visible atomically, or not at all.

mod without_root;

use dfs_tests::mount::Mount;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, sizes, wait, world};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rand::RngExt;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(120);
/// Number of files, which must all have the same data at any time.
const FILES: usize = 60;
/// The ACL `u::rw,u:65534:r,g::-,m::r,o::-` as an extended attribute.
const USER_MAY_READ: &[u8] = b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x04\0\xfe\xff\0\0\
    \x04\0\0\0\xff\xff\xff\xff\x10\0\x04\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";

/// The ACL of a path, as an extended attribute. `kind` is `access` or `default`.
fn acl_of(path: &Path, kind: &str) -> Option<Vec<u8>> {
    let mut value = [0; 256];
    let len = getxattr(path, format!("system.posix_acl_{kind}"), &mut value).ok()?;
    Some(value[..len].to_vec())
}

/// Runs a script in a mount.
fn run(mount: &Mount, script: &str) -> Output {
    let (dfs, work_dir) =
        (programs::ours("dfs"), mount.path().parent().expect("a mount has a parent directory"));
    let (dfs, work_dir) = (dfs.display(), work_dir.display());
    let line = format!("TMPDIR='{work_dir}' '{dfs}' txn run sh -ec '{script}'");
    shell::try_script(STEP, mount.path(), &line)
}

/// Requires that the test directory can hold the layers of an overlay. It cannot where it is on an
/// overlay itself, as in many containers.
fn require_overlayfs(w: &World) {
    let [lower, upper, work, merged] =
        ["lower", "upper", "work", "merged"].map(|name| w.subdirectory(&format!("probe/{name}")));
    let [lower, upper, work] = [&lower, &upper, &work].map(|path| path.display());
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let kind = Some("overlay");
    let mounted = mount(kind, &merged, kind, MsFlags::empty(), Some(options.as_str()));
    dfs_fixtures::require(mounted.is_ok(), "a temporary directory that supports overlayfs");
    umount2(&merged, MntFlags::MNT_DETACH).expect("cannot unmount the probe");
}

/// Sets the mode of `/dev/fuse` in the test's own mount namespace. With 666, as udev sets it, a
/// user other than root gets the FUSE overlay; with 600, overlayfs.
fn set_fuse_mode(w: &World, mode: &str) {
    let script =
        format!("test -e fuse || mknod -m {mode} fuse c 10 229; mount --bind fuse /dev/fuse");
    shell::script(STEP, &w.subdirectory(&format!("device-{mode}")), &script);
}

/// Returns a script that writes `number` to all files, recreating some. File 1 is written last.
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
fn command_changes_all_files_atomically() {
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
                    let now: usize = now.trim().parse().expect("a file is never partially written");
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
        w.say(format!("{} scans of {FILES} files", reader.within(STEP)));
    });
}

#[test]
fn command_that_fails_or_conflicts_changes_nothing() {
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
            let message = String::from_utf8_lossy(&met.stderr).into_owned();
            assert_eq!(met.status.code(), Some(1), "{change}: {message}");
            let file = if change.ends_with("new") { "d/new" } else { "d/one" };
            assert!(
                message.starts_with(&format!("dfs: {file}: another client has changed it")),
                "{message}"
            );
            assert_ne!(tree(&b), before, "the other client's change is kept");
            assert_eq!(fs::read_to_string(b.at("d/two")).unwrap(), "1\n");
            shell::script(STEP, b.path(), "rm -f d/new; echo 1 > d/one");
        }
    });
}

#[test]
fn regression_replacing_a_hard_link_leaves_the_other_names_unchanged() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        shell::script(STEP, a.path(), "echo old > kept; ln kept removed; ln kept edited");
        let done = run(&a, "rm removed; echo new > removed; sed -i s/old/new/ edited");
        assert!(done.status.success(), "{done:?}");
        for (name, wanted) in [("kept", "old\n"), ("removed", "new\n"), ("edited", "new\n")] {
            assert_eq!(fs::read_to_string(b.at(name)).unwrap(), wanted, "{name}");
        }
    });
}

#[test]
fn regression_renamed_file_keeps_its_open_writer_and_its_acl() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        shell::script(STEP, a.path(), "mkdir d; echo 1 > d/log; echo x > x; echo y > y");
        setxattr(a.at("x"), "system.posix_acl_access", USER_MAY_READ, XattrFlags::empty()).unwrap();
        let mut log = fs::File::options().append(true).open(b.at("d/log")).unwrap();
        let done = run(&a, "mv d/log log.1; rmdir d; mv x t; mv y x; mv t y; echo z >> y");
        assert!(done.status.success(), "{done:?}");
        log.write_all(b"2\n").and_then(|()| log.sync_all()).unwrap();
        assert_eq!(shell::script(STEP, a.path(), "ls -A; cat *"), "log.1\nx\ny\n1\n2\ny\nx\nz\n");
        assert_eq!(acl_of(&b.at("y"), "access").unwrap(), USER_MAY_READ);
        assert_eq!(acl_of(&b.at("x"), "access"), None);
    });
}

#[test]
fn regression_acls_and_trusted_attributes_that_root_sets_are_committed() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("setfattr");
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        shell::script(STEP, a.path(), "mkdir d; touch f");
        let acl: String = USER_MAY_READ.iter().map(|byte| format!("{byte:02x}")).collect();
        let set = |kind| format!("setfattr -n system.posix_acl_{kind} -v 0x{acl}");
        let (access, default) = (set("access"), set("default"));
        let script = format!("{access} f; touch d/early; {default} d; touch d/late");
        let done = run(&a, &format!("{script}; setfattr -n trusted.t -v 1 f"));
        assert!(done.status.success(), "{done:?}");
        for (path, kind) in [("f", "access"), ("d", "default"), ("d/late", "access")] {
            assert_eq!(acl_of(&b.at(path), kind).unwrap(), USER_MAY_READ, "{path}");
        }
        assert_eq!(acl_of(&b.at("d/early"), "access"), None);
        assert_eq!(getxattr(b.at("f"), "trusted.t", &mut [0; 8]), Ok(1));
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
            command.run_for(Duration::from_millis(random.random_range(50..500)));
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
                assert_eq!(number_now, number, "a committed transaction was lost");
                done += 1;
            }
            last = number_now;
        }
        w.say(format!("{done} of {} commands committed before the kill", sizes::client_kills()));
    });
}

/// The tree that the following tests start from.
const TREE: &str = "mkdir -p out/sub private spare/sub; chmod 755 private; ln -s page link; \
    for f in page draft thesis out/a out/sub/b spare/a; do echo $f > $f; done; : > empty";
/// Prints the names, permissions and data of a tree.
const LISTING: &str = "find . -mindepth 1 -printf '%p %M %l\\n' | sort; grep -r . | sort";
/// Runs a program as a user other than root.
const USER: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";

/// Runs `command` in a transaction, as root or as [`USER`], in a new copy of [`TREE`]. Then `other`
/// runs in `b`, before the transaction ends. Returns the result and the tree that `other` left.
fn run_with_other(
    w: &World,
    (a, b): (&Mount, &Mount),
    user: &str,
    (command, other): (&str, &str),
) -> (Output, String) {
    let tools = w.subdirectory("tools");
    let (tools, there) = (tools.display(), b.at("t"));
    let prepare = format!(
        "cp -n '{}' '{tools}/dfs'; chmod 1777 '{tools}'; rm -rf t '{tools}/seen'; mkdir t; \
         test -z '{user}' || chown 65534:65534 t; cd t; {user} sh -ec '{TREE}'",
        programs::ours("dfs").display()
    );
    shell::script(STEP, a.path(), &prepare);
    let script =
        format!("{command}\ncd '{}'\n{other}\n({LISTING}) > '{tools}/seen'", there.display());
    fs::write(w.dir().join("tools/script"), script).unwrap();
    let line = format!(
        "HOME='{tools}' TMPDIR='{tools}' {user} '{tools}/dfs' txn run sh -e '{tools}/script'"
    );
    let output = shell::try_script(STEP, &a.at("t"), &line);
    let seen = fs::read_to_string(w.dir().join("tools/seen"));
    (output.clone(), seen.unwrap_or_else(|_| panic!("{command}: {}", shell::describe(&output))))
}

/// The listing of [`TREE`] on a local disk after a script.
fn on_local_disk(w: &World, script: &str) -> String {
    let text = format!("rm -rf t; mkdir t; cd t; {TREE}\n{script}\n{LISTING}");
    shell::script(STEP, &w.subdirectory("local"), &text)
}

#[test]
fn regression_renames_and_mode_changes_of_others_are_conflicts() {
    changes_of_others_are_conflicts("", "666");
}

#[test]
fn regression_renames_and_mode_changes_are_conflicts_without_root() {
    changes_of_others_are_conflicts(USER, "666");
}

#[test]
fn regression_renames_and_mode_changes_are_conflicts_without_root_or_fuse() {
    changes_of_others_are_conflicts(USER, "600");
}

fn changes_of_others_are_conflicts(user: &'static str, fuse_mode: &'static str) {
    world::run(LIMIT, move |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        set_fuse_mode(w, fuse_mode);
        let cases = [
            ("rm -r out", "mv thesis out/thesis"),
            ("rm -r out", "mv out/a a"),
            ("rm -r out; mkdir out", ": > out/sub/new"),
            ("sed -i s/p/q/ page", "mv draft page"),
            ("sed -i s/p/q/ page", "mv page renamed"),
            ("sed -i s/p/q/ page", "chmod 600 page"),
            ("echo more >> page", "chmod 600 page"),
            ("echo more >> page", "mv page renamed"),
            ("mv page mine", "mv page theirs"),
            ("rm link", "ln -sfn draft link"),
            ("rm empty", "mv draft empty"),
            ("echo 1 > new", "mv empty new"),
            ("echo 1 > private/new", "chmod 700 private"),
            ("echo 1 > private/new", "mv private renamed"),
            ("rm out/a", "mv out old; mv spare out; : > out/new"),
            ("mv out mine", "mv out theirs"),
            ("mv out new", "mkdir new; : > new/theirs"),
        ];
        for case in cases {
            let (output, seen) = run_with_other(w, (&a, &b), user, case);
            let message = shell::describe(&output);
            assert!(message.contains("has changed it meanwhile"), "{user} {case:?}: {message}");
            assert_eq!(output.status.code(), Some(1), "{user} {case:?}: {message}");
            assert_eq!(shell::script(STEP, &b.at("t"), LISTING), seen, "{user} {case:?}");
        }
    });
}

#[test]
fn unrelated_changes_of_others_are_kept_and_do_not_conflict() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        let command =
            "sed -i s/p/q/ page; echo 1 > out/mine; rm out/a; chmod 700 private; mv thesis draft";
        let other = "echo 2 > out/theirs; mv empty out/sub; rm link; chmod 700 spare";
        let expected = on_local_disk(w, &format!("{command}; {other}"));
        for (user, fuse_mode) in [("", "660"), (USER, "666"), (USER, "600")] {
            set_fuse_mode(w, fuse_mode);
            let (output, _) = run_with_other(w, (&a, &b), user, (command, other));
            assert!(output.status.success(), "{user}: {}", shell::describe(&output));
            assert_eq!(shell::script(STEP, &b.at("t"), LISTING), expected, "{user}");
        }
    });
}

#[test]
fn conflicts_are_found_across_a_restart_of_the_server() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        require_overlayfs(w);
        let a = Arc::new(a);
        for (other, code) in [("echo 1 > spare/new", 0), ("mv page new", 1), ("chmod 600 page", 1)]
        {
            shell::script(STEP, a.path(), &format!("rm -rf ./*; {TREE}"));
            let gate = w.subdirectory(&format!("gate {other}").replace('/', " "));
            let (at, runs) = (gate.display(), a.clone());
            let script = format!(
                "sed -i s/p/q/ page; cd \"{at}\"; : > ready; until test -e go; do sleep 0.05; done"
            );
            let command = wait::start("the command", move || run(&runs, &script));
            wait::until(STEP, "the command's change", || gate.join("ready").exists().then_some(()));
            shell::script(STEP, b.path(), &format!("{other}; sync ."));
            server.kill_and_restart();
            shell::script(STEP, b.path(), "mkdir spare/after; sync spare");
            fs::write(gate.join("go"), "").unwrap();
            let output = command.within(STEP);
            let message = shell::describe(&output);
            assert_eq!(output.status.code(), Some(code), "{other}: {message}");
            assert_eq!(
                message.contains("has changed it meanwhile"),
                code == 1,
                "{other}: {message}"
            );
        }
    });
}

#[test]
fn regression_directories_are_renamed_in_a_transaction() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        set_fuse_mode(w, "666");
        // Unlike mv(1), this does not fall back to copying.
        let define = "rename() { perl -e 'rename $ARGV[0], $ARGV[1] or die $!' \"$@\"; }";
        for command in [
            "rename out new",
            "rename out new; rename new out",
            "rename out x; rename spare out; rename x spare; echo 1 >> spare/a; rm out/a",
            "rename out/sub sub; rename out sub/out; chmod 700 sub/out",
            "rename out/sub out/renamed; rename out private; mkdir out; : > out/a",
            "rename out/sub sub; rm -r out; mkdir -p out/deep; rename sub out/deep/sub",
            "rename out new; rename new/sub spare/sub; rm -r new",
        ] {
            let command = format!("{define}; {command}");
            for user in ["", USER] {
                let (output, _) = run_with_other(w, (&a, &b), user, (&command, ""));
                assert!(output.status.success(), "{user} {command}: {}", shell::describe(&output));
                for mount in [&a, &b] {
                    let found = shell::script(STEP, &mount.at("t"), LISTING);
                    assert_eq!(found, on_local_disk(w, &command), "{user} {command}");
                }
            }
        }
        for user in ["", USER] {
            let case = ("mv out new", "echo 1 > out/theirs");
            let (output, _) = run_with_other(w, (&a, &b), user, case);
            assert!(output.status.success(), "{user}: {}", shell::describe(&output));
            assert_eq!(fs::read_to_string(b.at("t/new/theirs")).unwrap(), "1\n");
        }
        // Without root and FUSE the directory is copied, and the copy lacks the other client's
        // file.
        set_fuse_mode(w, "600");
        let (output, seen) = run_with_other(w, (&a, &b), USER, ("mv out new", ": > out/theirs"));
        assert!(shell::describe(&output).contains("has changed it meanwhile"));
        assert_eq!(shell::script(STEP, &b.at("t"), LISTING), seen);
    });
}

/// Without root and FUSE, `rename` of an existing directory fails with `EXDEV`, and mv(1) copies
/// it.
#[test]
fn regression_directory_moved_without_root_keeps_its_contents_and_attributes() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("setfattr");
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        set_fuse_mode(w, "600");
        let (tools, dfs) = (w.subdirectory("tools"), programs::ours("dfs"));
        let (tools, dfs) = (tools.display(), dfs.display());
        let prepare = format!(
            "cp '{dfs}' '{tools}'; chmod 1777 '{tools}'; mkdir t; chown 65534:65534 t; cd t
             {USER} sh -ec '{TREE}; cd out; ln a sub/hard; ln -s ../a sub/soft; mkdir locked shared
             setfattr -n user.k -v v sub/b locked; chmod 444 sub/b; chmod 555 locked
             chmod 2750 shared; find . -exec touch -h -d @1000000000 {{}} +'"
        );
        shell::script(STEP, a.path(), &prepare);
        let details = "find . -printf '%p %M %n %U:%G %T@ %l\\n' | sort; grep -r . | sort
                       getfattr -d sub/b locked";
        let before = shell::script(STEP, &b.at("t/out"), details);
        let run = format!("HOME='{tools}' TMPDIR='{tools}' {USER} '{tools}/dfs' txn run");
        shell::script(STEP, &a.at("t"), &format!("{run} mv out new"));
        assert_eq!(shell::script(STEP, &b.at("t/new"), details), before);
        assert!(!b.at("t/out").exists());

        let create = "sh -ec 'mkdir new/fixed; echo 1 > new/fixed/f; chmod 555 new/fixed'";
        shell::script(STEP, &a.at("t"), &format!("{run} {create}"));
        let before = shell::script(STEP, &b.at("t"), "test -s new/fixed/f; ls -lR");
        let refused = shell::try_script(STEP, &a.at("t"), &format!("{run} mv new out"));
        assert!(!refused.status.success(), "mv cannot empty a read-only directory");
        assert_eq!(shell::script(STEP, &b.at("t"), "ls -lR"), before);
    });
}

#[test]
fn regression_relative_path_in_a_mount_never_means_the_root() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        require_overlayfs(w);
        let dfs = programs::ours("dfs");
        let named = shell::script(STEP, a.path(), "findmnt -no SOURCE .");
        let (named, dfs) = (named.trim(), dfs.display());
        let other_spelling = named.replace("127.0.0.1", "localhost");
        for line in [
            format!("DFS_SERVER='{named}' '{dfs}' rm -r build"),
            format!("'{dfs}' rm -r build --server '{other_spelling}'"),
            format!("TMPDIR='{}' '{dfs}' txn run '{dfs}' rm -r build", w.dir().display()),
        ] {
            shell::script(STEP, a.path(), &format!("mkdir -p build p/build; cd p; {line}"));
            assert!(b.at("build").exists() && !b.at("p/build").exists(), "{line}");
        }
        let other_server = w.server_builder().data(&w.subdirectory("other-data")).start();
        let unrelated = w.mount(&other_server, "unrelated");
        let line = format!("mkdir d; cd d; DFS_SERVER='{named}' '{dfs}' ls");
        assert_eq!(shell::script(STEP, unrelated.path(), &line), "build\np\n");
        let line = format!(
            "mkdir p/sub; echo 1 > p/f; if said=$('{dfs}' put p p/sub 2>&1); then exit 1; fi
             echo $said | grep -q 'into itself'; ls p/sub"
        );
        assert_eq!(shell::script(STEP, a.path(), &line), "", "a copy into itself is refused");
    });
}

#[test]
fn special_files_on_the_server_are_moved_but_not_copied_or_overwritten() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let (dfs, local) = (programs::ours("dfs"), w.subdirectory("local"));
        let (dfs, local) = (dfs.display(), local.display());
        shell::script(STEP, a.path(), "mkfifo pipe; echo data > f");
        for line in ["cp pipe f", "cp f pipe", "put f pipe", &format!("get pipe '{local}'")] {
            let output = shell::try_script(STEP, a.path(), &format!("'{dfs}' {line}"));
            assert_eq!(output.status.code(), Some(1), "{line}: {}", shell::describe(&output));
        }
        let line = format!("'{dfs}' mv pipe new; test -p new; '{dfs}' rm new; ls; cat f");
        assert_eq!(shell::script(STEP, a.path(), &line), "f\ndata\n");
    });
}
