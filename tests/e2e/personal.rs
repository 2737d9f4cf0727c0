//! Mounts that act as one user of the server (`docs/internals/design/personal-mounts.md`).

use crate::lost_locks::holders::Program;
use crate::sharing::without_round_trip;
use dfs_tests::mount::{Mount, MountBuilder};
use dfs_tests::realtime::prepare_early_changes;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, wait, world};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
/// The local user, whose account on the server is 42001 and belongs to group 43000.
const LOCAL: u32 = 41000;
const AS_LOCAL: &str = "--reuid=41000 --regid=41000 --clear-groups";
const AS_ACCOUNT: &str = "--reuid=42001 --regid=42001 --groups=43000";

/// A server with the account `person`, and a trusted host's mount.
struct Site<'w> {
    world: &'w World,
    server: Server,
    host: Mount,
}

impl<'w> Site<'w> {
    fn start(world: &'w World) -> Site<'w> {
        let accounts = "chmod 755 .; cp /etc/passwd /etc/group .
            echo person:x:42001:42001::/:/bin/sh >>passwd; echo lab:x:43000:person >>group
            mount --bind passwd /etc/passwd; mount --bind group /etc/group";
        shell::script(LIMIT, world.dir(), accounts);
        administer(&world.dir().join("data"), "secure");
        let server = world.server_builder().env(("DFS_TEST_TIMERS", "repair=500ms")).start();
        let line = administer(server.data(), "invite host --host --root");
        let host = world.mount_builder(&server, "host").option(format!("invite={line}")).start();
        shell::script(LIMIT, host.path(), "mkdir -m 2770 project; chgrp 43000 project");
        Site { world, server, host }
    }

    fn invited(&self, name: &str) -> MountBuilder<'w> {
        let line = administer(self.server.data(), &format!("invite {name} --as person"));
        self.world.mount_builder(&self.server, name).option(format!("invite={line}"))
    }

    /// A mount by root for the local user, as from fstab.
    fn laptop(&self) -> MountBuilder<'w> {
        self.invited("laptop").option(format!("uid={LOCAL},gid={LOCAL}"))
    }

    fn admin(&self, script: &str) -> String {
        shell::script(LIMIT, self.host.path(), script)
    }

    /// Rewrites the group file in place, because it is a mount point.
    fn set_membership(&self, is_member: bool) {
        let members = if is_member { "person" } else { "" };
        let edit = format!("sed 's/^lab:x:43000:.*/lab:x:43000:{members}/' group >new");
        shell::script(LIMIT, self.world.dir(), &format!("{edit}; cat new >group"));
    }
}

fn command(user: &str, dir: &Path, script: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(user.split(' ')).args(["sh", "-ec", script]).current_dir(dir).env("LC_ALL", "C");
    command
}

fn attempt(user: &str, dir: &Path, script: &str) -> Output {
    shell::output_within(LIMIT, command(user, dir, script))
}

