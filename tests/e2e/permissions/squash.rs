//! Root squashing: the server maps the superuser to `nobody`.

use super::calls::{ALICE, BOB, STAFF, alice, bob, mode_of, root};
use super::{LIMIT, open_to_all};
use dfs_tests::secured::administer;
use dfs_tests::shell::Running;
use dfs_tests::sys::{self, errno};
use dfs_tests::test_user::TestUser;
use dfs_tests::{wait, world};
use nix::libc;
use nix::unistd::truncate;
use std::fs::{File, FileTimes, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::UNIX_EPOCH;

#[test]
fn permissions_of_squashed_root_apply_to_cached_data() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        let mut a = w.mount(&server, "a");
        open_to_all(&[w.dir(), a.path()]);
        a.unmount();
        server.stop();
        let server = w.server_builder().data(server.data()).arg("--root-squash").start();
        let a = w.mount(&server, "squashed");
        let (dir, secret, open) = (a.at("d"), a.at("d/secret"), a.at("open"));
        let kept = a.at("kept");
        let modes = [(&dir, 0o711), (&secret, 0o600), (&open, 0o644)];
        alice().does(|| {
            std::fs::create_dir(&dir).unwrap();
            for path in [&secret, &open] {
                std::fs::write(path, "text").unwrap();
                File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
            }
            for (path, mode) in modes {
                std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            }
            // Timestamps of a file that is being written are sent with its commit.
            let mut file = File::create(&kept).unwrap();
            file.write_all(b"text").unwrap();
            let times = FileTimes::new().set_accessed(UNIX_EPOCH).set_modified(UNIX_EPOCH);
            file.set_times(times).unwrap();
            file.sync_all().unwrap();
            drop(file);
            assert_eq!(std::fs::read(&kept).unwrap(), b"text");
            assert_eq!(std::fs::metadata(&kept).unwrap().modified().unwrap(), UNIX_EPOCH);
            // After this, everything is cached on this client.
            assert_eq!(std::fs::read(&secret).unwrap(), b"text");
            assert_eq!(sys::names(&dir).unwrap(), ["secret"]);
        });
        let privileged = TestUser { capabilities: Some(u64::MAX), ..bob() };
        for (who, person) in [("root", root()), ("capable", privileged)] {
            let writing = || OpenOptions::new().write(true).open(&secret).map(drop);
            let cutting = || OpenOptions::new().write(true).truncate(true).open(&open).map(drop);
            for (what, result) in [
                ("read", person.does(|| std::fs::read(&secret).map(drop))),
                ("write", person.does(writing)),
                ("cut", person.does(cutting)),
                ("truncate", person.does(|| Ok(truncate(&open, 0)?))),
                ("list", person.does(|| sys::names(&dir).map(drop))),
                ("chown", person.does(|| chown(&open, Some(BOB), None))),
            ] {
                let refused = result.map_err(errno);
                assert!([Err(libc::EACCES), Err(libc::EPERM)].contains(&refused), "{who} {what}");
            }
            assert_eq!(person.does(|| std::fs::read(&open)).unwrap(), b"text", "{who}");
        }
        assert_eq!(alice().does(|| std::fs::read(&secret)).unwrap(), b"text");
    });
}

#[test]
fn permissions_of_squashed_root_are_those_of_nobody() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        let mut a = w.mount(&server, "a");
        open_to_all(&[w.dir(), a.path()]);
        std::fs::write(a.at("secret"), "text").unwrap();
        std::fs::set_permissions(a.at("secret"), Permissions::from_mode(0o600)).unwrap();
        a.unmount();
        server.stop();
        let server = w.server_builder().data(server.data()).arg("--root-squash").start();
        let a = w.mount(&server, "squashed");
        let new = OpenOptions::new().write(true).create_new(true).mode(0o644).open(a.at("new"));
        drop(new.unwrap());
        assert_eq!(mode_of(&a.at("new")), "100644 65534:65534");
        let chown = chown(a.at("new"), Some(0), None).map_err(errno);
        assert_eq!(chown, Err(libc::EPERM));
        let chmod = std::fs::set_permissions(a.at("secret"), Permissions::from_mode(0o644));
        assert_eq!(chmod.map_err(errno), Err(libc::EPERM));
        assert_eq!(std::fs::read(a.at("secret")).map_err(errno), Err(libc::EACCES));
    });
}

