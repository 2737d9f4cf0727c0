//! `dfs txn run` for a user other than root, on its FUSE overlay.

use super::{
    LIMIT, LISTING, STEP, TREE, USER, USER_MAY_READ, acl_of, run_with_other, set_fuse_mode,
};
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, sizes, wait, world};
use rand::RngExt;
use rustix::fs::{XattrFlags, setxattr};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

/// Random calls in one transaction.
const CALLS: usize = 50;

/// A user who owns the directory `t`, which holds [`TREE`].
struct User {
    server: Server,
    a: Mount,
    b: Mount,
    /// A local directory with `dfs`, which is also the user's `$HOME` and `$TMPDIR`.
    home: PathBuf,
}

impl User {
    fn new(w: &World) -> User {
        let ((server, a, b), home) = (w.two_mounts(), w.subdirectory("home"));
        super::require_overlayfs(w);
        set_fuse_mode(w, "666");
        fs::copy(programs::ours("dfs"), home.join("dfs")).unwrap();
        let prepare = format!("mkdir t; chown 65534:65534 t '{}'", home.display());
        shell::script(STEP, a.path(), &prepare);
        let user = User { server, a, b, home };
        if dfs_tests::secured::are_all() {
            let invite = "invite user --as nobody";
            let invitation = dfs_tests::secured::administer(user.server.data(), invite);
            user.script(&format!("dfs login {invitation}"));
        }
        user.script(TREE);
        user
    }

    /// Runs a script as the user. `$OTHER` is `t` in the other mount.
    fn try_script(&self, dir: &Path, script: &str) -> Output {
        fs::write(self.home.join("script"), script).unwrap();
        let (home, other) = (self.home.display(), self.b.at("t"));
        let line = format!(
            "export HOME='{home}' TMPDIR='{home}' PATH='{home}:/usr/bin:/bin':$PATH OTHER='{}'
             {USER} sh -e '{home}/script'",
            other.display()
        );
        shell::try_script(STEP, dir, &line)
    }

    fn script_in(&self, dir: &Path, script: &str) -> String {
        let output = self.try_script(dir, script);
        assert!(output.status.success(), "{script}: {}", shell::describe(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn script(&self, script: &str) -> String {
        self.script_in(&self.a.at("t"), script)
    }

    /// Runs a script in a transaction, which must succeed.
    fn transaction(&self, script: &str) -> String {
        fs::write(self.home.join("command"), script).unwrap();
        self.script("dfs txn run sh -ex ~/command")
    }

    /// Runs a script on the other mount.
    fn other(&self, script: &str) -> String {
        self.script_in(&self.b.at("t"), script)
    }
}

#[test]
fn regression_directory_renamed_without_root_keeps_its_inodes() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        user.script("ln out/a outside; chmod 555 out/sub out");
        let details = "find . -printf '%p %i %M %n %T@\\n' | sort";
        let before = user.other(&format!("cd out; {details}"));
        user.transaction("perl -e 'rename q(out), q(new) or die $!'; test -e $OTHER/out");
        assert_eq!(user.other(&format!("test ! -e out; cd new; {details}")), before);
        assert_eq!(user.script("find ~ -name 'dfs-txn-*'"), "", "the layers are removed");
    });
}

#[test]
fn regression_command_changes_nothing_beside_its_transaction() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        shell::script(
            STEP,
            user.a.path(),
            "mkdir -m 777 shared; echo old >shared/f; chmod 666 shared/f",
        );
        // Without access to FUSE, the command runs on overlayfs.
        for (mode, flags) in [("666", "rw"), ("600", "nosuid,nodev,noexec")] {
            set_fuse_mode(w, mode);
            let remount = format!("mount -i -o remount,bind,{flags} '{}'", user.a.path().display());
            shell::script(STEP, w.dir(), &remount);
            for change in ["echo new >../shared/f", "rm ../shared/f", "mv copy ../shared/f"] {
                let line = format!("LC_ALL=C dfs txn run sh -ec 'echo new >copy; {change}'");
                let output = user.try_script(&user.a.at("t"), &line);
                let described = shell::describe(&output);
                assert!(described.contains("Read-only file system"), "{change}: {described}");
                assert_eq!(user.other("test ! -e copy; cat ../shared/f"), "old\n");
            }
            user.transaction("cp ../shared/f copy");
            assert_eq!(user.script("cat copy; mv copy ../shared/f"), "old\n");
        }
    });
}

