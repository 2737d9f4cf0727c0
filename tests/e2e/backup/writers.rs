//! Programs that keep a file open for writing while the server loses its last changes.

use super::LIMIT;
use crate::history::sh;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::{sys, wait, world};
use nix::libc::{EIO, O_APPEND, O_RDWR};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

fn save(file: &File, at: u64) -> io::Result<()> {
    file.write_all_at(b"x", at).and_then(|()| file.sync_all())
}

fn map(path: &Path, flags: i32) -> (File, Mapping) {
    let file = sys::open(path, O_RDWR | flags).unwrap();
    let mapping = Mapping::new(&file, 3, Sharing::Shared, false).unwrap();
    (file, mapping)
}

fn store(mapping: &mut Mapping, at: usize, byte: u8) -> io::Result<()> {
    mapping.put(at, &[byte]);
    mapping.sync()
}

#[track_caller]
fn assert_eio(result: io::Result<()>) {
    assert_eq!(result.unwrap_err().raw_os_error(), Some(EIO));
}

#[test]
fn regression_writer_does_not_continue_after_data_that_a_restore_has_lost() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        let strict = w.mount_builder(&server, "b").option("mode=strict").option("restart").start();
        let plain = w.mount_builder(&server, "a").option("restart").start();
        let files = [plain.at("1"), strict.at("2")].map(|path| File::create(path).unwrap());
        files.iter().for_each(|file| save(file, 0).unwrap());
        let log = File::options().append(true).create(true).open(plain.at("log")).unwrap();
        save(&log, 0).unwrap();
        sh(w, &server, "dfs backup copy");
        files.iter().chain([&log]).for_each(|file| save(file, 1).unwrap());
        server.kill();
        sh(w, &server, "rm -r data; dfs restore copy data");
        // Before the index of its cache has the last version.
        Keeper::of(&plain).kill();
        server.start();
        sh(w, &server, "dfs mkdir /new");
        // The daemon restarts before and after it has noticed the loss.
        for _ in 0..2 {
            Keeper::of(&strict).kill();
            sh(w, &server, "eventually ls a/new b/new; printf y 1<>a/1; printf y 1<>b/2");
            for result in files.iter().flat_map(|file| [file.set_len(2), save(file, 2)]) {
                assert_eio(result);
            }
            assert_eio(log.set_len(9));
            save(&log, 0).unwrap();
            Keeper::of(&plain).kill();
        }
        sh(w, &server, "test $(dfs cat /1 /2 /log) = yyxxx");
    });
}

#[test]
fn regression_writer_notices_a_rollback_after_another_client_has_written_the_file() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = |name| w.mount_builder(&server, name).source(relay.address().to_string());
        let mounts = [builder("a").start(), builder("b").option("mode=strict").start()];
        let create =
            |name| [0, 1].map(|n| File::create(mounts[n].at(format!("{name}{n}"))).unwrap());
        let (lost, kept) = (create("lost"), create("kept"));
        lost.iter().chain(&kept).for_each(|file| save(file, 0).unwrap());
        sh(w, &server, "dfs backup copy");
        lost.iter().for_each(|file| save(file, 1).unwrap());
        relay.cut();
        server.kill();
        sh(w, &server, "rm -r data; dfs restore copy data");
        server.start();
        let _c = w.mount(&server, "c");
        sh(w, &server, "for f in c/*; do printf y 1<>$f; done; touch c/new; sync c/*");
        server.kill_and_restart();
        relay.silence();
        sh(w, &server, "eventually ls a/new b/new");
        lost.iter().for_each(|file| assert_eio(save(file, 2)));
        kept.iter().for_each(|file| save(file, 1).unwrap());
        sh(w, &server, "printf yyyxyx > want; dfs cat /lost0 /lost1 /kept0 /kept1 | cmp want");
    });
}

#[test]
fn regression_mount_moves_to_a_copy_that_started_before_its_server() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        sh(
            w,
            &server,
            "printf old | tee a/f a/g; sync a/?; dfs backup copy; dfs restore copy spare",
        );
        let spare = w.server_builder().short_session().data(&w.dir().join("spare")).start();
        server.kill_and_restart();
        let file = sys::open(&a.at("f"), O_RDWR).unwrap();
        save(&file, 3).unwrap();
        sh(w, &server, "printf newer > a/g; sync a/g");
        sh(w, &spare, "dfs mkdir /new");
        server.kill();
        relay.redirect(spare.address());
        sh(w, &spare, "eventually ls a/new; test $(cat a/f a/g) = oldold");
        assert_eio(save(&file, 4));
        sh(w, &spare, "printf 1 >> a/g; printf 2 1<> a/f; test $(dfs cat /f /g) = 2ldold1");
    });
}

#[test]
fn regression_lock_is_lost_at_a_restored_server_with_the_same_epoch() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = |name| w.mount_builder(&server, name).source(relay.address().to_string());
        let a = builder("a").option("restart").start();
        let b = builder("b").option("mode=strict").start();
        sh(w, &server, "printf old | tee a/f b/g; sync a/f b/g");
        server.kill();
        // Unlike a backup, it has the sessions.
        sh(w, &server, "cp -a data copy");
        server.start();
        let files = [a.at("f"), b.at("g")].map(|path| sys::open(&path, O_RDWR).unwrap());
        files.iter().for_each(|file| file.lock().unwrap());
        relay.cut();
        server.kill();
        sh(w, &server, "rm -r data; mv copy data");
        server.start();
        let _c = w.mount(&server, "c");
        sh(w, &server, "flock c/f flock c/g touch c/new");
        Keeper::of(&a).kill();
        relay.silence();
        sh(w, &server, "eventually ls a/new b/new");
        for file in &files {
            assert_eio(file.write_all_at(b"x", 0));
            assert_eio(file.set_len(1));
        }
        assert_eio(files[1].read_exact_at(&mut [0], 0));
        sh(w, &server, "test $(cat c/f c/g) = oldold");
    });
}

