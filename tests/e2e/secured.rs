//! Mounts of a server with authentication enabled.

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::secured::administer;
use dfs_tests::{programs, shell, sys, wait, world};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

#[test]
fn secured_server_serves_machines_until_they_are_revoked() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let (nobody, output) = w.mount_builder(&server, "nobody").attempt();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && message.contains("`dfs login INVITATION`"),
            "{message}"
        );
        assert_eq!(message.lines().count(), 1, "{message}");
        drop(nobody);

        let machine = |name: &str| {
            let line = administer(server.data(), &format!("invite {name} --host --root"));
            w.mount_builder(&server, name).option(format!("invite={line}")).start()
        };
        let (mut a, b) = (machine("a"), machine("b"));
        let make =
            "for d in $(seq 20); do mkdir -p $d/in; echo $d > $d/in/f; mv $d/in/f $d/g; done";
        shell::script(LIMIT, a.path(), make);
        std::fs::write(a.at("large"), vec![7; 5 << 20]).unwrap();
        // An operation that has returned takes effect, even if the daemon is killed.
        for number in 0..200 {
            std::fs::create_dir(a.at(format!("made-{number}"))).unwrap();
        }
        a.kill();
        let names = |mount: &Mount| std::fs::read_dir(mount.path()).map(Iterator::count);
        assert_eq!(names(&b).unwrap(), 221);
        assert_eq!(std::fs::read(b.at("large")).unwrap(), vec![7; 5 << 20]);
        w.say("one was killed");
        a.again();

        server.kill_and_restart();
        std::fs::write(b.at("after"), "restart").unwrap();
        assert_eq!(std::fs::read_to_string(a.at("after")).unwrap(), "restart");

        w.say("the server was killed");
        administer(server.data(), "revoke b");
        wait::until_true(LIMIT, "the revoked client to lose access", || {
            let seen = std::fs::read(b.at("new")).unwrap_err();
            seen.kind() == std::io::ErrorKind::PermissionDenied
        });
        // A call can be refused before the control connection has reconnected and learned the reason.
        wait::until_true(LIMIT / 4, "the status and the log to name the revocation", || {
            let mut status = Command::new(programs::ours("dfs"));
            status.arg("status").arg(b.path());
            let status = shell::describe(&shell::output_within(LIMIT, status));
            [status, b.log()]
                .iter()
                .all(|message| message.contains("the access of 'b' was revoked"))
        });
        assert_eq!(names(&a).unwrap(), 222);
        w.say("two hosts were admitted, and one was revoked");
    });
}

/// Two mounts. The member of the second is suspended between `before` and `meanwhile`, and then
/// readmitted. Ends when `is_done` holds for the first.
fn with_suspension<T: 'static>(
    before: fn(&Mount) -> T,
    meanwhile: fn(T) -> Option<T>,
    is_done: fn(&Mount) -> bool,
) {
    world::run(LIMIT, move |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let [a, b] = ["a", "b"].map(|name| {
            let line = administer(server.data(), &format!("invite {name} --host --root"));
            w.mount_builder(&server, name).option(format!("invite={line}")).start()
        });
        let state = before(&b);
        // No command runs here, because starting one would flush the open files.
        std::fs::remove_file(server.data().join("security/members/b")).unwrap();
        wait::until_true(LIMIT / 4, "the suspension", || b.log().contains("no longer admits"));
        let _state = meanwhile(state);
        administer(server.data(), "readmit b");
        wait::until_true(LIMIT / 2, "the other mount to see the result", || is_done(&a));
    });
}

#[test]
fn regression_stores_to_a_mapping_outlast_a_suspension() {
    let store = |mount: &Mount| {
        let file = File::create_new(mount.at("mapped")).unwrap();
        file.write_all_at(b"old", 0).and_then(|()| file.sync_all()).unwrap();
        let mut mapping = Mapping::new(&file, 3, Sharing::Shared, false).unwrap();
        mapping.put(0, b"new");
        (mapping, file)
    };
    let sync = |open: (Mapping, File)| {
        open.0.sync().unwrap_err();
        Some(open)
    };
    with_suspension(store, sync, |mount| std::fs::read(mount.at("mapped")).unwrap() == b"new");
}

