//! `Paths.Upload` and `Paths.Download`, as seen by a client that uses only the gRPC services.

use super::site::{Server, site, until};
use crate::harness::program::{at, header, root};
use bytes::Bytes;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, Result};
use dfs_proto::call::Reply;
use dfs_proto::objects;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

const LEN: u64 = 100_000;

/// An upload that the server has accepted.
pub struct Upload(mpsc::Sender<UploadReq>, Streaming<UploadRep>);

impl Upload {
    pub async fn start(names: Channel, header: StoreHeader) -> Result<Upload> {
        let (requests, stream) = mpsc::channel(1);
        let replies = PathsClient::new(names).upload(ReceiverStream::new(stream)).await;
        let mut upload = Upload(requests, replies.unwrap().into_inner());
        let first = upload.call(UploadReq { header: Some(header), ..UploadReq::default() }).await?;
        assert!(!first.use_store);
        Ok(upload)
    }

    async fn call(&mut self, request: UploadReq) -> Result<UploadRep> {
        self.0.send(request).await.unwrap();
        self.1.message().await.unwrap().unwrap().into_result()
    }

    pub async fn reserve(&mut self, reserve_bytes: u64) -> Result<UploadRep> {
        self.call(UploadReq { reserve_bytes, ..UploadReq::default() }).await
    }

    async fn confirm(&mut self, object: Option<ObjectName>) -> Result<bool> {
        Ok(!self.call(UploadReq { object, ..UploadReq::default() }).await?.is_missing)
    }

    async fn end(mut self) -> Result<UploadRep> {
        self.call(UploadReq { end: true, ..UploadReq::default() }).await
    }
}

async fn write(names: &Server, store: &Server, name: Option<ObjectName>, len: u64) {
    let version = names.names().stores(StoresReq {}).await.unwrap().into_inner().version;
    let header = ObjectHeader { name, version, ..ObjectHeader::default() };
    objects::create(store.channel(), header, vec![7; len as usize].into()).await.unwrap();
}

#[tokio::test]
async fn upload_commits_only_its_own_complete_objects() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 3).await;
    let begin = async || {
        let mut upload = Upload::start(names.channel(), header("f")).await.unwrap();
        let object = upload.reserve(LEN).await.unwrap().object;
        (upload, object)
    };
    let (mut upload, committed) = begin().await;
    assert!(!upload.confirm(committed).await.unwrap(), "it is not written yet");
    write(&names, &stores[0], committed, LEN).await;
    assert!(upload.confirm(committed).await.unwrap());
    let file = upload.end().await.unwrap().node.unwrap().attr.unwrap();
    assert_eq!(file.size, LEN);

    assert_eq!(begin().await.0.end().await.unwrap_err().code, Code::Invalid);
    assert_eq!(begin().await.0.confirm(committed).await.unwrap_err().code, Code::Invalid);
    assert_eq!(begin().await.0.reserve(STRIPE_UNIT).await.unwrap_err().code, Code::Invalid);
    for (len, code) in [(LEN, Code::BadChecksum), (LEN - 1, Code::Invalid)] {
        let ((mut upload, object), data) = (begin().await, Bytes::from(vec![7; len as usize]));
        let relayed = upload.call(UploadReq { object, data, ..UploadReq::default() }).await;
        assert_eq!(relayed.unwrap_err().code, code);
    }
    let (mut upload, short) = begin().await;
    write(&names, &stores[0], short, LEN - 1).await;
    assert!(!upload.confirm(short).await.unwrap());
    assert_eq!(upload.end().await.unwrap_err().code, Code::Invalid);
    let stale = StoreHeader { if_version: Some(file.content_ver + 1), ..header("f") };
    let refused = Upload::start(names.channel(), stale).await.err().unwrap();
    assert_eq!(refused.code, Code::StaleVersion);

    let request = DownloadReq { user: root(), place: at("f"), off: 5, objects_max: 1 };
    let replies = PathsClient::new(names.channel()).download(tokio_stream::once(request)).await;
    let reply = replies.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!(reply.node.unwrap().attr.unwrap().content_ver, file.content_ver);
    let part = FilePart { len: LEN - 5, object: committed, object_off: 5, ..FilePart::default() };
    assert_eq!(reply.parts, [part]);
}

#[tokio::test]
async fn objects_of_an_upload_are_kept_until_it_is_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site(dir.path(), 3).await;
    let mut upload = Upload::start(names.channel(), header("f")).await.unwrap();
    let object = upload.reserve(LEN).await.unwrap().object;
    write(&names, &stores[0], object, LEN).await;
    let name = object.map(|name| format!("{}.{}.{}", name.ino, name.born, name.n)).unwrap();
    let survives_collection = async || {
        AdminClient::new(names.channel()).collect(CollectReq {}).await.unwrap();
        stores[0].listed().await.iter().any(|copy| copy.name == name && !copy.tombstone)
    };
    assert!(upload.confirm(object).await.unwrap() && survives_collection().await);
    drop(upload);
    until("it is collected", async || (!survives_collection().await).then_some(())).await;
    let store = names.names().stores(StoresReq {}).await.unwrap().into_inner().stores;
    assert!(store.iter().all(|store| store.quarantined == 0));
    let stat =
        PathsClient::new(names.channel()).stat(StatReq { user: root(), place: at("f") }).await;
    assert_eq!(stat.unwrap().into_inner().into_result().unwrap_err().code, Code::NotFound);
}
