//! Delegated directories with the metadata in PostgreSQL, and across a failover
//! (`docs/internals/design/delegated-directories.md`).

use super::services::STEP;
use super::{Engines, LIMIT, store};
use crate::budgets::{costs, draw_numbers, one_commit_each};
use dfs_tests::postgresql::{self, sql};
use dfs_tests::realtime::{Realtime, keep_in_memory, prepare_early_changes};
use dfs_tests::{budget, sys, wait, world};
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DIRECTORIES: u64 = 3;
const FILES: u64 = 10;

fn sync(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

#[test]
fn budget_new_file_costs_one_call_with_postgresql() {
    postgresql::require();
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let database = postgresql::Server::start();
        let url = database.database();
        let names = w.server_builder().arg("--role=name").arg(format!("--metadata={url}")).start();
        let _store = store(w, &names, "store");
        let a = w.mount(&names, "a");
        let realtime = Realtime::start(&[names.process(), a.daemon()]);
        draw_numbers(&names, &a);
        fs::create_dir(a.at("top")).unwrap();
        sync(a.path());
        for dir in (0..DIRECTORIES).map(|n| a.at(format!("top/{n}"))) {
            costs(&names, "mkdir", &[("mkdir", 1)], || fs::create_dir(&dir).unwrap());
            one_commit_each((&names, &dir), FILES, |n| {
                fs::write(dir.join(n.to_string()), b"content").unwrap();
            });
        }
        drop(realtime);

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

/// Creates a directory with one file, and returns changes of it that need no reply.
fn prepare_changes(dir: PathBuf) -> impl FnOnce() + Send + 'static {
    fs::create_dir(&dir).unwrap();
    // The first exclusive creation in a new tree waits.
    fs::File::create_new(dir.join("removed")).unwrap();
    sync(&dir);
    move || {
        fs::remove_file(dir.join("removed")).unwrap();
        fs::create_dir(dir.join("made")).unwrap();
        fs::write(dir.join("made/file"), b"new").unwrap();
    }
}

#[test]
fn new_leader_shows_changes_that_were_acknowledged_but_not_executed() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let engines = Engines::start();
        let name_server = |name| engines.name_server(w, name).arg("--num-file-servers=1");
        let (first, second) = (name_server("first").start(), name_server("second").start_standby());
        let _store = engines.store(w, "store");
        let listed = format!("{},{}", first.source(), second.source());
        let [a, b] = ["a", "b"].map(|name| w.mount_builder(&first, name).source(&listed).start());
        ["own", "shared"].iter().for_each(|dir| fs::create_dir(a.at(dir)).unwrap());
        assert!(sys::names(&b.at("shared")).unwrap().is_empty());
        let realtime = Realtime::start(&[first.process(), a.daemon()]);
        draw_numbers(&first, &a);
        // The first asynchronous call opens the stream that later ones use.
        prepare_changes(a.at("own/first"))();
        let name = "own/second";
        let changes = prepare_changes(a.at(name));
        first.process().stop();
        wait::within(STEP, "changes without the leader", changes);
        drop(realtime);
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
