//! A cluster of file stores, as seen by clients that use only the gRPC services.

pub mod direct;
mod gossip;
mod growth;
mod relay;
pub mod site;

use dfs_core::Code;
use dfs_core::limits::STRIPE_UNIT;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use site::{get, put, site, until, until_rereplicated};
use std::path::{Path, PathBuf};

fn bytes(len: u64, seed: u8) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8 ^ seed).collect()
}

#[tokio::test]
async fn file_is_on_every_store_of_its_chain_and_is_listed() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 4).await;
    for (path, len) in [("/a/b.txt", 5), ("/large", STRIPE_UNIT * 2 + 7), ("/empty", 0)] {
        let written = bytes(len, 1);
        let place = put(&names, path, &written).await;
        assert_eq!(place.stores.len(), 3, "{path}");
        let request = DoReadReq { path: path.into(), off: 0 };
        let found = names.names().do_read(request).await.unwrap().into_inner();
        let found = found.into_result().unwrap();
        assert_eq!((found.size, found.version), (len, place.version.max(found.version)), "{path}");
        for store in &found.stores {
            let (header, read) = get(store, path).await.unwrap();
            assert!(read == written && header.len == len, "{path} at {store}");
        }
        let holders = async || {
            let mut count = 0;
            for store in &stores {
                count += store.listed().await.iter().filter(|copy| copy.name == path).count();
            }
            (count == 3).then_some(())
        };
        until("three stores list it", holders).await;
    }
    let listed = names.names().list(GlobReq { glob: "**/*.txt".into() }).await.unwrap();
    assert_eq!(listed.into_inner().names, ["/a/b.txt"]);
    let all = names.names().list(GlobReq::default()).await.unwrap().into_inner().names;
    assert_eq!(all, ["/a/b.txt", "/empty", "/large"]);
}

#[tokio::test]
async fn deleted_file_is_gone_everywhere_and_stays_so() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut stores) = site(dir.path(), 3).await;
    put(&names, "/f", b"one").await;
    put(&names, "/f", b"two!").await;
    assert_eq!(get(&stores[0].address, "/f").await.unwrap().1, b"two!");
    stores[2].kill();
    let delete = async |path: &str| {
        let rep = names.names().do_delete(DoDeleteReq { path: path.into() }).await.unwrap();
        rep.into_inner().into_result().map(drop).map_err(|e| e.code)
    };
    assert_eq!(delete("/f").await, Ok(()));
    assert_eq!(delete("/f").await, Err(Code::NotFound));
    assert_eq!(get(&stores[0].address, "/f").await.unwrap_err().code, Code::NotFound);
    // The store that was down learns of the deletion when it returns.
    stores[2].begin();
    until("each store has the tombstone", async || {
        let listed = stores[2].listed().await;
        listed.iter().any(|copy| copy.name == "/f" && copy.tombstone).then_some(())
    })
    .await;
    assert_eq!(get(&stores[2].address, "/f").await.unwrap_err().code, Code::NotFound);
}

#[tokio::test]
async fn lost_replicas_are_restored_and_names_outlive_the_name_server() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, mut stores) = site(dir.path(), 4).await;
    let written = bytes(STRIPE_UNIT + 3, 9);
    let place = put(&names, "/kept", &written).await;
    names.kill();
    let lost = stores.iter().position(|store| store.address == place.stores[0]).unwrap();
    // A store serves its replica even while the name server is down.
    assert_eq!(get(&place.stores[1], "/kept").await.unwrap().1, written);
    stores[lost].kill();
    names.begin();
    until_rereplicated(&place.stores[0], &stores, &written).await;
}

/// The files of a store's objects.
/// Whether the name is that of a part of the copy of the metadata.
fn is_metadata(name: &str) -> bool {
    let ino = name.split_once('.').and_then(|(ino, _)| ino.parse::<u64>().ok());
    ino.is_some_and(|ino| ino >> 61 == 1)
}