/// If one user's denied lookup invalidated a dentry, the kernel would drop it for all users.
#[test]
fn regression_refusal_of_one_user_leaves_the_working_directories_of_others() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        let mut a = w.mount(&server, "a");
        open_to_all(&[w.dir(), a.path()]);
        a.unmount();
        server.stop();
        let server = w.server_builder().data(server.data()).arg("--root-squash").start();
        let a = w.mount(&server, "squashed");
        let work_dir = a.at("d/in");
        let script = format!(
            "mkdir -p {0} && chmod 700 {0}/.. && cd {0} && exec sleep 1000",
            work_dir.display()
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script]).uid(ALICE).gid(STAFF);
        let program = Running::start(command);
        wait::until_true(LIMIT, "a program in the folder", || program.work_dir() == work_dir);
        // After the restart the kernel revalidates every name.
        server.kill_and_restart();
        assert!(std::fs::read_dir(a.at("d")).is_err(), "root is squashed");
        let _ = std::fs::metadata(&work_dir);
        assert_eq!(program.work_dir(), work_dir);
    });
}

#[test]
fn permissions_of_a_new_root_directory_follow_the_flags() {
    world::run(LIMIT, |w| {
        let owner = format!("--root-owner={ALICE}:{STAFF}");
        let builder = w.server_builder().arg("--root-squash").arg(owner);
        let server = builder.arg("--root-mode=750").start();
        let a = w.mount(&server, "a");
        open_to_all(&[w.dir()]);
        assert_eq!(mode_of(a.path()), format!("40750 {ALICE}:{STAFF}"));
        alice().does(|| std::fs::create_dir(a.at("d")).unwrap());
        assert_eq!(
            errno(root().does(|| std::fs::create_dir(a.at("e")).unwrap_err())),
            libc::EACCES
        );
    });
}

#[test]
fn regression_squashed_root_recovers_a_file_as_its_writer() {
    recovers_a_file_as_its_writer(false);
}

#[test]
fn regression_root_of_an_invited_host_recovers_a_file_as_its_writer() {
    recovers_a_file_as_its_writer(true);
}

fn recovers_a_file_as_its_writer(is_secured: bool) {
    world::run(LIMIT, move |w| {
        w.disable_authentication();
        let flag = if is_secured { "--secure" } else { "--root-squash" };
        let builder = w.server_builder().short_session().arg(flag);
        let server = builder.arg(format!("--root-owner={ALICE}:{STAFF}")).start();
        let invite = |name| administer(server.data(), &format!("invite {name} --host"));
        let [mut a, b] = ["a", "b"].map(|name| {
            let option = if is_secured { format!("invite={}", invite(name)) } else { "rw".into() };
            w.mount_builder(&server, name).option(option).start()
        });
        let login = if is_secured { format!("dfs login '{}'", invite("c")) } else { ":".into() };
        open_to_all(&[w.dir()]);
        let mut file = alice().does(|| {
            std::fs::create_dir(a.at("home")).unwrap();
            std::fs::set_permissions(a.at("home"), Permissions::from_mode(0o700)).unwrap();
            let file = File::create(a.at("home/f")).unwrap();
            file.sync_all().unwrap();
            file
        });
        server.process().stop();
        file.write_all(b"mine\n").unwrap();
        a.kill_and_detach();
        drop(file);
        server.process().resume();
        alice().does(|| std::fs::write(b.at("home/f"), "theirs\n").unwrap());
        a.again();
        let recover = format!(
            "export DFS_IDENTITIES=$PWD/login; {login}
             eventually sh -c 'ls cache-a/recovered/*.txt'
             entry=\"--cache cache-a $(basename cache-a/recovered/*.txt .txt)\"
             dfs recovered diff $entry | grep -x +mine
             dfs recovered apply $entry --to /home/g; dfs recovered apply $entry --force
             test \"$(as {ALICE} stat -c %u b/home/g)\" = {ALICE}
             test \"$(as {ALICE} cat b/home/f b/home/g | xargs)\" = 'mine mine'
             as {ALICE} mkdir -m 777 b/public; as 3000 mkdir -m 770 b/public/team
             refused denied dfs recovered apply $entry --to /public/team/f
             setpriv --groups 3000 dfs recovered apply $entry --to /public/team/f
             test \"$(as 3000 stat -c %u:%s b/public/team/f)\" = {ALICE}:5"
        );
        crate::history::sh(w, &server, &recover);
    });
}
