//! The encoding and privileges that a leader needs, and the locks that it takes.

use super::*;
use crate::metadata::SessionRow;
use dfs_core::SessionId;
use dfs_fixtures::postgresql::{dump, load};

fn refusal(url: &str) -> String {
    PostgresStore::open_to_lead(url).err().expect("the database is refused").message
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_leader_needs_exactly_the_privileges_that_are_checked() {
    let server = Server::start();
    let owner = server.database();
    let url = owner.replace("user=postgres", "user=plain");
    sql(&owner, "CREATE ROLE plain LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC");
    assert!(refusal(&url).contains("lacks the privilege to create"));
    let (first, epoch) = leader(&owner);
    commit(&first, epoch, 1).unwrap();
    sql(&owner, "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO plain");
    sql(&owner, "REVOKE DELETE ON xattr FROM plain");
    assert!(refusal(&url).ends_with("the role plain lacks privileges: DELETE on xattr"));
    sql(&owner, "GRANT DELETE ON xattr TO plain; DROP INDEX named");
    assert!(refusal(&url).contains("CREATE INDEX"));
    first.index_names().unwrap();

    // This role owns nothing, so any DDL would fail.
    let second = PostgresStore::open_to_lead(&url).unwrap();
    assert_eq!(second.check_can_lead(), Ok(()));
    assert_eq!(second.raise_epoch(), Ok(epoch + 1));
    second.index_names().unwrap();
    commit(&second, epoch + 1, 2).unwrap();
    sql(&owner, "ALTER ROLE plain NOLOGIN");
    assert!(second.check_can_lead().is_err(), "an open connection proves nothing");
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_name_index_does_not_wait_for_the_lock_of_a_vacuum() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    let lock = "BEGIN; LOCK TABLE dentry IN SHARE UPDATE EXCLUSIVE MODE";
    let vacuum = dfs_fixtures::postgresql::session(&url, lock);
    assert_eq!(store.index_names(), Ok(()));
    drop(vacuum);
    sql(&url, "DROP INDEX named");
    let _vacuum = dfs_fixtures::postgresql::session(&url, lock);
    assert!(store.index_names().unwrap_err().message.contains("VACUUM"));
    commit(&store, epoch, 1).unwrap();
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_other_encoding_is_refused_or_gets_only_ascii_text() {
    let server = Server::start();
    let source = server.database();
    sql(&source, "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0");
    let url = source.replace("dbname=t0", "dbname=latin");
    assert!(refusal(&url).contains("the encoding LATIN1"));

    let (store, epoch) = leader(&source);
    commit(&store, epoch, 1).unwrap();
    load(&url, &dump(&source));
    let store = PostgresStore::open_to_lead(&url).unwrap();
    let epoch = store.raise_epoch().unwrap();
    let session = SessionRow {
        sid: SessionId(1),
        epoch: 1,
        uuid: [1; 16],
        verifier: [1; 16],
        description: "host:/\u{434}".into(),
        floor: 0,
        absent: false,
    };
    let batch = Batch { sessions: [(session.sid, Some(session))].into(), ..Batch::default() };
    store.commit(epoch, Seq(2), &batch, Durability::Strict).unwrap();
    assert_eq!(store.recover().unwrap().sessions[0].description, "host:/?");
}
