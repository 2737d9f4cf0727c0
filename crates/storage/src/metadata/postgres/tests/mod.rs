//! Tests of the store against a real PostgreSQL.

mod faults;
mod login;
mod providers;
mod relay;
mod requirements;

use super::*;
use crate::metadata::{self, CachedStore, Read, SqliteStore, suite};
use dfs_core::{Code, Ino};
use dfs_fixtures::postgresql::{Server, sql};
use relay::Relay;
use std::sync::atomic::Ordering;

/// Opens a store as leader, and returns it with its epoch.
fn leader(url: &str) -> (PostgresStore, u16) {
    let store = PostgresStore::open(url).unwrap();
    let epoch = store.raise_epoch().unwrap();
    (store, epoch)
}

fn inodes(inos: std::ops::Range<u64>) -> Batch {
    let rows = inos.map(|ino| (Ino(ino), Some(suite::inode(Ino(ino), 1))));
    Batch { inodes: rows.collect(), ..Batch::default() }
}

/// Commits inode `n` as commit `n`.
fn commit(store: &PostgresStore, epoch: u16, n: u64) -> Result<()> {
    store.commit(epoch, Seq(n), &inodes(n..n + 1), Durability::Strict)
}

#[test]
#[ignore = "requires PostgreSQL"]
fn postgres_store_passes_the_suite() {
    let server = Server::start();
    // Few cases, because each read is a round trip to another process.
    suite::run_with(2, || (Box::new(PostgresStore::open(server.database()).unwrap()), ()));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn store_works_through_pgbouncer_in_transaction_mode() {
    let server = Server::start();
    let (_pooler, url) = server.pooler(&server.database());
    // The second leader meets the server sessions that the first one has used.
    for n in [1, 2] {
        let (store, epoch) = leader(&url);
        commit(&store, epoch, n).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    (0..10).for_each(|_| assert!(store.inode(Ino(n)).unwrap().is_some()))
                });
            }
        });
        let mut rows = 0;
        store.each_row(&mut |row| rows += u64::from(row.is_ok())).unwrap();
        assert_eq!(rows, n);
        assert_eq!(sql(&url, "SELECT count(*) FROM pg_prepared_statements"), "0");
    }
}