#[test]
fn regression_files_keep_their_inodes_and_acls_without_root() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        user.script("echo 1 > moved; echo 1 > linked; echo 1 > protected");
        for name in ["t/moved", "t/protected"] {
            let (path, flags) = (user.a.at(name), XattrFlags::empty());
            setxattr(path, "system.posix_acl_access", USER_MAY_READ, flags).unwrap();
        }
        user.script("chmod u-w protected");
        let acl = acl_of(&user.b.at("t/protected"), "access").unwrap();
        let inodes = user.other("stat -c %i moved linked linked");
        user.transaction(
            "mv moved out/new; ln linked first
             chmod u+w protected; echo 2 >> protected; chmod u-w protected",
        );
        assert_eq!(user.other("stat -c %i out/new first linked"), inodes);
        assert_eq!(acl_of(&user.b.at("t/out/new"), "access").unwrap(), USER_MAY_READ);
        assert_eq!(acl_of(&user.b.at("t/protected"), "access").unwrap(), acl);
    });
}

#[test]
fn random_calls_without_root_match_a_local_directory() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("python3");
        let (user, mut random) = (User::new(w), w.random(1));
        w.say(format!("seed {}", w.seed()));
        fs::write(user.home.join("calls.py"), include_str!("random_calls.py")).unwrap();
        user.script(&format!("mkdir ~/local; cd ~/local; {TREE}"));
        for round in 0..sizes::name_operations() / CALLS {
            let calls = format!("python3 ~/calls.py {} {CALLS}", random.random::<u32>());
            let expected = user.script_in(&user.home.join("local"), &calls);
            let output = user.try_script(&user.a.at("t"), &format!("dfs txn run {calls}"));
            let found = String::from_utf8_lossy(&output.stdout);
            for (found, wanted) in found.lines().zip(expected.lines()) {
                assert_eq!(found, wanted, "round {round}:\n{expected}");
            }
            assert!(output.status.success(), "round {round}: {}", shell::describe(&output));
            assert_eq!(found, expected, "round {round}");
            let tree = expected.lines().filter(|line| line.starts_with("tree "));
            let committed = user.other("python3 ~/calls.py 0 0");
            assert!(committed.lines().eq(tree), "round {round}:\n{expected}\nbut:\n{committed}");
        }
    });
}

#[test]
fn real_programs_work_in_a_transaction_without_root() {
    world::run(LIMIT, |w| {
        for program in ["git", "make", "cc", "python3"] {
            dfs_fixtures::require_program(program);
        }
        let user = User::new(w);
        user.script(
            "git init -q; git config user.name u; git config user.email u@example.org
             echo 'int main(void) { return 0; }' > out/main.c; cp /bin/true tool
             git add .; git commit -qm one",
        );
        let sql = |statement: &str| {
            format!(
                "python3 -c 'import sqlite3; c = sqlite3.connect(\"db\", isolation_level=None)\n\
                 c.execute(\"pragma journal_mode=wal\")\n\
                 c.execute(\"create table if not exists t(n)\")\n\
                 print(c.execute(\"{statement}\").fetchall())'"
            )
        };
        let insert = sql("insert into t values (1)");
        user.script(&insert);
        user.transaction(&format!(
            "./tool; git mv out src; make src/main; src/main; sed -i s/p/q/ page; {insert}
             flock page true; cp -a src copy; git add .; git commit -qm two; git gc -q"
        ));
        let check =
            "git fsck --strict; git status --short; git log --format=%s; src/main; cat page";
        assert_eq!(user.other(check), "two\none\nqage\n");
        assert_eq!(user.other(&sql("select count(*) from t")), "[(2,)]\n");
    });
}

#[test]
fn regression_read_only_files_are_changed_without_root() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        let inode = user.script("ln page out/page; chmod 444 page draft; stat -c %i page");
        user.transaction("touch -d @5 page; chmod u+w draft; echo 1 >> draft; chmod u-w draft");
        assert_eq!(user.other("stat -c '%a %h %Y %i' out/page"), format!("444 2 5 {inode}"));
        assert_eq!(user.other("stat -c %a draft; cat draft"), "444\ndraft\n1\n");
        let both = "dfs txn run sh -ec 'chmod u+w page; echo 1 >> page'";
        let message = shell::describe(&user.try_script(&user.a.at("t"), both));
        assert!(message.contains("nothing is changed"), "{message}");
        assert_eq!(user.other("cat page out/page"), "page\npage\n");
    });
}

#[test]
fn files_of_other_users_are_readable_as_usual_but_never_changed() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        let prepare = "for f in public secret acl; do echo $f > out/$f; done; chmod 666 out/public
                       chmod 600 out/secret out/acl; chgrp 0 out/a";
        shell::script(STEP, &user.a.at("t"), prepare);
        let (name, flags) = ("system.posix_acl_access", XattrFlags::empty());
        setxattr(user.a.at("t/out/acl"), name, USER_MAY_READ, flags).unwrap();
        let details = "find . -printf '%p %M %U:%G %s\\n' | sort";
        let before = shell::script(STEP, &user.b.at("t/out"), details);
        let seen = user.transaction(
            "mv out new; cd new; cat public acl; cat secret || echo refused
             for f in public a; do (echo 1 >> $f) || echo refused; done",
        );
        assert_eq!(seen, "public\nacl\nrefused\nrefused\nrefused\n");
        assert_eq!(shell::script(STEP, &user.b.at("t/new"), details), before);
    });
}

