//! Clients that know inode numbers which the metadata has lost (PROTOCOL 6.8).

use crate::harness::calls::code;
use crate::harness::process::{Process, until_it_listens};
use crate::harness::{Client, Running, run};
use dfs_core::Code;
use dfs_proto::v1::{CloseReq, KnownInodes, ReclaimDoneReq, ReclaimReq};
use dfs_server::storage::metadata::{self, MetaStore};
use std::path::Path;
use std::time::Duration;

async fn start(dir: &Path) -> (Process, Running) {
    let (process, server) = Process::start(dir);
    until_it_listens(&server).await;
    (process, server)
}

/// Creates a file in a session of its own. Returns its number and the starts so far.
async fn create(server: &Running, name: &str) -> (u64, Vec<u64>) {
    let mut client = Client::connect(server, 1).await;
    let (_control, attached) = client.try_attach().await;
    let ino = client.make(name, b"private").await.ino;
    assert_eq!(client.ask_code(CloseReq::default()).await, None);
    (ino, attached.starts)
}

#[test]
fn regression_client_is_refused_while_it_has_a_number_of_any_later_start_open() {
    run(async {
        let (dir, mut starts) = (tempfile::tempdir().unwrap(), Vec::new());
        for name in ["a", "b"] {
            let (process, server) = start(dir.path()).await;
            starts.push(create(&server, name).await);
            process.kill();
            // A start that fails before its first commit.
            metadata::open(&dir.path().join("meta.db")).unwrap().raise_epoch().unwrap();
        }
        let (_process, server) = start(dir.path()).await;
        starts.push(create(&server, "c").await);
        let mut client = Client::connect(&server, 2).await;
        // Also as the client of a lost start.
        let with_lost = starts.iter().map(|(ino, it)| (*ino, [&[u64::MAX], &it[..]].concat()));
        for (own, seen) in with_lost.chain(starts.clone()) {
            for &(ino, _) in &starts {
                let known = KnownInodes {
                    starts: seen.clone(),
                    highest: ino,
                    open: vec![ino],
                    file_system_id: 0,
                };
                let (_, attached) = client.try_attach_knowing(Some(known)).await;
                let expected = (ino > own).then_some(Code::NotPermitted);
                assert_eq!(code(&attached), expected, "{ino} after {own}");
            }
        }
    });
}

#[test]
fn regression_reclaim_of_a_lost_number_skips_it() {
    run(async {
        const LOST: u64 = 100_000_000;
        let dir = tempfile::tempdir().unwrap();
        let (process, server) = start(dir.path()).await;
        Client::connect(&server, 1).await;
        process.kill();
        let (_process, server) = start(dir.path()).await;
        let mut client = Client::connect(&server, 1).await;
        let reclaim = ReclaimReq { open: vec![LOST], ..Default::default() };
        assert_eq!(client.ask_code(reclaim).await, None);
        assert_eq!(client.ask_code(ReclaimDoneReq::default()).await, None);
        assert!(client.make("new", b"private").await.ino > LOST);
    });
}

/// Attaches and reclaims as a mount of aa3fa6a does. Returns the error of the reclaim.
async fn reclaim_on_request(client: &mut Client, open: Vec<u64>) -> Option<Code> {
    let (_, attached) = client.try_attach().await;
    assert!(attached.reclaim, "{attached:?}");
    let leader_epoch = attached.leader_epoch;
    client.ask_code(ReclaimReq { open, leader_epoch, ..Default::default() }).await
}

/// Runs a server until all earlier sessions have missed its grace period.
async fn pass_grace_period(dir: &Path) {
    let (process, server) = Process::start_with_short_sessions(dir);
    until_it_listens(&server).await;
    for attempt in 0.. {
        assert!(attempt < 1000, "the grace period does not end");
        let mut client = Client::connect(&server, 3).await;
        let is_over = client.create("after grace").await.fail.is_none();
        assert_eq!(client.ask_code(CloseReq::default()).await, None);
        if is_over {
            break;
        }
        // Polls for the end of the grace period.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    process.kill();
}

#[test]
fn regression_late_client_of_a_release_is_refused_while_it_has_a_later_number_open() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (process, server) = start(dir.path()).await;
        let mut seen = vec![create(&server, "a").await.0];
        Client::connect(&server, 2).await;
        process.kill();
        let (process, server) = start(dir.path()).await;
        let mut client = Client::connect(&server, 2).await;
        assert_eq!(reclaim_on_request(&mut client, seen.clone()).await, None);
        assert_eq!(client.ask_code(ReclaimDoneReq::default()).await, None);
        seen.push(create(&server, "b").await.0);
        process.kill();
        pass_grace_period(dir.path()).await;
        let (process, server) = start(dir.path()).await;
        let missed = create(&server, "c").await.0;
        process.kill();

        let (_process, server) = start(dir.path()).await;
        let missed = [missed, create(&server, "d").await.0];
        let mut client = Client::connect(&server, 2).await;
        assert_eq!(reclaim_on_request(&mut client, vec![1; 4096]).await, None, "more may follow");
        for ino in missed {
            assert_eq!(reclaim_on_request(&mut client, vec![ino]).await, Some(Code::NotPermitted));
        }
        assert_eq!(reclaim_on_request(&mut client, seen).await, Some(Code::SessionExpired));
        let (_, attached) = client.try_attach().await;
        assert_eq!((code(&attached), attached.reclaim), (None, false));
    });
}

#[test]
fn regression_client_of_a_release_is_checked_after_its_session_has_ended_or_was_lost() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (process, server) = start(dir.path()).await;
        let (seen, mut ended) = (create(&server, "a").await.0, Client::connect(&server, 2).await);
        assert_eq!(ended.ask_code(CloseReq::default()).await, None);
        process.kill();
        let (_process, server) = start(dir.path()).await;
        let (missed, mut client) =
            (create(&server, "b").await.0, Client::connect(&server, 2).await);
        let lost = dfs_core::Seq::start_of(9).0;
        for (sid, open, expected) in [
            (ended.rep.sid, vec![missed], Code::NotPermitted),
            (ended.rep.sid, vec![seen], Code::SessionExpired),
            (lost, vec![missed], Code::NotPermitted),
            (lost, vec![], Code::SessionExpired),
        ] {
            (client.rep.sid, client.rep.epoch) = (sid, sid);
            assert_eq!(reclaim_on_request(&mut client, open).await, Some(expected));
        }
    });
}
