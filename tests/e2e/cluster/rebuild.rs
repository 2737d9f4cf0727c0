//! `dfs-server rebuild`: recovering lost metadata from the file stores.

use super::services::{STEP, TIMERS, content, until_metric, write_synced};
use super::{LIMIT, store};
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, ServerBuilder};
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, tree, wait};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// The number of rebuilt inodes, or the error message.
fn rebuild(stores: &[&Server], to: &Path, flags: &[&str]) -> Result<u64, String> {
    let stores: Vec<_> = stores.iter().map(|store| store.source()).collect();
    let mut command = Command::new(programs::ours("dfs-server"));
    command.args(["rebuild", "--from-stores", &stores.join(",")]).args(flags).arg("--data").arg(to);
    let output = shell::output_within(STEP, command);
    let (out, err) = (String::from_utf8_lossy(&output.stdout), &output.stderr);
    match output.status.code() {
        Some(0) => Ok(out.split(' ').next().unwrap().parse().unwrap()),
        Some(1) => Err(String::from_utf8_lossy(err).into_owned()),
        _ => panic!("{}", shell::describe(&output)),
    }
}

/// Waits until the stores' records hold `inodes` inodes. A file can be recorded before its data, so
/// tests create a directory after their last write.
fn until_recorded(w: &World, store: &Server, inodes: u64, flags: &[&str]) {
    let probe = w.dir().join("probe");
    wait::until_true(STEP, "all metadata is in the stores", || {
        let found = rebuild(&[store], &probe, flags);
        fs::remove_dir_all(&probe).unwrap();
        found == Ok(inodes)
    });
}

fn name_server<'w>(w: &'w World, name: &str, stores: usize) -> ServerBuilder<'w> {
    let builder = w.server_builder().data(&w.dir().join(name)).env(TIMERS);
    builder.args(["--role=name", "--replicas=1"]).arg(format!("--num-file-servers={stores}"))
}

#[test]
fn regression_rebuild_finds_all_stores_or_names_the_missing_ones() {
    world::run(LIMIT, |w| {
        let names = name_server(w, "names", 3).start();
        let stores = ["s0", "s1", "s2"].map(|name| store(w, &names, name));
        until_metric(&names, "dfs_stores 3");
        let mut a = w.mount(&names, "a");
        (0..400).for_each(|n| fs::write(a.at(n.to_string()), n.to_string()).unwrap());
        write_synced(&a.at("large"), 1).unwrap();
        fs::create_dir(a.at("last")).unwrap();
        let (before, last) = (tree::describe(a.path()), fs::metadata(a.at("large")).unwrap().ino());
        a.unmount();
        stores.iter().for_each(|store| until_recorded(w, store, 403, &[]));
        names.kill();

        let new = w.dir().join("new");
        stores[2].kill();
        let error = rebuild(&[&stores[0]], &new, &[]).unwrap_err();
        assert!(
            error.contains(&stores[2].source()) && error.contains("--allow-partial"),
            "{error}"
        );
        for index in ["copies.db", "copies.db-wal"] {
            fs::remove_file(stores[2].data().join(index)).unwrap();
        }
        stores[2].start();
        let error = rebuild(&[&stores[2]], &new, &[]).unwrap_err();
        assert!(error.contains("a list of the others"), "{error}");

        let other = name_server(w, "other", 1).start();
        let foreign = store(w, &other, "foreign");
        until_metric(&foreign, "dfs_filestore_registered 1");
        let error = rebuild(&[&stores[0], &foreign], &new, &["--allow-partial"]).unwrap_err();
        assert!(error.contains("belongs to file system"), "{error}");
        foreign.kill();
        let partial = w.dir().join("partial");
        rebuild(&[&stores[0], &foreign], &partial, &[]).unwrap_err();
        assert_eq!(rebuild(&[&stores[0], &foreign], &partial, &["--allow-partial"]), Ok(403));

        assert_eq!(rebuild(&[&stores[1]], &new, &[]), Ok(403));
        assert!(rebuild(&[&stores[1]], &new, &[]).unwrap_err().contains("specify a new directory"));
        let again = name_server(w, "new", 3).at(names.address()).start();
        let b = w.mount(&again, "b");
        assert_eq!(tree::describe(b.path()), before);
        write_synced(&b.at("later"), 2).unwrap();
        assert!(fs::metadata(b.at("later")).unwrap().ino() > last);
        assert!(fs::read(w.mount(&again, "c").at("later")).unwrap() == content(2));
    });
}

#[test]
fn regression_older_metadata_does_not_replace_the_records() {
    world::run(LIMIT, |w| {
        let names = name_server(w, "names", 1).start();
        let store = store(w, &names, "store");
        until_metric(&store, "dfs_filestore_registered 1");
        assert!(names.stop().success());
        shell::script(STEP, w.dir(), "cp -a names older");
        names.start();
        let mut a = w.mount(&names, "a");
        write_synced(&a.at("newer"), 1).unwrap();
        fs::create_dir(a.at("last")).unwrap();
        a.unmount();
        until_recorded(w, &store, 3, &[]);
        names.kill();

        let older = name_server(w, "older", 1).at(names.address()).start();
        until_metric(&older, "dfs_stores 1");
        fs::create_dir(w.mount(&older, "b").at("other")).unwrap();
        fs::create_dir(w.mount(&older, "c").at("branch")).unwrap();
        // Heartbeats are 2 s apart, so records were due several times when three have arrived.
        let beats = |metrics: String| {
            let prefix = "dfs_rpc_total{op=\"store_beat\"} ";
            metrics.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok()).unwrap_or(0)
        };
        let first: u64 = beats(older.metrics());
        wait::until_true(STEP, "three heartbeats", || beats(older.metrics()) >= first + 3);
        older.kill();
        assert_eq!(rebuild(&[&store], &w.dir().join("new"), &[]), Ok(3));
        let again = name_server(w, "new", 1).at(names.address()).start();
        let d = w.mount(&again, "d");
        assert!(fs::read(d.at("newer")).unwrap() == content(1));
        let dfs = programs::ours("dfs");
        let undo = format!("rm newer; sync .; '{}' trash restore /newer", dfs.display());
        shell::script(STEP, d.path(), &undo);
        assert!(fs::read(d.at("newer")).unwrap() == content(1), "the trash is on after a rebuild");
    });
}

#[test]
fn rebuild_of_a_secured_cluster_stays_secured() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("names"), "secure");
        let names = name_server(w, "names", 1).start();
        let store = store(w, &names, "store");
        let (security, new) = (names.data().join("security"), w.dir().join("new"));
        let flags = ["--security", security.to_str().unwrap()];
        until_recorded(w, &store, 1, &flags);
        names.kill();
        rebuild(&[&store], &new, &[]).unwrap_err();
        assert_eq!(rebuild(&[&store], &new, &flags), Ok(1));
        let again = name_server(w, "new", 1).at(names.address()).start();
        until_metric(&again, "dfs_stores 1");
        let (_mount, refused) = w.mount_builder(&again, "uninvited").attempt();
        assert!(!refused.status.success());
    });
}
