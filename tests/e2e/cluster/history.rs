//! History and quotas with file stores, PostgreSQL and failover.

use super::services::STEP;
use super::{Engines, LIMIT, check, store, write};
use crate::history::{CHURN, sh};
use dfs_tests::server::Server;
use dfs_tests::{sys, wait, world};
use std::net::TcpStream;

const TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "collection=300ms,repair=1s,session=5s");

#[test]
fn history_survives_collection_a_lost_store_and_failover_and_then_frees_its_space() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let name_server = |name| engines.name_server(w, name).arg("--replicas=2").env(TIMERS);
        let (leader, standby) =
            (name_server("leader").start(), name_server("standby").start_standby());
        let stores = [0, 1, 2].map(|n| {
            let builder = w.server_builder().data(&w.dir().join(format!("store{n}")));
            builder.arg("--role=store").arg(engines.oracle()).env(TIMERS).start()
        });
        let await_health = |server| {
            let is_healthy = || sh(w, server, "dfs health >&2 && echo yes || true") == "yes\n";
            wait::until_true(STEP, "a healthy cluster", is_healthy);
        };
        await_health(&leader);
        let mut a = w.mount(&leader, "a");
        write(&a, "kept", 1);
        sh(w, &leader, "dfs snapshot create /kept s");
        write(&a, "removed", 2);
        let script = "rm -r a/kept/* a/removed; dfs trash purge /kept; dfs quota set / --size 30M";
        sh(w, &leader, script);
        a.unmount();

        stores[0].kill();
        let mib = |store: &Server| sys::disk_usage(&store.data().join("objects")) >> 20;
        wait::until_true(STEP, "two replicas", || stores[1..].iter().all(|store| mib(store) >= 36));
        leader.kill();
        wait::until_true(STEP, "a leader", || TcpStream::connect(standby.address()).is_ok());
        stores[0].start();
        await_health(&standby);
        let b = w.mount(&standby, "b");
        check(&b, "kept/.snapshots/s", 1);
        sh(w, &standby, "dfs trash restore /removed; dfs scrub");
        check(&b, "removed", 2);
        let script = "
            refused quota dfs snapshot restore /kept s
            test \"$(ls b/kept/.snapshots)\" = s
            dfs snapshot delete /kept s; rm -r b/removed; dfs history disable --yes";
        sh(w, &standby, script);
        let is_empty = || stores.iter().all(|store| mib(store) < 4);
        wait::until_true(STEP, "the deletion of all objects", is_empty);
    });
}

#[test]
fn history_gives_way_when_a_store_is_full() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").start();
        w.small_disk("disk", 256);
        let _store = store(w, &names, "disk/store");
        let _mounts = [w.mount(&names, "a"), w.mount(&names, "b")];
        sh(w, &names, CHURN);
    });
}

#[test]
fn regression_name_server_takes_files_larger_than_its_disk_and_reports_when_that_is_full() {
    world::run(LIMIT, |w| {
        let data = w.small_disk("disk", 40).join("data");
        let names = w.server_builder().data(&data).arg("--role=name").start();
        let _store = store(w, &names, "store");
        let _mounts = [w.mount(&names, "a"), w.mount(&names, "b")];
        let script = "
            head -c 50000000 /dev/urandom >large; cp large a; sync a/large; cmp large b/large
            # The server may release its ballast, and then the disk must be filled again.
            is_reported() {
                fallocate -l $(($(df -k --output=avail disk | tail -1) - 256))K disk/filler$try
                dfs health | grep 'FAILED.*the disk of the name server is full'
            }
            eventually is_reported; rm disk/filler*";
        sh(w, &names, script);
    });
}