/// The objects with file data.
fn object_files(dir: &Path) -> Vec<PathBuf> {
    let below = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    let is_other = |name: &str| ["identity", "tmp"].contains(&name) || is_metadata(name);
    let below = below.filter(|it| !is_other(it.file_name().to_str().unwrap())).map(|it| it.path());
    below.flat_map(|path| if path.is_dir() { object_files(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn corrupt_replica_is_repaired_and_a_drained_store_is_emptied() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 4).await;
    let written = bytes(STRIPE_UNIT, 5);
    let place = put(&names, "/f", &written).await;
    let bad = stores.iter().position(|store| store.address == place.stores[1]).unwrap();
    let files = object_files(&dir.path().join(format!("store{bad}/objects")));
    let [object] = &files[..] else { panic!("{files:?}") };
    let whole = std::fs::read(object).unwrap();
    let mut damaged = whole.clone();
    damaged[2_000_000] ^= 1;
    std::fs::write(object, &damaged).unwrap();
    assert!(get(&place.stores[1], "/f").await.unwrap().1 == written);
    assert!(std::fs::read(object).unwrap() == whole, "the replica is repaired");
    let drain = async |store: &str, undo| {
        let request = DrainReq { store: store.into(), undo };
        names.names().drain(request).await.unwrap().into_inner().into_result().map(drop)
    };
    assert_eq!(drain("nobody:1", false).await.unwrap_err().code, Code::NotFound);
    drain(&place.stores[1], false).await.unwrap();
    until("the store is empty", async || stores[bad].listed().await.is_empty().then_some(())).await;
    let others = stores.iter().filter(|store| store.address != place.stores[1]);
    for store in others {
        assert!(get(&store.address, "/f").await.unwrap().1 == written);
        let listed = store.listed().await.into_iter().filter(|copy| !is_metadata(&copy.name));
        assert_eq!(listed.count(), 2, "the file and its object");
    }
    let again = put(&names, "/g", b"x").await;
    assert!(!again.stores.contains(&place.stores[1]));
    drain(&place.stores[1], true).await.unwrap();
}

/// Looks up the holders of an object that was never written.
async fn find(names: &site::Server) -> Result<Vec<Holders>, Code> {
    let objects = vec![ObjectName { ino: 5, born: 6, n: 0 }];
    let rep = names.names().find(FindReq { objects }).await.unwrap().into_inner();
    rep.into_result().map(|rep| rep.found).map_err(|error| error.code)
}

#[tokio::test]
async fn object_is_missing_only_after_all_stores_have_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (names, _stores) = site(dir.path(), 2).await;
    assert!(matches!(find(&names).await, Err(Code::Grace(_))));
    let args = ["--role", "store", "--name-server", &names.address];
    let _third = site::Server::start(dir.path().join("third"), &args);
    until("no store has the object", async || {
        (find(&names).await == Ok(vec![Holders::default()])).then_some(())
    })
    .await;
}

#[tokio::test]
async fn regression_next_name_server_waits_for_the_last_members_and_keeps_draining() {
    let dir = tempfile::tempdir().unwrap();
    // One store more than the configured number.
    let (mut names, mut stores) = site(dir.path(), 4).await;
    let request = DrainReq { store: stores[0].address.clone(), undo: false };
    names.names().drain(request).await.unwrap().into_inner().into_result().unwrap();
    names.kill();
    stores[3].kill();
    names.begin();
    let there = until("three stores are back", async || {
        let there = names.names().stores(StoresReq {}).await.ok()?.into_inner().stores;
        (there.len() == 3).then_some(there)
    });
    for store in there.await {
        assert_eq!(store.draining, store.address == stores[0].address, "{store:?}");
    }
    assert!(matches!(find(&names).await, Err(Code::Grace(_))), "the fourth may have it");
    stores[3].begin();
    until("all stores have reported", async || find(&names).await.ok()).await;
}

#[tokio::test]
async fn regression_object_whose_chain_fails_is_listed_so_that_it_can_be_collected() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 3).await;
    let version = put(&names, "/f", b"one").await.version;
    // The next store fails only after the data has arrived at the first.
    let next = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (name, chain) = (ObjectName { ino: 77, born: 5, n: 0 }, next.local_addr().unwrap());
    let header = ObjectHeader { name: Some(name), len: 1, version, ..ObjectHeader::default() };
    let header = Some(ObjectHeader { chain: vec![chain.to_string()], ..header });
    let crc = crc32c::crc32c(b"x");
    let piece = tokio_stream::iter([CreateObjectReq { header, data: "x".into(), crc }]);
    let sending = dfs_proto::objects::send(site::to(&stores[0].address), piece);
    let (sent, ()) = tokio::join!(sending, async move { drop(next.accept().await) });
    assert_eq!(sent.map_err(|error| error.code), Err(Code::NoCopy(1)));
    let is_listed = async || stores[0].listed().await.into_iter().find(|it| it.name == "77.5.0");
    until("the object is listed", is_listed).await;
}