#[test]
fn changes_of_others_during_a_rename_without_root_are_never_undone() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        super::require_overlayfs(w);
        set_fuse_mode(w, "666");
        for case in [
            ("mv out new; echo 1 >> new/a", "echo 2 >> out/a"),
            ("mv out new; rm -r new/sub", ": > out/sub/theirs"),
            ("mv out new", "chmod 700 out"),
            ("mv out private/new", "rmdir private"),
            ("mv out spare/out", "mv spare out/spare"),
            ("mv -T out private", ": > private/theirs"),
        ] {
            let (output, seen) = run_with_other(w, (&a, &b), USER, case);
            let message = shell::describe(&output);
            assert!(message.contains("has changed it meanwhile"), "{case:?}: {message}");
            assert_eq!(shell::script(STEP, &b.at("t"), LISTING), seen, "{case:?}");
        }
        let (output, seen) = run_with_other(w, (&a, &b), USER, (": > x; rm x", "echo 1 > x"));
        assert!(output.status.success(), "{}", shell::describe(&output));
        assert_eq!(shell::script(STEP, &b.at("t"), LISTING), seen);
    });
}

#[test]
fn signals_without_root_commit_nothing_and_leave_no_process() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        let before = user.other(LISTING);
        for (signal, code) in
            [("-INT $PPID $$", 130), ("-KILL $$", 137), ("-TERM $PPID", 143), ("-KILL $PPID", 137)]
        {
            let command = format!("echo $$ > ~/pid; mv out new; kill {signal}; exec sleep 600");
            let output =
                user.try_script(&user.a.at("t"), &format!("dfs txn run sh -c '{command}'"));
            assert_eq!(output.status.code(), Some(code), "{signal}: {}", shell::describe(&output));
            let pid = fs::read_to_string(user.home.join("pid")).unwrap();
            // The link is absent from a zombie too.
            let mounts = format!("/proc/{}/ns/mnt", pid.trim());
            wait::until_true(STEP, "the command's end", || fs::read_link(&mounts).is_err());
            assert_eq!(user.other(LISTING), before, "{signal}");
        }
        user.transaction("kill -INT $PPID; mv out new");
        user.other("test -d new");
    });
}

#[test]
fn interrupt_without_root_ends_a_wait_for_the_server() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        user.other("echo 1 > uncached");
        let (home, server) = (user.home.clone(), user.server.process());
        let keyboard = wait::start("Ctrl-C", move || {
            wait::until_true(STEP, "the command", || home.join("ready").exists());
            server.stop();
            let script =
                ": > go; until grep -q request_wait /proc/$(cut -d' ' -f1 pids)/task/*/wchan
                          do sleep 0.05; done; kill -INT $(cat pids)";
            shell::script(STEP, &home, script);
        });
        let command = "echo $PPID $$ > ~/pids; : > ~/ready; cd
                       until test -e go; do sleep 0.05; done
                       exec cat $OLDPWD/uncached";
        let output = user.try_script(&user.a.at("t"), &format!("dfs txn run sh -c '{command}'"));
        keyboard.within(STEP);
        user.server.process().resume();
        assert_eq!(output.status.code(), Some(130), "{}", shell::describe(&output));
    });
}

#[test]
fn process_that_outlives_the_command_gets_errors() {
    world::run(LIMIT, |w| {
        let user = User::new(w);
        user.script("mkfifo ~/go ~/result");
        user.transaction(
            "exec 3>> page; echo early >&3
             (read go < ~/go; if echo late >&3; then echo lost; else echo refused; fi > ~/result) &",
        );
        assert_eq!(user.script("echo > ~/go; cat ~/result"), "refused\n");
        assert_eq!(user.other("cat page"), "page\nearly\n");
    });
}

#[test]
fn mapped_write_that_cannot_be_staged_fails_the_transaction() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("python3");
        let (user, small) = (User::new(w), w.subdirectory("small"));
        shell::script(STEP, &small, "mount -t tmpfs -o size=1m tmpfs \"$PWD\"");
        w.left().mount(&small);
        let program = "import mmap; f = open(\"big\", \"w+b\"); f.truncate(4 << 20)\n\
                       mmap.mmap(f.fileno(), 0).write(b\"x\" * (4 << 20))";
        let line = format!("TMPDIR='{}' dfs txn run python3 -c '{program}'", small.display());
        let message = shell::describe(&user.try_script(&user.a.at("t"), &line));
        assert!(message.contains("nothing is changed: a mapped file"), "{message}");
        user.other("test ! -e big");
    });
}
