//! Outages, broken connections and databases that go back in time.

use super::relay::{Loss, MARK, Relay};
use super::{commit, inodes, leader};
use crate::metadata::number_names::SUSPENDED;
use crate::metadata::{Divergence, Durability, MetaStore, PostgresStore, Read};
use dfs_core::{Code, Ino, Seq};
use dfs_fixtures::postgresql::{Server, dump, load, sql, until};
use std::thread::scope;
use std::time::Duration;

fn divergence(store: &PostgresStore) -> Divergence {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (control, deadline) = (store.control(), Duration::from_secs(60));
    runtime.block_on(async { tokio::time::timeout(deadline, control.diverged()).await }).unwrap()
}

fn is_unavailable(store: &PostgresStore) -> bool {
    store.check_available().is_err_and(|error| matches!(error.code, Code::Retry(_)))
}

#[test]
#[ignore = "requires PostgreSQL"]
fn calls_and_a_start_wait_through_an_outage() {
    let mut server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    commit(&store, epoch, 1).unwrap();
    server.cut_connections();
    commit(&store, epoch, 2).unwrap();
    server.kill();
    until("the outage is noticed", || is_unavailable(&store));
    assert_eq!(PostgresStore::open(&url).err().unwrap().code, Code::Unavailable);
    scope(|scope| {
        scope.spawn(|| commit(&store, epoch, 3).unwrap());
        scope.spawn(|| assert!(store.inode(Ino(1)).unwrap().is_some()));
        scope
            .spawn(|| assert_eq!(PostgresStore::open_when_available(&url).unwrap().epoch(), Ok(1)));
        server.restart();
    });
    assert_eq!((store.inodes(), store.check_available()), (Ok(3), Ok(())));
    server.kill();
    store.control().close_after(Duration::ZERO);
    assert_eq!(commit(&store, epoch, 4).unwrap_err().code, Code::Unavailable);
}