fn run(dir: &Path, script: &str) -> String {
    let output = attempt(AS_LOCAL, dir, script);
    assert!(output.status.success(), "{script}: {}", shell::describe(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn assert_denied(user: &str, dir: &Path, script: &str) {
    let output = attempt(user, dir, script);
    let is_denied = String::from_utf8_lossy(&output.stderr).contains("Permission denied");
    assert!(is_denied && !output.status.success(), "{script}: {}", shell::describe(&output));
}

/// Files of root and of the account, with each way to grant or deny access.
const TREE: &str = "mkdir t; cd t; chmod 755 .
    mkdir -m 700 closed; mkdir -m 744 listed; mkdir -m 711 hidden; mkdir -m 1777 sticky
    mkdir -m 2770 shared own; mkdir -m 700 by-acl; chgrp 43000 shared; chown 42001:42001 own
    for d in closed listed hidden sticky shared by-acl; do echo x >$d/f; chmod 644 $d/f; done
    for f in private group user-acl group-acl denied run; do echo '#!/bin/sh' >$f; done
    setfattr -n user.a -v 1 private group; chmod 600 private *-acl; chmod 744 run
    chgrp 43000 group; chmod 660 group; setfacl -m u:42001:- denied
    setfacl -m u:42001:r user-acl; setfacl -m g:43000:rw group-acl; setfacl -m g:43000:rx by-acl";

/// The checks that the kernel makes on other mounts.
const CALLS: &[&str] = &[
    "cat closed/f",
    "stat closed/f",
    "stat closed/absent",
    "ls closed",
    "cd closed",
    "ls listed",
    "ls -l listed",
    "stat listed/f",
    "ls hidden",
    "cat hidden/f",
    "cat by-acl/f",
    "cat private",
    "cat group",
    "cat user-acl",
    "cat group-acl",
    "cat denied",
    "./run",
    "echo >>private",
    "echo >>group",
    "echo >>user-acl",
    "echo >>group-acl",
    ": >run",
    "test -r private",
    "test -w group",
    "test -w user-acl",
    "test -x run",
    "perl -e 'truncate q(run), 0 or die $!'",
    "touch run",
    "touch group",
    "touch -d @1 group",
    "getfattr -n user.a private",
    "getfattr -n user.a group",
    "setfattr -n user.b -v 1 run",
    "chmod 777 group",
    "chown 7 own",
    "chgrp 7 own",
    "chgrp 43000 own",
    "setfacl -m o::r group",
    "touch new",
    "mkdir new",
    "ln -s a new",
    "rm -f group",
    "mv group own",
    "ln run own/run",
    "rm -f sticky/f",
    "mv sticky/f sticky/g",
    "mv shared/f shared/g; mv shared/g shared/f",
    "echo x >own/f; chmod 200 own/f; cat own/f",
    "chmod 400 own/f; echo >>own/f",
    "setfattr -n user.a -v 1 own/f",
    "setfacl -m u::rw own/f; stat -c %a own/f",
    "mkdir -p own/d; chmod 700 own/d; echo x >own/d/f; cat own/d/f; chmod 600 own/d; cat own/d/f",
    "chmod 700 own/d; stat -c %s own/d/f; setfacl -m u::r own/d; stat own/d/f",
    "chmod 500 own/d; rm -f own/d/f",
    "touch own/d/g",
];

#[test]
fn personal_mount_checks_permissions_like_the_local_disk() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let (laptop, disk) = (site.laptop().start(), w.subdirectory("disk"));
        site.admin(TREE);
        shell::script(LIMIT, &disk, TREE);
        // The second round finds everything in the caches.
        for call in CALLS.iter().chain(CALLS) {
            let outcome = |user, root: &Path| {
                let Output { status, stdout, stderr } = attempt(user, &root.join("t"), call);
                // The sizes and times in a long listing differ.
                let shown = if call.starts_with("ls -l") { Vec::new() } else { stdout };
                (status.code(), String::from_utf8([shown, stderr].concat()).unwrap())
            };
            assert_eq!(outcome(AS_LOCAL, laptop.path()), outcome(AS_ACCOUNT, &disk), "{call}");
        }
    });
}

#[test]
fn personal_mount_keeps_groups_and_maps_acls() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let laptop = site.laptop().start();
        let work = "umask 007; mkdir d; echo a >d/f; sed -i s/a/b/ d/f; cp -a d copy
            setfacl -m u:41000:r,g:41000:r,g:43000:rw d/f; sed -i s/b/c/ d/f
            stat -c %u:%g copy/f; getfacl -cn d/f | grep :4";
        let shown = "41000:43000\nuser:41000:r--\ngroup:41000:r--\ngroup:43000:rw-\n";
        assert_eq!(run(&laptop.at("project"), work), shown);
        let stored =
            site.admin("cd project; stat -c %g d/f copy copy/f; getfacl -cn d/f | grep :4");
        assert_eq!(
            stored,
            "43000\n43000\n43000\nuser:42001:r--\ngroup:42001:r--\ngroup:43000:rw-\n"
        );

        // The kernel checks this mount, so the group appears as root's.
        let for_all = site.invited("for-all").start();
        let work = "sed -i s/c/d/ d/f; cp -a copy second; stat -c %g d/f";
        assert_eq!(shell::script(LIMIT, &for_all.at("project"), work), "0\n");
        assert_eq!(site.admin("stat -c %g project/d/f project/second/f"), "43000\n43000\n");
    });
}

#[test]
fn personal_mount_loses_cached_names_with_the_search_permission() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let mut laptop = site.laptop().option("restart").start();
        site.admin("mkdir -p a/b/c; echo x >a/b/c/f");
        // A new name ends the promise on the directory's attributes, so no notice follows the rest.
        for change in ["chmod 700 a/b", "touch a/b/new; chmod 700 a/b", "setfacl -m u:42001:- a/b"]
        {
            assert_eq!(run(laptop.path(), "cat a/b/c/f a/b/c/f"), "x\nx\n");
            site.admin(change);
            assert_denied(AS_LOCAL, laptop.path(), "stat a/b/c/f");
            site.admin("setfacl -b a/b; chmod 755 a/b");
            // A successor must know that the kernel checks nothing.
            let mut upgrade = Command::new(programs::ours("dfs-fuse"));
            upgrade.arg("--upgrade").arg(laptop.path());
            assert!(shell::output_within(LIMIT, upgrade).status.success());
        }
        laptop.unmount();
    });
}

