//! Large transactions must not block the thread that renews sessions.

use super::Disk;
use crate::clock::SystemClock;
use crate::nameserver::op::Change;
use crate::nameserver::{NameServer, Settings};
use crate::paths::{Part, Paths, Place, User};
use crate::storage::metadata::Durability;
use crate::storage::objects::{ObjectStore, Options};
use dfs_core::Code;
use dfs_core::access::Credentials;
use dfs_core::name::Name;
use std::collections::VecDeque;
use std::sync::Arc;

#[tokio::test]
async fn regression_large_transaction_blocks_the_runtime() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(Disk::default()));
    let durability = Durability::Strict;
    let (objects, _) = ObjectStore::open(dir.path(), Options { durability, reserve: 0 }).unwrap();
    let settings = Settings {
        durability,
        lock_pool: 16,
        root_squash: false,
        reserve_bytes: 0,
        threads: dfs_threads::Threads::Many,
        root: Default::default(),
        followed: false,
    };
    let server =
        NameServer::start(disk.clone(), Arc::new(objects), Arc::new(SystemClock), settings);
    let paths = Paths::new(server.unwrap());
    let user = User { who: Credentials::root(), client: "test".into() };
    let make_dir = |n: u32| {
        let place = Place::Path(vec![Name::new(n.to_string().as_bytes()).unwrap()]);
        Part::Change(Change::MakeDir { place, mode: 0o755 })
    };
    let parts: VecDeque<Part> = (0..200).map(make_dir).collect();
    disk.readers.lock().unwrap().clear();

    paths.transact(&user, &mut parts.clone()).await.unwrap();
    let repeated = paths.transact(&user, &mut parts.clone()).await;
    assert_eq!(repeated.unwrap_err().code, Code::Exists);

    let readers = disk.readers.lock().unwrap();
    assert!(readers.len() >= parts.len());
    assert!(!readers.contains(&std::thread::current().id()));
}
