//! Copies of ordinary conflicts on the server (P23).

use crate::history::sh;
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::shell::Running;
use dfs_tests::test_user::TestUser;
use dfs_tests::{shell, sys, wait, world};
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const NOBODY: u32 = 65534;

/// The names in `d` that end in `suffix`.
fn copies(mount: &Mount, suffix: &str) -> Vec<PathBuf> {
    let names = sys::names(&mount.at("d")).unwrap().into_iter();
    names.filter(|name| name.ends_with(suffix)).map(|name| mount.at("d").join(name)).collect()
}

#[test]
fn regression_conflict_is_copied_beside_its_file_for_a_writer_who_may_read_it() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        let setup = "mkdir -m 777 d; cd d; echo base | tee secret >notes; chmod 622 secret; \
            chmod 666 notes; sync . *";
        // The mount keeps the leases that it has taken for root.
        shell::script(LIMIT, a.path(), setup);
        let (writer, dir) =
            (TestUser { uid: NOBODY, gid: NOBODY, ..TestUser::default() }, a.at("d"));
        let files = writer.does(move || {
            ["secret", "notes"].map(|name| {
                let file = sys::open(&dir.join(name), libc::O_WRONLY).unwrap();
                file.write_all_at(b"mine\n", 0).map(|()| file).unwrap()
            })
        });
        a.kill();
        drop(files);
        shell::script(LIMIT, b.path(), "echo theirs | tee d/secret >d/notes");
        a.again();
        wait::until_true(LIMIT, "the copy", || copies(&a, ".dfs-conflict").len() == 1);
        let list = || sh(w, &server, &format!("dfs recovered --cache {} ls", a.cache().display()));
        wait::until_true(LIMIT, "its record", || list().contains("copied to /d/.notes."));
        wait::until_true(LIMIT, "the other entry", || list().contains("/d/secret"));
        // It waits for the copies that are due.
        a.unmount();
        let [copy] = &copies(&b, ".dfs-conflict")[..] else { panic!("{}", a.log()) };
        let attr = copy.metadata().unwrap();
        assert_eq!((attr.uid(), attr.mode() & 0o7777), (NOBODY, 0o600));
        assert_eq!(fs::read(copy).unwrap(), b"mine\n");
        assert_eq!(fs::read(b.at("d/notes")).unwrap(), b"theirs\n");
        fs::remove_file(copy).unwrap();
        a.again();
        a.unmount();
        assert_eq!(sys::names(&b.at("d")).unwrap(), ["notes", "secret"]);
    });
}

#[test]
fn copy_of_a_partly_cached_file_has_the_unsaved_bytes_and_says_so() {
    const SIZE: usize = 3 << 20;
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts_with_short_sessions();
        fs::create_dir(b.at("d")).unwrap();
        fs::write(b.at("d/large"), vec![1; SIZE]).unwrap();
        let file = sys::open(&a.at("d/large"), libc::O_WRONLY).unwrap();
        file.write_all_at(b"mine", 1 << 20).unwrap();
        a.daemon().stop();
        fs::write(b.at("d/large"), "theirs").unwrap();
        a.daemon().resume();
        assert!(file.sync_all().is_err());
        wait::until_true(LIMIT, "the copy", || !copies(&a, ".dfs-conflict-partial").is_empty());
        let mut expected = vec![0; SIZE];
        expected[1 << 20..][..4].copy_from_slice(b"mine");
        assert!(fs::read(&copies(&b, ".dfs-conflict-partial")[0]).unwrap() == expected);
    });
}

#[test]
fn regression_unsaved_data_of_an_absent_mount_is_a_conflict_if_its_file_is_replaced() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts_with_short_sessions();
        fs::create_dir(b.at("d")).unwrap();
        let names = ["d/renamed-over", "d/recreated", "d/removed"];
        names.iter().for_each(|name| fs::write(b.at(name), "base").unwrap());
        let files = names.map(|name| sys::open(&a.at(name), libc::O_RDWR).unwrap());
        files.iter().for_each(|file| file.write_all_at(b"mine", 0).unwrap());
        a.daemon().stop();
        fs::write(b.at("d/new"), "theirs").unwrap();
        fs::rename(b.at("d/new"), b.at(names[0])).unwrap();
        names[1..].iter().for_each(|name| fs::remove_file(b.at(name)).unwrap());
        fs::write(b.at(names[1]), "theirs").unwrap();
        fs::File::open(b.at("d")).unwrap().sync_all().unwrap();
        a.daemon().resume();
        assert_eq!(files.map(|file| file.sync_all().is_ok()), [false, false, true]);
        wait::until_true(LIMIT, "the copies", || copies(&b, ".dfs-conflict").len() == 2);
        assert!(copies(&b, ".dfs-conflict").iter().all(|it| fs::read(it).unwrap() == b"mine"));
        let recovered = format!("dfs recovered --cache {}", a.cache().display());
        let diff = format!("{recovered} diff $({recovered} ls | awk '/recreated/ {{ print $1 }}')");
        assert!(sh(w, &server, &diff).contains("+mine"));
    });
}

#[test]
fn regression_data_of_a_program_that_is_killed_offline_outlasts_the_replacement_of_its_file() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("python3");
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        let b = w.mount(&server, "b");
        shell::script(LIMIT, b.path(), "mkdir d; echo base >d/f; sync d/f");
        // A shell would close a copy of the descriptor, and thus commit the file.
        let mut command = Command::new("python3");
        let script = "import os; os.write(os.open('d/f', os.O_WRONLY), b'mine\\n'); \
            print(flush=True); input()";
        let output = w.dir().join("output");
        command
            .args(["-c", script])
            .current_dir(a.path())
            .stdout(fs::File::create(&output).unwrap());
        let mut writer = Running::start_with_input(command);
        wait::until_true(LIMIT, "the write", || output.metadata().unwrap().len() > 0);
        relay.cut();
        kill(Pid::from_raw(writer.pid()), Signal::SIGKILL).unwrap();
        writer.end_within(LIMIT);
        shell::script(LIMIT, b.path(), "echo theirs >d/new; mv d/new d/f");
        relay.silence();
        wait::until_true(LIMIT / 6, "the copy", || copies(&b, ".dfs-conflict").len() == 1);
        assert_eq!(fs::read(&copies(&b, ".dfs-conflict")[0]).unwrap(), b"mine\n");
    });
}