#[test]
fn personal_mount_refuses_other_local_users() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let laptop = site.laptop().option("dev,suid").start();
        site.admin("chmod 777 .; mkdir -m 777 public; echo x >public/f; chmod 666 public/f");
        let mut sleeper = command(AS_LOCAL, &laptop.at("public"), "exec sleep 1000");
        sleeper.stdin(std::process::Stdio::null());
        let sleeper = shell::Running::start(sleeper);
        let other = "--reuid=42001 --regid=42001 --groups=43000,41000";
        for call in
            ["cat public/f", "stat public/f", "stat public", "ls", "touch new", "rm public/f"]
        {
            run(laptop.path(), "cat public/f; ls -l . public");
            assert_denied(other, laptop.path(), call);
        }
        let outside = format!("ls -ld {0:?}; df {0:?}", laptop.path());
        assert_eq!(attempt(other, w.dir(), &outside).stderr, b"");
        wait::until_true(LIMIT, "the working directory", || {
            sleeper.work_dir() == laptop.at("public")
        });
        let options = shell::script(LIMIT, w.dir(), "findmnt -no OPTIONS mnt-laptop");
        assert!(options.contains("nosuid,nodev"), "{options}");

        let line = administer(site.server.data(), "invite other --host");
        let host = w.mount_builder(&site.server, "other").option(format!("invite={line},uid=7"));
        let refusal = shell::describe(&host.attempt().1);
        assert!(refusal.contains("needs a login that acts as one user"), "{refusal}");
    });
}

#[test]
fn regression_program_of_the_account_does_not_run_as_the_root_who_mounted() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        site.admin("chmod 755 .; install -o 42001 -g 43000 -m 6755 /usr/bin/id id");
        let mount = site.invited("shared").option("dev,suid").start();
        let ids = "stat -c %u id; ./id -u; ./id -g";
        assert_eq!(run(mount.path(), ids), "0\n41000\n41000\n");

        let mut remount = Command::new(programs::ours("dfs-fuse"));
        remount.arg(site.server.source()).arg(mount.path()).args(["-o", "remount,ro"]);
        let output = shell::output_within(LIMIT, remount);
        assert!(output.status.success(), "{}", shell::describe(&output));
        assert_eq!(run(mount.path(), ids), "0\n41000\n41000\n");
    });
}

#[test]
fn personal_mount_follows_the_groups_and_keeps_what_it_has_acknowledged() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let laptop = site.laptop().start();
        let writes = "touch started; n=0; while echo x >$n; do n=$((n + 1)); done; echo $n";
        let project = laptop.at("project");
        let writer = wait::start("the writer", move || attempt(AS_LOCAL, &project, writes));
        wait::until_true(LIMIT, "the first file", || laptop.at("project/0").exists());
        site.set_membership(false);
        let written = String::from_utf8(writer.within(LIMIT).stdout).unwrap();
        let stored = site.admin("find project -type f -size +0 | wc -l");
        assert_eq!(stored, written, "{}", laptop.log());
        let can_read = || attempt(AS_LOCAL, laptop.path(), "cat project/0").status.success();
        wait::until_true(LIMIT, "the loss of the group", || !can_read());
        site.set_membership(true);
        wait::until_true(LIMIT, "the return of the group", can_read);
    });
}

#[test]
fn personal_mount_shows_no_zeros_after_a_remote_truncation() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        site.admin("mkdir -m 755 files");
        let laptop = site.laptop().start();
        crate::data::truncated::assert_no_zeros(&site.host, &laptop, laptop.daemon());
    });
}

#[test]
fn personal_mount_changes_files_without_a_round_trip() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let site = Site::start(w);
        let laptop = site.laptop().start();
        let paths = ["a", "b"].map(|name| laptop.at("project").join(name));
        without_round_trip((&site.server, &laptop), &paths, |path| {
            static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
            let number = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            fs::write(path.with_extension(number.to_string()), "x").unwrap();
        });
        assert_eq!(site.admin("stat -c %u:%g project/* | sort -u"), "42001:43000\n");
    });
}

#[test]
fn lost_lock_stops_only_its_holder_on_a_personal_mount_without_root() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let laptop = site.invited("laptop").by_user().start();
        let (user, project) = ("--reuid=65534 --regid=65534 --clear-groups", laptop.at("project"));
        let script = format!("cd {project:?}; exec flock LOCK sh");
        let mut holder = Program::start(w, &mut command(user, w.dir(), &script));
        assert!(holder.succeeds("echo first > state"));
        laptop.daemon().stop();
        site.admin("cd project; flock LOCK sh -c 'echo next > state'");
        laptop.daemon().resume();
        assert!(!holder.succeeds("echo late | tee state"));
        let edit = format!("cd {project:?}; echo notes > new; mv new notes");
        assert!(attempt(user, w.dir(), &edit).status.success());
        holder.end();
        assert_eq!(site.admin("cat project/state project/notes"), "next\nnotes\n");
    });
}
