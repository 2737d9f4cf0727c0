//! Databases as providers and administrators set them up: limits, poolers, standbys, other tables.

use super::*;
use dfs_fixtures::postgresql::{session, until};
use std::thread::scope;

fn rows(store: &PostgresStore) -> u64 {
    let mut rows = 0;
    store.each_row(&mut |row| rows += u64::from(row.is_ok())).unwrap();
    rows
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_commit_whose_wait_for_the_standby_is_cancelled_is_not_acknowledged() {
    let server = Server::start();
    let url = server.database();
    let mut standby = server.standby(None);
    let (store, epoch) = leader(&url);
    assert_eq!(store.standbys(), Standbys::Synchronous);
    standby.kill();
    scope(|scope| {
        let committing = scope.spawn(|| commit(&store, epoch, 1));
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity
                      WHERE wait_event = 'SyncRep'";
        for _ in 0..3 {
            until("a commit waits", || committing.is_finished() || sql(&url, cancel) == "t");
        }
        assert!(!committing.is_finished());
        standby.restart();
        assert_eq!(committing.join().unwrap(), Ok(()));
    });
    standby.promote();
    let promoted =
        url.replace(&*server.directory().to_string_lossy(), &standby.directory().to_string_lossy());
    assert_eq!(sql(&promoted, "SELECT count(*) FROM inode"), "1");
}

#[test]
#[ignore = "requires PostgreSQL"]
fn leader_notices_an_asynchronous_standby_also_with_an_ordinary_role() {
    let server = Server::start();
    let owner = server.database();
    sql(&owner, "CREATE ROLE plain LOGIN; GRANT CREATE ON SCHEMA public TO plain");
    let url = owner.replace("user=postgres", "user=plain");
    let (store, _) = leader(&url);
    assert_eq!(store.standbys(), Standbys::None);
    let _standby = server.asynchronous_standby(None);
    assert_eq!(PostgresStore::open_to_lead(&url).unwrap().standbys(), Standbys::Asynchronous);
    until("the leader notices it", || store.standbys() == Standbys::Asynchronous);
    sql(&owner, "ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (other, \"WalReceiver\")'");
    sql(&owner, "SELECT pg_reload_conf()");
    until("the standby is synchronous", || store.standbys() == Standbys::Synchronous);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_time_limits_of_the_database_fail_no_commit() {
    let server = Server::start();
    let direct = server.database();
    let unlimited = format!("{direct} options='-c statement_timeout=0'");
    leader(&direct);
    sql(
        &direct,
        "CREATE SEQUENCE attempts;
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql
           AS 'BEGIN PERFORM nextval(''attempts''), pg_sleep(1.2); RETURN NEW; END';
         CREATE TRIGGER slow BEFORE INSERT ON inode FOR EACH ROW EXECUTE FUNCTION slow();
         DO $$ DECLARE setting text; BEGIN
           FOR setting IN SELECT name FROM pg_settings WHERE name IN ('statement_timeout',
             'transaction_timeout', 'idle_in_transaction_session_timeout')
           LOOP EXECUTE format('ALTER DATABASE t0 SET %s = 1000', setting); END LOOP;
         END $$",
    );
    let (_pooler, pooled) = server.pooler(&direct);
    for (n, url) in [(1, &direct), (2, &pooled)] {
        let (store, epoch) = leader(url);
        commit(&store, epoch, n).unwrap();
        assert_eq!(sql(&unlimited, "SELECT last_value FROM attempts"), n.to_string());
    }
    assert_eq!(sql(&pooled, "SHOW statement_timeout"), "1s", "other clients keep their limit");
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_pooler_is_recognized_whatever_name_it_logs_in_with() {
    let server = Server::start();
    let (_pooler, url) = server.pooler(&format!("{} application_name=dfs", server.database()));
    let (store, epoch) = leader(&url);
    commit(&store, epoch, 1).unwrap();
    assert_eq!(sql(&url, "SELECT count(*) FROM pg_prepared_statements"), "0");
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_session_pool_of_two_serves_commits_reads_and_scans() {
    let server = Server::start();
    let (_pooler, url) = server.pooler_in("session", &format!("{} pool_size=2", server.database()));
    let (store, epoch) = leader(&url);
    commit(&store, epoch, 1).unwrap();
    scope(|scope| {
        scope.spawn(|| (2..20).for_each(|n| commit(&store, epoch, n).unwrap()));
        for _ in 0..3 {
            scope.spawn(|| (0..10).for_each(|_| assert!(store.inode(Ino(1)).unwrap().is_some())));
            scope.spawn(|| assert!(rows(&store) > 0));
        }
    });
    assert_eq!(rows(&store), 19);
    assert_eq!(PostgresStore::open_to_lead(&url).unwrap().raise_epoch(), Ok(epoch + 1));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_tables_of_other_programs_stay_as_they_are() {
    let server = Server::start();
    for name in ["session", "config", "record", "named"] {
        let direct = server.database();
        sql(&direct, &format!("CREATE TABLE {name} (x INT); INSERT INTO {name} VALUES (7)"));
        let _in_use = session(&direct, &format!("BEGIN; LOCK TABLE {name}"));
        let (_pooler, pooled) = server.pooler(&direct);
        for (n, url) in [(1, &direct), (2, &pooled)] {
            let store = PostgresStore::open_to_lead(url).unwrap();
            commit(&store, store.raise_epoch().unwrap(), n).unwrap();
            store.index_names().unwrap();
            assert_eq!(rows(&store), n, "{name}");
        }
        let columns =
            "SELECT count(*) FROM information_schema.columns WHERE table_schema = 'public'";
        assert_eq!(sql(&direct, columns), "1", "{name}");
    }
}
