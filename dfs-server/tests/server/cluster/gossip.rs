//! What file stores do on their own while there is no leader.

use super::site::{Server, get, put, site, until, until_rereplicated};
use super::{bytes, object_files};
use dfs_core::Code;
use dfs_core::limits::STRIPE_UNIT;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use std::path::Path;

/// A cluster in which every store knows all others. A store learns of those that registered after
/// it only with its next heartbeat.
async fn converged_site(dir: &Path, count: usize) -> (Server, Vec<Server>) {
    let (names, stores) = site(dir, count).await;
    for store in &stores {
        until("the store knows its peers", async || {
            let listed = store.store().list_files_and_tombstones(ListCopiesReq::default()).await;
            let first = listed.ok()?.into_inner().message().await.ok()??;
            (first.cluster?.stores.len() == count).then_some(())
        })
        .await;
    }
    (names, stores)
}

async fn knows_deletion(store: &Server, path: &str) -> bool {
    store.listed().await.iter().any(|copy| copy.name == path && copy.tombstone)
}

#[tokio::test]
async fn deletion_reaches_all_stores_while_no_name_server_leads() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, mut stores) = converged_site(dir.path(), 4).await;
    let place = put(&names, "/f", b"deleted").await;
    put(&names, "/g", b"kept").await;
    let at = |address: &str| stores.iter().position(|store| store.address == address).unwrap();
    let (here, away) = (at(&place.stores[0]), at(&place.stores[1]));
    stores[away].kill();
    names.kill();
    let request = DeleteCopyReq { name: "/f".into(), ..DeleteCopyReq::default() };
    let deleted = stores[here].store().delete(request).await.unwrap().into_inner();
    assert!(deleted.into_result().unwrap().removed);
    let all_know = async |stores: &[Server], count| {
        until("the other stores have the tombstone", async || {
            let mut know = 0;
            for store in stores {
                know += usize::from(knows_deletion(store, "/f").await);
            }
            (know == count).then_some(())
        })
        .await;
    };
    all_know(&stores, 3).await;
    stores[away].begin();
    all_know(&stores, 4).await;
    for store in &stores {
        assert_eq!(get(&store.address, "/f").await.unwrap_err().code, Code::NotFound);
    }
    // The restarted name server learns of the deletion too.
    names.begin();
    until("the file is no longer listed", async || {
        let listed = names.names().list(GlobReq::default()).await.ok()?.into_inner();
        (listed.into_result().ok()?.names == ["/g"]).then_some(())
    })
    .await;
    all_know(&stores, 4).await;
    assert_eq!(get(&place.stores[1], "/g").await.unwrap().1, b"kept");
}

#[tokio::test]
async fn replicas_are_restored_while_no_name_server_leads() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, mut stores) = converged_site(dir.path(), 4).await;
    let written = bytes(STRIPE_UNIT + 3, 9);
    let place = put(&names, "/kept", &written).await;
    names.kill();
    let lost = stores.iter().position(|store| store.address == place.stores[0]).unwrap();
    stores[lost].kill();
    until_rereplicated(&place.stores[0], &stores, &written).await;
}

#[tokio::test]
async fn corrupt_and_lost_replicas_are_repaired_without_a_reader() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, mut stores) = converged_site(dir.path(), 3).await;
    put(&names, "/f", &bytes(STRIPE_UNIT, 5)).await;
    put(&names, "/g", &bytes(100, 6)).await;
    let files = object_files(&dir.path().join("store1/objects"));
    let whole: Vec<_> = files.iter().map(|file| std::fs::read(file).unwrap()).collect();
    let large = whole.iter().position(|whole| whole.len() > 1000).unwrap();
    for without_names in [false, true] {
        stores[1].kill();
        if without_names {
            names.kill();
        }
        let mut damaged = whole[large].clone();
        damaged[2_000_000] ^= 1;
        std::fs::write(&files[large], &damaged).unwrap();
        std::fs::remove_file(&files[1 - large]).unwrap();
        stores[1].begin();
        until("both replicas are intact", async || {
            let read = files.iter().map(|file| std::fs::read(file).ok());
            read.zip(&whole).all(|(read, whole)| read.as_ref() == Some(whole)).then_some(())
        })
        .await;
    }
}
