//! Exclusive creations around the failure of a link (P4).

use super::early::{BACK_WITHIN, LIMIT, warm_up};
use crate::history::sh;
use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, prepare_early_changes};
use dfs_tests::relay::Relay;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{sys, wait, world};
use nix::libc::{EBUSY, EEXIST};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

/// Two mounts. The first has created `d/lock` in its new directory after its link has failed.
fn lock_without_a_link(w: &World) -> (Server, Relay, Mount, Mount) {
    prepare_early_changes(w);
    let server = w.server_builder().short_session().start();
    let relay = Relay::to(server.address());
    let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
    let (b, lock) = (w.mount(&server, "b"), a.at("d/lock"));
    let realtime = Realtime::start(&[server.process(), a.daemon()]);
    warm_up(&a.at("d"));
    relay.cut();
    wait::within(BACK_WITHIN, "the early mkdir", move || fs::create_dir(lock).unwrap());
    drop(realtime);
    (server, relay, a, b)
}

fn error_of_mkdir(mount: &Mount, path: &str) -> Option<i32> {
    fs::create_dir(mount.at(path)).err().and_then(|error| error.raw_os_error())
}

#[test]
fn regression_new_directory_accepts_no_name_until_its_creator_returns() {
    world::run(LIMIT, |w| {
        let (server, relay, a, b) = lock_without_a_link(w);
        assert_eq!(error_of_mkdir(&b, "d/lock"), Some(EBUSY));
        fs::remove_file(b.at("d/old0")).unwrap();
        fs::write(b.at("d/old1"), "changed").unwrap();
        // The removal has delegated nothing, so this does not return early.
        assert_eq!(File::create(b.at("d/file")).unwrap_err().raw_os_error(), Some(EBUSY));
        server.kill_and_restart();
        assert_eq!(error_of_mkdir(&b, "d/lock"), Some(EBUSY));
        relay.silence();
        File::open(a.at("d")).unwrap().sync_all().unwrap();
        assert_eq!(error_of_mkdir(&b, "d/lock"), Some(EEXIST));
        assert_eq!(error_of_mkdir(&b, "d/other"), None);
    });
}

#[test]
fn regression_server_that_restarts_before_the_lapse_still_protects_a_new_directory() {
    world::run(LIMIT, |w| {
        let (server, relay, a, b) = lock_without_a_link(w);
        server.kill_and_restart();
        assert_eq!(error_of_mkdir(&b, "d/lock"), Some(EBUSY));
        relay.silence();
        File::open(a.at("d")).unwrap().sync_all().unwrap();
        assert_eq!(error_of_mkdir(&b, "d/lock"), Some(EEXIST));
    });
}

#[test]
fn dropped_client_blocks_no_directory() {
    world::run(LIMIT, |w| {
        let (server, relay, _a, b) = lock_without_a_link(w);
        let remedy = "dfs mkdir /d/lock 2>&1 | grep -o 'dfs clients drop [0-9]*'";
        sh(w, &server, &format!("command=$({remedy} || true); test -n \"$command\"; $command"));
        assert_eq!(error_of_mkdir(&b, "d/lock"), None);
        relay.silence();
    });
}

#[test]
fn file_needs_no_round_trip_after_an_exclusive_creation_that_has_waited() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let server = w.server();
        let a = w.mount(&server, "a");
        sh(w, &server, "dfs mkdir /d");
        let realtime = Realtime::start(&[server.process(), a.daemon()]);
        warm_up(&a.at("d"));
        let mut file = File::create_new(a.at("d/new")).unwrap();
        server.while_stopped("the rest of `cp -p`", move || {
            file.write_all(b"data").unwrap();
            file.set_permissions(Permissions::from_mode(0o604)).unwrap();
        });
        drop(realtime);
        let b = w.mount(&server, "b");
        assert_eq!(fs::read(b.at("d/new")).unwrap(), b"data");
        let [here, there] = [&a, &b].map(|mount| sys::look(&mount.at("d/new")).unwrap().times);
        assert_eq!(here, there);
        assert_eq!(fs::metadata(b.at("d/new")).unwrap().permissions().mode() & 0o777, 0o604);
    });
}