#[test]
#[ignore = "requires PostgreSQL"]
fn commit_whose_request_or_reply_is_lost_takes_effect_once() {
    let server = Server::start_on_loopback();
    let relay = Relay::to(server.port());
    let (store, epoch) = leader(&relay.url());
    for (n, loss) in [(1, Loss::Request), (2, Loss::Reply), (3, Loss::Silence)] {
        *relay.loss.lock() = Some(loss);
        let mut batch = inodes(n..n + 1);
        batch.numbers.insert(MARK.into(), n);
        store.commit(epoch, Seq(n), &batch, Durability::Strict).unwrap();
        assert_eq!(*relay.loss.lock(), None, "the connection was broken");
        assert_eq!((store.inodes(), store.number(MARK)), (Ok(n), Ok(Some(n))));
    }
    commit(&store, epoch, 4).unwrap();
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_cancelled_commit_is_sent_again() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    // The first attempt cancels itself.
    sql(&url, "CREATE SEQUENCE attempts; CREATE FUNCTION delay() RETURNS trigger AS $$ BEGIN
        IF nextval('attempts') = 1 THEN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60); END IF;
        RETURN NEW; END $$ LANGUAGE plpgsql;
        CREATE TRIGGER delay BEFORE UPDATE ON leader FOR EACH ROW EXECUTE FUNCTION delay()");
    commit(&store, epoch, 1).unwrap();
    assert_eq!(
        (store.inodes(), sql(&url, "SELECT last_value > 1 FROM attempts")),
        (Ok(1), "t".into())
    );
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_interrupted_commit_still_waits_for_the_synchronous_standby() {
    let server = Server::start();
    let url = server.database();
    sql(&url, "ALTER ROLE postgres SET synchronous_commit = off");
    let (store, epoch) = leader(&url);
    let require_standby = |name: &str| {
        sql(&url, &format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        sql(&url, "SELECT pg_reload_conf()");
    };
    let waiter = || sql(&url, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    require_standby("absent");
    scope(|scope| {
        // The server applies the setting with a delay, so commit until one commit waits.
        let committer = scope.spawn(|| {
            for n in 1.. {
                commit(&store, epoch, n).unwrap();
                if store.number("stop").unwrap().is_some() {
                    return;
                }
            }
        });
        until("a commit waits for the standby", || !waiter().is_empty());
        let (first, acknowledged) = (waiter(), store.inodes().unwrap());
        sql(&url, &format!("SELECT pg_terminate_backend({first})"));
        until("it waits again", || ![&*first, ""].contains(&&*waiter()));
        assert_eq!(sql(&url, "SELECT inodes FROM leader"), (acknowledged + 1).to_string());
        assert_eq!(store.inodes(), Ok(acknowledged), "visible, but not acknowledged");
        let row = [super::table::Value::Text("stop".into()), super::table::Value::Int(1)];
        let checksum = super::table::NUMBER.checksum(&row);
        sql(&url, &format!("INSERT INTO number VALUES ('stop', 1, {checksum})"));
        require_standby("");
        committer.join().unwrap();
    });
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_rollback_stops_the_store_and_no_epoch_or_number_repeats() {
    let server = Server::start();
    let url = server.database();
    let (store, epoch) = leader(&url);
    commit(&store, epoch, 1).unwrap();
    let old = dump(&url);
    drop(store);
    let (store, epoch) = leader(&url);
    let mut batch = inodes(2..3);
    batch.numbers.extend([("ino_limit".into(), 4096), ("maxver".into(), 77)]);
    store.commit(epoch, Seq(2), &batch, Durability::Strict).unwrap();
    load(&url, &old);
    assert_eq!(store.inode(Ino(1)).unwrap_err().code, Code::StaleLeader);
    assert_eq!(commit(&store, epoch, 3).unwrap_err().code, Code::StaleLeader);
    assert!(is_unavailable(&store));
    assert_eq!(divergence(&store), Divergence::RolledBack);
    let (next, next_epoch) = leader(&url);
    assert!(next_epoch > epoch);
    let numbers = ["ino_limit", "maxver", SUSPENDED].map(|name| next.number(name).unwrap());
    assert_eq!((numbers, next.inodes()), ([Some(4096), Some(77), Some(1)], Ok(1)));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn lost_commit_is_noticed_by_a_commit_a_flush_and_an_idle_leader() {
    let server = Server::start();
    for case in ["commit", "flush", "idle"] {
        let url = server.database();
        let (store, epoch) = leader(&url);
        commit(&store, epoch, 1).unwrap();
        store.commit(epoch, Seq(2), &inodes(2..3), Durability::Relaxed).unwrap();
        // The state after a crash that lost the asynchronous commit.
        sql(&url, "UPDATE leader SET seq = 1, inodes = 1; DELETE FROM inode WHERE ino = 2");
        match case {
            "commit" => assert_eq!(commit(&store, epoch, 3).unwrap_err().code, Code::StaleLeader),
            "flush" => assert_eq!(store.flush().unwrap_err().code, Code::StaleLeader),
            _ => {}
        }
        assert_eq!(divergence(&store), Divergence::RolledBack, "{case}");
        assert_eq!(sql(&url, "SELECT count(*) FROM inode"), "1", "{case}");
        assert_eq!(leader(&url).0.number(SUSPENDED), Ok(None), "nothing durable was lost");
    }
}

#[test]
#[ignore = "requires PostgreSQL"]
fn leader_that_was_superseded_changes_nothing() {
    let server = Server::start();
    let url = server.database();
    let ((old, old_epoch), (new, new_epoch)) = (leader(&url), leader(&url));
    assert_eq!(commit(&old, old_epoch, 1).unwrap_err().code, Code::StaleLeader);
    assert_eq!(divergence(&old), Divergence::Superseded);
    commit(&new, new_epoch, 2).unwrap();
    assert_eq!((new.inodes(), new.number(SUSPENDED)), (Ok(1), Ok(None)));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn former_primary_that_is_listed_first_is_not_used() {
    let (former, present) = (Server::start(), Server::start());
    let (behind, ahead) = (former.database(), present.database());
    let (store, epoch) = leader(&ahead);
    load(&behind, &dump(&ahead));
    commit(&store, epoch, 1).unwrap();
    drop(store);
    let (store, epoch) =
        leader(&format!("host={} port=5432 {ahead}", former.directory().display()));
    present.cut_connections();
    commit(&store, epoch, 2).unwrap();
    assert_eq!(sql(&ahead, "SELECT count(*) FROM inode"), "2");
    assert_eq!(sql(&behind, "SELECT epoch + inodes FROM leader"), "1");
}