#[test]
fn regression_lock_of_a_file_that_is_closed_during_a_suspension_ends() {
    let lock = |mount: &Mount| {
        let file = File::create_new(mount.at("locked")).unwrap();
        sys::try_record_lock(&file, false).map(|()| file).unwrap()
    };
    let is_free = |mount: &Mount| {
        let file = File::options().write(true).open(mount.at("locked")).unwrap();
        sys::try_record_lock(&file, true).is_ok()
    };
    with_suspension(lock, |_closed| None, is_free);
}

#[test]
fn descriptors_outlive_their_paths_and_a_restart() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let machine = |name: &str, rights: &str| {
            let line = administer(server.data(), &format!("invite {name} {rights}"));
            w.mount_builder(&server, name).option(format!("invite={line}")).start()
        };
        let (admin, content) = (machine("admin", "--root"), vec![7; 300_000]);
        for (name, rights) in [("user", "--as daemon"), ("host", "--host")] {
            let mount = machine(name, rights);
            std::fs::create_dir(admin.at(name)).unwrap();
            let files = ["closed", "unlinked"].map(|file| {
                let path = format!("{name}/{file}");
                std::fs::write(admin.at(&path), &content).unwrap();
                shell::script(LIMIT, admin.path(), &format!("chmod 666 {path}; sync {path}"));
                let reader = File::open(mount.at(&path)).unwrap();
                (reader, File::options().write(true).open(mount.at(&path)).unwrap())
            });
            shell::script(LIMIT, admin.path(), &format!("chmod 700 {name}; rm {name}/unlinked"));
            server.kill_and_restart();
            for (reader, writer) in files {
                let mut bytes = vec![0; content.len()];
                reader.read_exact_at(&mut bytes, 0).unwrap();
                assert!(bytes == content, "{name}");
                writer.write_all_at(b"new", 0).unwrap();
                writer.sync_all().unwrap();
            }
            assert!(std::fs::read(admin.at(name).join("closed")).unwrap().starts_with(b"new"));
        }
    });
}

/// A user's UID on a client can differ from the UID on the server.
#[test]
fn user_owns_the_same_files_regardless_of_the_local_uid() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("fusermount3");
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let line = administer(server.data(), "invite host --host --root");
        let host = w.mount_builder(&server, "host").option(format!("invite={line}")).start();
        let prepare = "mkdir -m 700 home; echo old > home/old; chown -R 1:1 home; mkdir -m 700 other; \
                       echo secret > other/f; chown -R 65534:65534 other";
        shell::script(LIMIT, host.path(), prepare);

        let (here, line) =
            (w.subdirectory("client"), administer(server.data(), "invite user --as daemon"));
        std::os::unix::fs::chown(&here, Some(65534), Some(65534)).unwrap();
        // Make /dev/fuse accessible to all in this namespace; some machines restrict it to root.
        let device = "mknod fuse c 10 229; chmod 666 fuse; mount --bind fuse /dev/fuse
             exec setpriv --reuid=65534 --regid=65534 --clear-groups sh -ec \"$@\"";
        let work = "mkdir m; $0 $1 m -o invite=$2; cd m/home; cat old; echo 1 > f; echo 2 >> f; cat f
             mkdir d; touch d/x; chown 65534:65534 d/x; chmod 600 f; mv f d; ls d; stat -c %u:%g . d/x old ../other
             for try in 'ls ../other' 'cat ../other/f'; do
                 if said=$(LC_ALL=C $try 2>&1); then exit 1; fi
                 echo $said | grep -q 'Permission denied'
             done
             cd ../..; fusermount3 -u m";
        let mut mount = Command::new("unshare");
        mount.args(["--mount", "sh", "-ec", device, "sh", work]).current_dir(&here);
        mount
            .env("HOME", &here)
            .env("XDG_RUNTIME_DIR", &here)
            .env("DFS_IDENTITIES", here.join("ids"));
        mount.arg(programs::ours("dfs-fuse")).arg(server.address().to_string()).arg(line);
        let output = shell::output_within(LIMIT, mount);
        assert!(output.status.success(), "{}", shell::describe(&output));
        let own = "65534:65534\n";
        let message = format!("old\n1\n2\nf\nx\n{own}{own}{own}1:1\n");
        assert_eq!(String::from_utf8_lossy(&output.stdout), message);
        let stat = "stat -c %u:%g home/d home/d/f home/d/x; cat home/d/f";
        let output = shell::script(LIMIT, host.path(), stat);
        assert_eq!(output, "1:1\n1:1\n1:1\n1\n2\n");
        w.say("a user with a different local UID owns the same files on every client");
    });
}

