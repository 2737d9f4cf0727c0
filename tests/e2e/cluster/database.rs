//! A mount whose name server has its metadata in a PostgreSQL that stalls, stops or is rolled back.

use super::{LIMIT, store};
use dfs_tests::postgresql::{self, sql};
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, wait};
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

fn name_server(w: &World, url: &str) -> Server {
    let builder = w.server_builder().args(["--role=name", "--threads=1"]);
    builder.arg(format!("--metadata={url}")).start()
}

fn write_durably(path: &Path, bytes: &[u8]) {
    let mut file = fs::File::create(path).unwrap();
    file.write_all(bytes).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn regression_statement_that_waits_for_postgresql_stalls_no_other_call() {
    postgresql::require();
    world::run(LIMIT, |w| {
        let mut database = postgresql::Server::start();
        let url = database.database();
        let names = name_server(w, &url);
        let _store = store(w, &names, "store");
        let a = w.mount(&names, "a");
        write_durably(&a.at("before"), b"1");
        let mut locker = postgres::Client::connect(&url, postgres::NoTls).unwrap();
        locker.batch_execute("BEGIN; LOCK TABLE dentry").unwrap();
        let root = a.path().to_owned();
        let listing = wait::start("the listing", move || fs::read_dir(root).unwrap().count());
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        wait::until_true(LIMIT / 4, "a statement waits", || sql(&url, waiting) != "0");
        // The server's only thread still serves this request.
        assert!(names.metrics().contains("dfs_"));

        database.kill();
        let path = a.at("during");
        let writer = wait::start("the writer", move || write_durably(&path, b"2"));
        assert!(names.metrics().contains("dfs_"));
        database.restart();
        assert!(listing.within(LIMIT / 4) >= 1);
        writer.within(LIMIT / 4);
        assert_eq!(fs::read(w.mount(&names, "b").at("during")).unwrap(), b"2");
        database.kill();
        assert!(names.stop().success(), "an outage does not keep the server from stopping");
    });
}

#[test]
fn regression_mount_follows_a_database_that_is_rolled_back() {
    postgresql::require();
    world::run(LIMIT, |w| {
        let database = postgresql::Server::start();
        let url = database.database();
        let names = name_server(w, &url);
        let _store = store(w, &names, "store");
        let mut a = w.mount(&names, "a");
        let (old, new) = (vec![1; 100_000], vec![2; 100_000]);
        write_durably(&a.at("doc"), &old);
        let dump = postgresql::dump(&url);
        write_durably(&a.at("doc"), &new);
        fs::create_dir(a.at("dir")).unwrap();
        write_durably(&a.at("dir/lost"), b"1");
        let lost = fs::metadata(a.at("dir/lost")).unwrap().ino();

        postgresql::load(&url, &dump);
        wait::until_true(LIMIT / 4, "the mount drops its cache", || !a.at("dir").exists());
        // Unlike a lookup, a change waits until the mount has learned which leases it has lost.
        fs::create_dir(a.at("dir")).unwrap();
        assert!(fs::read(a.at("doc")).unwrap() == old);
        write_durably(&a.at("dir/later"), &new);
        assert!(fs::metadata(a.at("dir")).unwrap().ino() > lost, "no inode number is used twice");
        a.unmount();
        names.kill_and_restart();
        assert!(fs::read(w.mount(&names, "b").at("dir/later")).unwrap() == new);
    });
}

#[test]
fn regression_server_prints_no_password() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("postgresql://user:sesame@/dfs?host={}", directory.path().display());
    for arguments in [
        format!("metadata --data new --from {url}"),
        format!("metadata --data new --to={url}"),
        format!("--data new --role name {url}"),
        format!("--data new --role name --oracle {url}"),
        format!("--data new --role name --metadata {url}&sslmode=strong"),
    ] {
        let mut command = Command::new(programs::ours("dfs-server"));
        let output = command.args(arguments.split(' ')).current_dir(&directory).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && !printed.contains("sesame"), "{arguments}: {printed}");
    }
}
