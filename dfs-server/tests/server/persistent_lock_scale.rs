//! The memory use and call rate of a server with ten million persistent locks. Ignored by default:
//! `cargo test --release --test server -- persistent_lock_scale:: --ignored --nocapture`.

use crate::harness::process::{Process, until_it_listens};
use crate::harness::{program, run};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Ino, Seq};
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::*;
use dfs_server::storage::datadir::DataDir;
use dfs_server::storage::metadata::{self, Batch, Durability, Inode, MetaStore, Read};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

const LOCKS: u64 = 10_000_000;
/// Memory limit: the cache of the metadata store plus the server's base usage.
const MEMORY_MAX: u64 = 300 << 20;
const FIRST: u64 = 1 << 32;
const CALLERS: u64 = 64;
const TIME: Duration = Duration::from_secs(5);

/// Adds `LOCKS` locked files, as copies of the inode `like`.
fn fill(data: &Path, like: u64) {
    let data = DataDir::open(data).unwrap();
    let store = metadata::open(&data.meta_db()).unwrap();
    let epoch = store.raise_epoch().unwrap();
    let (row, lock) = (store.inode(Ino(like)).unwrap().unwrap(), store.xattrs(Ino(like)).unwrap());
    for (n, first) in (FIRST..FIRST + LOCKS).step_by(50_000).enumerate() {
        let mut batch = Batch::default();
        for ino in (first..first + 50_000).map(Ino) {
            let attr = Attr { ino, kind: Kind::File, ..row.attr.clone() };
            batch.inodes.insert(ino, Some(Inode { attr, ..row.clone() }));
            batch.xattrs.insert((ino, lock[0].0.clone()), Some(lock[0].1.clone()));
        }
        store.commit(epoch, Seq(n as u64 + 1), &batch, Durability::Relaxed).unwrap();
    }
    store.finish().unwrap();
}

async fn call(locks: &mut LocksClient<Channel>, client: &str, file_id: u64, lock: bool) -> bool {
    let user = Some(User { client: client.into(), ..User::default() });
    let fail = if lock {
        let request = LockIdReq { user, file_id, write: true, wait_ms: 0 };
        locks.lock(request).await.unwrap().into_inner().fail
    } else {
        locks.unlock(UnlockIdReq { user, file_id }).await.unwrap().into_inner().fail
    };
    fail.is_none()
}

#[test]
#[ignore = "takes minutes and 5 GB of disk; prints figures for manual review"]
fn ten_million_locks_are_held_within_the_bound() {
    let dir = tempfile::tempdir_in("/var/tmp").unwrap();
    let data = dir.path().join("data");
    let like = run(async {
        let (process, server) = Process::start(&data);
        let channel = until_it_listens(&server).await;
        let node = program::Program::new(&server).await.put("f", b"").await;
        let ino = node.attr.unwrap().ino;
        assert!(call(&mut LocksClient::new(channel), "a", ino, true).await);
        process.stop().await;
        ino
    });
    let began = Instant::now();
    fill(&data, like);
    println!("{LOCKS} locks written in {:?}", began.elapsed());
    for pool in [1, 4, 16, 64] {
        run(async {
            let arguments = ["--lock-pool".to_owned(), pool.to_string()];
            let (process, server) = Process::start_with(&data, arguments);
            let locks = LocksClient::new(until_it_listens(&server).await);
            let mut callers = JoinSet::new();
            for caller in 0..CALLERS {
                let mut locks = locks.clone();
                callers.spawn(async move {
                    let (began, mut calls) = (Instant::now(), 0);
                    while began.elapsed() < TIME {
                        // Spread the accesses over the whole table.
                        let file = FIRST + (caller + calls * 7_919 * CALLERS) % LOCKS;
                        assert!(!call(&mut locks, "b", file, true).await, "it is locked");
                        assert!(call(&mut locks, "a", file, false).await);
                        assert!(call(&mut locks, "b", file, true).await);
                        assert!(call(&mut locks, "b", file, false).await);
                        assert!(call(&mut locks, "a", file, true).await);
                        calls += 5;
                    }
                    calls
                });
            }
            let calls: u64 = callers.join_all().await.iter().sum();
            let memory = process.memory();
            println!(
                "--lock-pool {pool}: {} calls a second, {} MiB of memory",
                calls / TIME.as_secs(),
                memory >> 20
            );
            assert!(memory < MEMORY_MAX, "{memory} bytes");
            process.stop().await;
        });
    }
}
