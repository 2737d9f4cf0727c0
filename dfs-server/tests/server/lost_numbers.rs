//! Clients that know inode numbers which the metadata has lost (PROTOCOL 6.8).

use crate::harness::calls::code;
use crate::harness::process::{Process, until_it_listens};
use crate::harness::{Client, Running, run};
use dfs_core::Code;
use dfs_proto::v1::{CloseReq, KnownInodes, ReclaimDoneReq, ReclaimReq};
use std::path::Path;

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
        }
        let (_process, server) = start(dir.path()).await;
        starts.push(create(&server, "c").await);
        let mut client = Client::connect(&server, 2).await;
        // Also as the client of a lost start.
        let with_lost = starts.iter().map(|(ino, it)| (*ino, [&[u64::MAX], &it[..]].concat()));
        for (own, seen) in with_lost.chain(starts.clone()) {
            for &(ino, _) in &starts {
                let known = KnownInodes { starts: seen.clone(), highest: ino, open: vec![ino] };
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