#[test]
#[ignore = "requires PostgreSQL"]
fn empty_database_gets_no_tables_until_a_server_leads() {
    let server = Server::start();
    let url = server.database();
    let store = PostgresStore::open(&url).unwrap();
    assert_eq!((store.recover().unwrap().inodes, store.number("a")), (0, Ok(None)));
    assert_eq!(sql(&url, "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"), "0");
    assert_eq!(store.raise_epoch(), Ok(1));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_batch_of_any_length_is_committed() {
    let server = Server::start();
    let (store, epoch) = leader(&server.database());
    // More rows than a statement can have parameters.
    let stripes = |row: Option<_>| Batch {
        stripes: (0..66_000).map(|index| ((Ino(5), index), row.clone())).collect(),
        ..Batch::default()
    };
    store.commit(epoch, Seq(1), &stripes(Some(suite::stripe(1))), Durability::Strict).unwrap();
    assert_eq!(store.stripes(Ino(5), 65_999, u64::MAX).unwrap().len(), 1);
    store.commit(epoch, Seq(2), &stripes(None), Durability::Strict).unwrap();
    assert_eq!(store.stripes(Ino(5), 0, u64::MAX), Ok(Vec::new()));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_attributes_of_a_listing_take_one_prepared_statement() {
    let server = Server::start_on_loopback();
    let relay = Relay::to(server.port());
    let (store, epoch) = leader(&relay.url());
    store.commit(epoch, Seq(1), &inodes(1..1001), Durability::Strict).unwrap();
    let (store, all) = (CachedStore::new(store), Vec::from_iter((0..1001).map(Ino)));
    assert!(store.inode_batch(&[Ino(7)]).unwrap()[0].is_some());
    let parsed = relay.count("FROM inode WHERE ino = ANY($1)");
    let before = relay.requests.load(Ordering::Relaxed);
    for _ in 0..2 {
        let found = store.inode_batch(&all).unwrap();
        let numbers: Vec<_> = found.iter().map(|row| Some(row.as_ref()?.attr.ino)).collect();
        assert_eq!(numbers, Vec::from_iter(all.iter().map(|ino| (ino.0 > 0).then_some(*ino))));
    }
    // The monitor adds a request each second.
    assert!(relay.requests.load(Ordering::Relaxed) - before < 100);
    assert_eq!(relay.count("FROM inode WHERE ino = ANY($1)"), parsed);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn rows_about_many_inodes_take_no_statement_for_each() {
    let server = Server::start_on_loopback();
    let relay = Relay::to(server.port());
    let (store, epoch) = leader(&relay.url());
    let mut batch = suite::whole_tree();
    let entry = batch.dentries.values_mut().flatten().next().unwrap();
    entry.ino = Ino(5);
    batch.append(inodes(10..64));
    store.commit(epoch, Seq(1), &batch, Durability::Strict).unwrap();
    let found = CachedStore::new(store).rows_about(&Vec::from_iter((0..64).map(Ino))).unwrap();
    assert_eq!((found.inodes, found.dentries), (batch.inodes, batch.dentries));
    assert_eq!((found.xattrs, found.stripes), (batch.xattrs, batch.stripes));
    assert_eq!(relay.count("WHERE ino = $1"), 0);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_rows_that_change_with_every_commit_are_not_looked_up_by_key() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    for n in 1..=200 {
        store.commit(epoch, Seq(n), &inodes(1..3), Durability::Relaxed).unwrap();
        store.number("any").unwrap();
    }
    drop(store);
    let total = |column: &str| {
        let tables = "pg_stat_user_tables WHERE relname IN ('leader', 'inode')";
        sql(&url, &format!("SELECT sum({column}) FROM {tables}")).parse::<u64>().unwrap()
    };
    dfs_fixtures::postgresql::until("the statistics", || total("n_tup_upd") >= 3 * 199);
    assert!(total("idx_scan") < 50, "{} lookups", total("idx_scan"));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn commit_changes_no_other_row_that_has_taken_a_known_address() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    let mut batch = inodes(1..9);
    store.commit(epoch, Seq(1), &batch, Durability::Strict).unwrap();
    sql(&url, "CREATE INDEX reversed ON inode (ino DESC); CLUSTER inode USING reversed");
    sql(&url, "VACUUM FULL leader");
    let changed = Some(suite::inode(Ino(1), 2));
    let change = Batch { inodes: [(Ino(1), changed.clone())].into(), ..Batch::default() };
    store.commit(epoch, Seq(2), &change, Durability::Strict).unwrap();
    batch.inodes.insert(Ino(1), changed);
    let (inos, rows): (Vec<_>, Vec<_>) = batch.inodes.into_iter().unzip();
    assert_eq!(store.inode_batch(&inos).unwrap(), rows);
    assert_eq!(store.recover().unwrap().inodes, 8);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn commits_reuse_their_plans_until_the_tables_have_grown() {
    let server = Server::start_on_loopback();
    let relay = Relay::to(server.port());
    let (store, epoch) = leader(&relay.url());
    let is_reused = "current_setting('plan_cache_mode') = 'force_generic_plan'";
    sql(&relay.url(), &format!("ALTER TABLE inode ADD CHECK ({is_reused})"));
    (1..10).for_each(|n| commit(&store, epoch, n).unwrap());
    assert_eq!(relay.count("DISCARD PLANS"), 0);
    store.commit(epoch, Seq(10), &inodes(100..2100), Durability::Strict).unwrap();
    (11..20).for_each(|n| commit(&store, epoch, n).unwrap());
    assert_eq!(relay.count("DISCARD PLANS"), 1);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn corrupt_row_is_an_error_and_rows_of_an_earlier_release_are_not() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    store.commit(epoch, Seq(1), &suite::whole_tree(), Durability::Strict).unwrap();
    drop(store);
    let flip = "UPDATE xattr SET value = set_bit(value, 0, 1 - get_bit(value, 0))";
    // What a leader of an earlier release does, on its own tables and on extended ones.
    let unextend = table::ALL.map(|table| format!("ALTER TABLE {} DROP checksum;", table.name));
    let unextend = unextend.concat() + "ALTER TABLE leader DROP checksum_epoch; DROP TABLE object";
    for (change, value) in [(&*unextend, b"c"), ("", b"b")] {
        sql(&url, &format!("UPDATE leader SET epoch = epoch + 1; {flip}; {change}"));
        let (store, _) = leader(&url);
        assert_eq!(store.xattrs(Ino(5)).unwrap()[0].1, value);
    }
    sql(&url, &format!("{flip}; UPDATE dentry SET ino = 4; UPDATE inode SET unit = 9"));
    sql(&url, "UPDATE stripe SET extents = set_bit(extents, 8 * length(extents) - 1, 1)");
    let (store, _) = leader(&url);
    let errors = [
        store.xattrs(Ino(5)).unwrap_err(),
        store.dentries(Ino(1), 0, 999, 9).unwrap_err(),
        store.inode(Ino(5)).unwrap_err(),
        store.stripes(Ino(5), 0, 0).unwrap_err(),
        store.each_object(&mut |_| {}).unwrap_err(),
    ];
    for error in errors {
        assert!(error.code == Code::Io && error.message.contains("checksum"), "{error}");
    }
    let mut corrupt = 0;
    store.each_row(&mut |row| corrupt += u32::from(row.is_err())).unwrap();
    assert_eq!(corrupt, 3);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn copy_is_one_snapshot_with_the_id_and_the_position() {
    let server = Server::start();
    let (store, _) = leader(&server.database());
    let epoch = store.raise_epoch().unwrap();
    let mut batch = suite::whole_tree();
    batch.append(inodes(10..3000));
    batch.numbers.insert("history.1".into(), 7);
    store.commit(epoch, Seq(9), &batch, Durability::Strict).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (path, mut objects) = (directory.path().join("copy"), Vec::new());
    // A stripe in the first batch of the copy, whose object triggers a concurrent commit.
    let mut stripes = Batch::default();
    stripes.stripes.extend((1..2000).map(|index| ((Ino(5), index), Some(suite::stripe(7)))));
    store.commit(epoch, Seq(10), &stripes, Durability::Strict).unwrap();
    let mut later = Batch::default();
    later.numbers.insert("history.1".into(), 8);
    let mut each = |name| {
        if objects.is_empty() {
            store.commit(epoch, Seq(11), &later, Durability::Strict).unwrap();
        }
        objects.push(name);
    };
    store.copy_to(&path, &mut each).unwrap();
    assert_eq!(objects.len(), 2000);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    assert_eq!(SqliteStore::open(&path).unwrap().last_commit(), Ok(Seq(10)));
    let copy = metadata::open(&path).unwrap();
    assert_eq!((copy.epoch(), copy.number("history.1")), (Ok(epoch), Ok(Some(7))));
    assert_eq!(copy.recover().unwrap().cookie_key, store.recover().unwrap().cookie_key);
    assert_eq!(copy.xattrs(Ino(5)), store.xattrs(Ino(5)));
    suite::assert_equal(&copy, &store);
}
