//! Delegated directories with the metadata in PostgreSQL, and across a failover
//! (`docs/internals/design/delegated-directories.md`).

use super::services::STEP;
use super::{Engines, LIMIT, store};
use dfs_tests::mount::Mount;
use dfs_tests::postgresql::{self, sql};
use dfs_tests::server::Server;
use dfs_tests::{budget, sys, wait, world};
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const DIRECTORIES: u64 = 3;
const FILES: u64 = 4;

fn sync(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

fn write_tree(top: &Path) {
    for dir in (0..DIRECTORIES).map(|n| top.join(n.to_string())) {
        fs::create_dir(&dir).unwrap();
        (0..FILES).for_each(|n| fs::write(dir.join(n.to_string()), b"content").unwrap());
    }
    (0..DIRECTORIES).for_each(|n| sync(&top.join(n.to_string())));
}

#[test]
fn budget_new_file_costs_one_call_with_postgresql() {
    postgresql::require();
    world::run(LIMIT, |w| {
        let database = postgresql::Server::start();
        let url = database.database();
        let names = w.server_builder().arg("--role=name").arg(format!("--metadata={url}")).start();
        let _store = store(w, &names, "store");
        let (a, mut round) = (w.mount(&names, "a"), 0);
        // The first files, and those after a pause, are created synchronously.
        wait::until_true(STEP, "a tree that costs one call per inode", || {
            round += 1;
            let top = a.at(round.to_string());
            fs::create_dir(&top).unwrap();
            sync(a.path());
            let ((), mut calls) = budget::of(&names, || write_tree(&top));
            calls.remove("flush");
            calls == budget::exactly(&[("mkdir", DIRECTORIES), ("commit", DIRECTORIES * FILES)])
        });

        // `xmin` is the transaction that wrote a row.
        fs::create_dir(a.at("last")).unwrap();
        sync(a.path());
        let ino = fs::metadata(a.at("last")).unwrap().ino();
        let pages = format!(
            "SELECT count(*) FROM answer, inode
             WHERE op >= {} AND ino = {ino} AND answer.xmin = inode.xmin",
            3u64 << 61
        );
        assert_eq!(sql(&url, &pages), "1", "a delegation is committed with its directory");
    });
}

/// Stops the leader, and changes a new directory without it. Returns the name of the directory, or
/// `None` with the leader running if the mount waited for a reply.
fn change_without(leader: &Server, mount: &Mount, name: String) -> Option<String> {
    let dir = mount.at(&name);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("removed"), b"old").unwrap();
    sync(&dir);
    leader.process().stop();
    let changing = wait::start("changes of a directory", move || {
        fs::remove_file(dir.join("removed")).unwrap();
        fs::create_dir(dir.join("made")).unwrap();
        fs::write(dir.join("made/file"), b"new").unwrap();
    });
    if changing.ends_within(Duration::from_millis(500)).is_some() {
        return Some(name);
    }
    leader.process().resume();
    changing.within(STEP);
    None
}

#[test]
fn new_leader_shows_changes_that_were_acknowledged_but_not_executed() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let name_server = |name| engines.name_server(w, name).arg("--num-file-servers=1");
        let (first, second) = (name_server("first").start(), name_server("second").stand_by());
        let _store = engines.store(w, "store");
        let listed = format!("{},{}", first.source(), second.source());
        let [a, b] = ["a", "b"].map(|name| w.mount_builder(&first, name).source(&listed).start());
        ["own", "shared"].iter().for_each(|dir| fs::create_dir(a.at(dir)).unwrap());
        assert!(sys::names(&b.at("shared")).unwrap().is_empty());
        let mut round = 0;
        let name = wait::until(STEP, "changes that return early", || {
            round += 1;
            change_without(&first, &a, format!("own/{round}"))
        });
        // The other mount reaches the new leader before the holder can.
        a.daemon().stop();
        first.kill();
        wait::until_true(STEP, "a leader", || TcpStream::connect(second.address()).is_ok());
        let shared = b.at("shared/missing");
        wait::until_true(STEP, "a read from the new leader", || {
            assert!(!shared.exists());
            budget::calls(&second).keys().any(|call| call.starts_with("lookup"))
        });
        let dir = b.at(name);
        let reading = wait::start("a read of the directory", move || {
            (sys::names(&dir).unwrap(), fs::read(dir.join("made/file")).ok())
        });
        reading.must_wait(Duration::from_millis(500));
        a.daemon().resume();
        assert_eq!(reading.within(STEP), (vec!["made".into()], Some(b"new".to_vec())));
    });
}
