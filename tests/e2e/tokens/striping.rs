//! Large reads and writes: atomic, striped, and not through the name server.

use super::{LIMIT, STEP, metric, strict};
use crate::cluster::store;
use crate::libraries::{command, compile, run};
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, sys, wait};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const MIB: u64 = 1 << 20;

fn bytes_below(directory: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.path().is_dir() {
        true => bytes_below(&entry.path()),
        false => entry.metadata().map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(directory).unwrap().map(|entry| size(entry.unwrap())).sum()
}

/// Runs work that writes and reads 12 MiB of a file of width 3.
fn demand_striped(what: &str, names: &Server, stores: &[Server], work: impl FnOnce()) {
    let stored = || stores.iter().map(|store| bytes_below(&store.data().join("objects")));
    let relayed = || metric(names, "dfs_object_io_bytes_total", "");
    let (stored_before, relayed_before): (Vec<u64>, _) = (stored().collect(), relayed());
    work();
    let added: Vec<u64> =
        stored().zip(stored_before).map(|(now, then)| (now - then) / MIB).collect();
    assert_eq!(added, [4, 4, 4], "{what}");
    assert_eq!(relayed() - relayed_before, 0, "{what}");
    assert!(bytes_below(&names.data().join("objects")) < 4096, "{what}");
}

fn cluster(w: &World) -> (Server, Vec<Server>) {
    let names = w.server_builder().args(["--role=name", "--num-file-servers=3", "--replicas=1"]);
    let names = names.start();
    let stores = (0..3).map(|n| store(w, &names, &format!("store{n}"))).collect();
    (names, stores)
}

#[test]
fn mounts_and_the_c_library_stripe_directly_over_the_stores() {
    world::run(LIMIT, |w| {
        let (names, stores) = cluster(w);
        let program = compile(w, &programs::workspace().join("tests/e2e/tokens/shared.c"));
        demand_striped("pfs_write", &names, &stores, || {
            run(command(w, &program, &names), &["stripe"]);
        });
        let data: Vec<u8> = (0..12 * MIB).map(|at| (at % 251) as u8).collect();
        let pair =
            |option: &str| [0, 1].map(|n| strict(w, &names, &format!("{option}{n}"), option));
        let plain = ["a", "b"].map(|name| w.mount(&names, name));
        for (what, [a, b]) in
            [("close", plain), ("strict", pair("off")), ("write-back", pair("on"))]
        {
            fs::write(a.at(what), "").unwrap();
            sys::set_xattr(&a.at(what), "user.dfs.stripe-width", b"3").unwrap();
            demand_striped(what, &names, &stores, || {
                fs::write(a.at(what), &data).unwrap();
                assert!(fs::read(b.at(what)).unwrap() == data);
            });
        }
    });
}

#[test]
fn regression_c_library_stripes_for_a_mapped_user_and_for_the_owner() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let (names, stores) = cluster(w);
        let program = compile(w, &programs::workspace().join("tests/e2e/tokens/shared.c"));
        let line = administer(names.data(), "invite a --host --root");
        let mount = w.mount_builder(&names, "a").option(format!("invite={line}")).start();
        fs::set_permissions(mount.path(), Permissions::from_mode(0o777)).unwrap();
        let as_user = |program: &Path| {
            let mut command = command(w, program, &names);
            command.env("DFS_IDENTITIES", w.dir().join("user"));
            command
        };
        let line = administer(names.data(), "invite user --as daemon");
        run(as_user(&programs::ours("dfs")), &["login", &line]);
        demand_striped("with authentication", &names, &stores, || {
            run(as_user(&program), &["stripe"]);
        });
        assert_ne!(fs::metadata(mount.at("striped")).unwrap().uid(), 0);
        fs::remove_file(mount.at("striped")).unwrap();
        // The owner of the data directory needs no login, and has no certificate for the stores.
        run(command(w, &program, &names), &["stripe"]);
    });
}

#[test]
fn file_just_above_the_inline_limit_is_read_at_the_stores() {
    world::run(LIMIT, |w| {
        let (names, _stores) = cluster(w);
        let (a, b, data) = (w.mount(&names, "a"), w.mount(&names, "b"), vec![1; 65_537]);
        fs::write(a.at("f"), &data).unwrap();
        assert!(fs::read(b.at("f")).unwrap() == data);
        assert_eq!(metric(&names, "dfs_object_io_bytes_total", ""), 0);
    });
}

#[test]
fn c_calls_are_atomic_cheap_and_follow_a_rename() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mount = w.mount(&server, "a");
        let program = compile(w, &programs::workspace().join("tests/e2e/tokens/shared.c"));
        let directory = mount.path().to_str().expect("a plain path");
        for arguments in [&["atomic"][..], &["rename", directory], &["write-back", directory]] {
            run(command(w, &program, &server), arguments);
        }
        wait::until_true(STEP, "the programs have left", || fs::read(mount.at("buffered")).is_ok());
        assert_eq!(fs::read(mount.at("buffered")).unwrap(), b"synced, closed, left open");
        let before = metric(&server, "dfs_rpc_total", "");
        run(command(w, &program, &server), &["cheap"]);
        let requests = metric(&server, "dfs_rpc_total", "") - before;
        assert!((200..250).contains(&requests), "{requests} requests for 200 writes and 200 reads");
    });
}