#[test]
fn regression_own_cache_gets_no_file_that_its_user_may_not_read() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("fusermount3");
        dfs_fixtures::require_program("setfacl");
        let server = w.server();
        let mut admin = w.mount(&server, "admin");
        let prepare = "umask 022; mkdir d d/unsearchable; cd d
             for n in $(seq 10 40); do echo public-$n >f$n; done
             for f in mode acl write run; do echo secret-$f >f25-$f; done
             echo secret-directory >unsearchable/f; echo public-acl >f25-granted
             chmod 600 f25-mode f25-granted; chmod 622 f25-write; chmod 711 f25-run
             chmod 744 unsearchable; setfacl -m u:65534:- f25-acl; setfacl -m u:65534:r f25-granted
             sync . *";
        shell::script(LIMIT, admin.path(), prepare);
        admin.unmount();
        let here = w.subdirectory("client");
        std::os::unix::fs::chown(&here, Some(65534), Some(65534)).unwrap();
        let device = "mknod fuse c 10 229; chmod 666 fuse; mount --bind fuse /dev/fuse
             exec setpriv --reuid=65534 --regid=65534 --clear-groups sh -ec \"$@\"";
        let work = "mkdir m cache; $0 $2 m -o cache=$PWD/cache; trap 'fusermount3 -uz m' EXIT
             ls -lR m >/dev/null 2>&1 || :; cat m/d/f1? m/d/f2[0-5] >/dev/null
             until grep -raq public-acl cache && grep -raq public-30 cache; do sleep 0.1; done
             if $1 cache pin m/d 2>denied; then exit 1; fi
             $1 cache ls m | grep -q 'pinned.*f40'
             if $1 cache ls m | grep f25-mode; then exit 1; fi
             fusermount3 -u m; trap - EXIT; grep -c f25- denied; grep -raoh 'secret-[a-z]*' cache || :";
        let mut mount = Command::new("unshare");
        mount.args(["--mount", "sh", "-ec", device, "sh", work]).current_dir(&here);
        mount.env("HOME", &here).env("XDG_RUNTIME_DIR", &here);
        mount.args(["dfs-fuse", "dfs"].map(programs::ours)).arg(server.address().to_string());
        let output = shell::output_within(LIMIT, mount);
        assert!(output.status.success(), "{}", shell::describe(&output));
        assert_eq!(String::from_utf8_lossy(&output.stdout), "4\n");
    });
}

#[test]
fn regression_refused_write_is_not_readable() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let [a, b] = [("a", "--as daemon"), ("b", "--host --root")].map(|(name, rights)| {
            let line = administer(server.data(), &format!("invite {name} {rights}"));
            w.mount_builder(&server, name).option(format!("invite={line}")).start()
        });
        shell::script(LIMIT, b.path(), "printf old >f; chmod 666 f");
        let file = File::options().read(true).write(true).open(a.at("f")).unwrap();
        // Opening it for writing takes the lease away.
        shell::script(LIMIT, b.path(), "chmod 644 f; : >>f");
        assert_eq!(std::fs::read(a.at("f")).unwrap(), b"old");
        file.write_at(b"X", 0).unwrap_err();
        assert_eq!(std::fs::read(a.at("f")).unwrap(), b"old");
    });
}