#[test]
fn regression_fsync_succeeds_if_a_restore_has_left_its_file_unchanged() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        let _a = w.mount(&server, "a");
        // A child of this process would wait for the server when it closes an inherited descriptor.
        let start_writer = "
            ( (printf x; eventually test -e go; printf y) | dd of=a/f bs=1 conv=fsync &&
              touch saved ) >log 2>&1 &
            eventually grep -q x a/f; sync a/f; dfs backup copy";
        sh(w, &server, start_writer);
        server.kill();
        sh(w, &server, "touch go; eventually sh -c 'dfs why mnt-a | grep waits'");
        sh(w, &server, "rm -r data; dfs restore copy data");
        server.start();
        sh(w, &server, "eventually test -e saved; test $(dfs cat /f) = xy");
    });
}

#[test]
fn regression_append_does_not_follow_buffered_ones_that_a_restore_has_refused() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("mode=strict,write_back=on");
        let a = builder.source(relay.address().to_string()).start();
        sh(w, &server, "printf old > a/f; sync a/f; dfs backup copy; dfs restore copy spare");
        let spare = w.server_builder().short_session().data(&w.dir().join("spare")).start();
        let mut file = File::options().append(true).open(a.at("f")).unwrap();
        file.write_all(b"1").unwrap();
        relay.redirect(spare.address());
        // The first write that waits for the new session also finds the loss.
        wait::until_true(LIMIT, "an append fails", || file.write_all(b"2").is_err());
        drop(file);
        sh(w, &spare, "test $(dfs cat /f) = old");
    });
}

#[test]
fn regression_waiting_truncation_does_not_reach_a_file_that_was_rolled_back() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount_builder(&server, "a").option("mode=strict").start();
        sh(w, &server, "printf old > a/f; sync a/f");
        server.kill();
        sh(w, &server, "cp -a data copy");
        server.start();
        let file = File::options().write(true).open(a.at("f")).unwrap();
        save(&file, 3).unwrap();
        server.kill();
        let call = std::thread::spawn(move || file.set_len(4));
        sh(w, &server, "eventually sh -c 'dfs why mnt-a | grep waits'; rm -r data; mv copy data");
        server.start();
        assert_eio(call.join().unwrap());
        sh(w, &server, "test $(dfs cat /f | wc -c) = 3");
    });
}

fn stores_after_a_rollback(option: &'static str, flags: i32) {
    world::run(LIMIT, move |w| {
        w.disable_authentication();
        let server = w.server();
        let a = w.mount_builder(&server, "a").option(option).start();
        sh(w, &server, "printf old > a/f; sync a/f; dfs backup copy");
        let (file, mut old) = map(&a.at("f"), flags);
        store(&mut old, 0, b'L').unwrap();
        server.kill();
        sh(w, &server, "rm -r data; dfs restore copy data");
        server.start();
        sh(w, &server, "eventually grep -qx old a/f");
        assert_eio(store(&mut old, 1, b'X'));
        if flags & O_APPEND == 0 {
            assert_eio(file.write_all_at(b"Y", 2));
        }
        // The kernel reads the page again, and writes it back through the newest mapping.
        let new = map(&a.at("f"), 0);
        assert_eio(store(&mut old, 2, b'Z'));
        drop((file, old, new));
        sh(
            w,
            &server,
            "test $(dfs cat /f) = old; cd cache-a/recovered; grep oX *.data; grep Z *.data",
        );
        store(&mut map(&a.at("f"), 0).1, 0, b'N').unwrap();
        sh(w, &server, "test $(dfs cat /f) = Nld");
    });
}

#[test]
fn regression_stores_to_a_file_that_was_rolled_back_move_to_the_recovery_area() {
    stores_after_a_rollback("hard", 0);
}

#[test]
fn regression_stores_of_an_appender_do_not_reach_a_file_that_was_rolled_back() {
    stores_after_a_rollback("hard", O_APPEND);
}

#[test]
fn regression_strict_stores_do_not_reach_a_file_that_was_rolled_back() {
    stores_after_a_rollback("mode=strict", 0);
}

#[test]
fn regression_stores_that_get_no_lease_move_to_the_recovery_area() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount_builder(&server, "a").option("lease_wait=1s").start();
        let b = w.mount(&server, "b");
        sh(w, &server, "printf old > b/f");
        let _holder = File::options().write(true).open(b.at("f")).unwrap();
        store(&mut map(&a.at("f"), 0).1, 1, b'X').unwrap_err();
        sh(w, &server, "test $(cat a/f) = old; grep -qx oXd cache-a/recovered/*.data");
    });
}

#[test]
fn regression_unsaved_data_is_not_committed_to_another_empty_file_with_its_number() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let create = |mount, name| {
            let mount = w.mount(&server, mount);
            File::create(mount.at(name)).unwrap().sync_all().unwrap();
            (mount.at(name).metadata().unwrap().ino(), mount)
        };
        let (number, mut a) = create("a", "lost");
        let lost = File::options().write(true).open(a.at("lost")).unwrap();
        server.kill();
        lost.write_all_at(b"private", 0).unwrap();
        a.kill_and_detach();
        sh(w, &server, "rm -r data");
        server.start();
        let (reused, mut b) = create("b", "other");
        assert_eq!(reused, number);
        b.unmount();
        server.kill_and_restart();
        a.again();
        sh(w, &server, "eventually grep -rx private cache-a/recovered; test ! -s a/other");
    });
}
