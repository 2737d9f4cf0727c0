//! A drained store that is shown as `empty` can be switched off.

use super::client;
use crate::cluster::site::{Server, site, until};
use dfs_core::{Code, Result};
use dfs_proto::call::Reply;
use dfs_proto::json::store_state;
use dfs_proto::objects;
use dfs_proto::v1::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const LEN: u64 = 100_000;

async fn drain(names: &Server, store: &Server, undo: bool) {
    let request = DrainReq { store: store.address.clone(), undo };
    names.names().drain(request).await.unwrap().into_inner().into_result().unwrap();
}

async fn info(names: &Server, store: &Server) -> Option<StoreInfo> {
    let stores = names.names().stores(StoresReq {}).await.ok()?.into_inner().stores;
    stores.into_iter().find(|info| info.address == store.address)
}

async fn header(names: &Server) -> ObjectHeader {
    let version = names.names().stores(StoresReq {}).await.unwrap().into_inner().version;
    let name = Some(ObjectName { ino: 77, born: 5, n: 0 });
    ObjectHeader { name, len: LEN, version, ..ObjectHeader::default() }
}

async fn write(store: &Server, header: &ObjectHeader) -> Result<()> {
    objects::create_chained(store.channel(), &[], header.clone(), vec![7; LEN as usize].into())
        .await
}

#[tokio::test]
async fn regression_empty_store_refuses_data_that_was_placed_before_the_drain() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 4).await;
    let (store, header) = (&stores[0], header(&names).await);
    drain(&names, store, false).await;
    let is_empty = async || info(&names, store).await.filter(|info| store_state(info) == "empty");
    until("the store is empty", is_empty).await;
    assert_eq!(write(store, &header).await.map_err(|error| error.code), Err(Code::NoCopy(0)));
    drain(&names, store, true).await;
    write(store, &header).await.unwrap();
}

#[tokio::test]
async fn regression_store_is_not_empty_while_an_upload_is_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 4).await;
    let (store, (pieces, stream)) = (&stores[0], mpsc::channel(1));
    let half = vec![7; LEN as usize / 2];
    let crc = crc32c::crc32c(&half);
    let piece = |header| CreateObjectReq { header, data: half.clone().into(), crc };
    let upload = tokio::spawn(objects::send(store.channel(), ReceiverStream::new(stream)));
    pieces.send(piece(Some(header(&names).await))).await.unwrap();
    let has_begun = async || info(&names, store).await.filter(|it| it.written_bytes >= LEN / 2);
    until("the upload has begun", has_begun).await;
    drain(&names, store, false).await;
    // One heartbeat may be in flight, the next one learns of the drain, and the third confirms it.
    let confirmation = info(&names, store).await.unwrap().measurement + 3;
    until("the store has confirmed the drain", async || {
        let info = info(&names, store).await?;
        assert_eq!(store_state(&info), "draining");
        (info.measurement >= confirmation).then_some(())
    })
    .await;
    pieces.send(piece(None)).await.unwrap();
    drop(pieces);
    upload.await.unwrap().unwrap();
}

#[tokio::test]
async fn regression_name_server_writes_nothing_to_its_own_drained_store() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--num-file-servers=2", "--replicas=1"];
    let names = Server::start(dir.path().join("names"), &args);
    let args = ["--role", "store", "--name-server", &names.address];
    let store = Server::start(dir.path().join("store"), &args);
    until("both stores register", async || {
        info(&names, &store).await.and(info(&names, &names).await)
    })
    .await;
    drain(&names, &names, false).await;
    client(&names).await.put("file", &vec![7; LEN as usize]).await;
    let has_file = async |store: &Server| store.listed().await.iter().any(|it| it.len == LEN);
    assert_eq!((has_file(&names).await, has_file(&store).await), (false, true));
}
