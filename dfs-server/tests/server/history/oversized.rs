//! History does not give way to an upload for which that cannot make room.

use crate::cluster::site::{self, Server, until};
use crate::harness::program::{Program, at, root};
use crate::harness::{Client, Running};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::history_client::HistoryClient;
use dfs_proto::v1::*;

const HUGE: u64 = 1 << 60;

async fn count_trash(server: &Server) -> Option<usize> {
    let request = TrashReq { user: root(), place: at("/"), recursive: false };
    let reply = HistoryClient::new(server.channel()).list_trash(request).await.ok()?;
    Some(reply.into_inner().into_result().ok()?.entries.len())
}

/// Removes a file, and returns a client.
async fn fill_trash(server: &Server) -> Client {
    until("the server answers", || count_trash(server)).await;
    let running = Running::at(format!("http://{}", server.address));
    let mut program = Program::new(&running).await;
    program.put("removed", &vec![1; 1 << 20]).await;
    program.delete("removed", false).await.unwrap();
    assert_eq!(count_trash(server).await, Some(1));
    Client::connect(&running, 1).await
}

async fn announce_upload(mut client: Client) -> Option<Code> {
    let created = client.create("f").await.into_result().unwrap();
    let (ino, Grant { id: grant, fence, .. }) = (created.attr.unwrap().ino, created.grant.unwrap());
    let request = NewUploadReq { ino, grant, fence, size_hint_bytes: HUGE, ..Default::default() };
    Box::pin(client.ask_code(request)).await
}

#[tokio::test]
async fn regression_upload_larger_than_the_disk_leaves_the_trash_alone() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path().join("data"), &[]);
    let refusal = announce_upload(fill_trash(&server).await).await;
    assert_eq!((refusal, count_trash(&server).await), (Some(Code::NoSpace), Some(1)));
}

#[tokio::test]
async fn regression_disk_of_a_name_server_does_not_limit_uploads_to_file_stores() {
    let dir = tempfile::tempdir().unwrap();
    let (names, _stores) = site::site(dir.path(), 3).await;
    let refusal = announce_upload(fill_trash(&names).await).await;
    assert_eq!((refusal, count_trash(&names).await), (None, Some(1)));
}

#[tokio::test]
async fn regression_upload_larger_than_a_file_store_leaves_the_trash_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site::site(dir.path(), 3).await;
    let version = site::put(&names, "/f", b"one").await.version;
    fill_trash(&names).await;
    for (name, path) in [(Some(ObjectName { ino: 77, born: 5, n: 0 }), ""), (None, "/huge")] {
        let header = ObjectHeader { name, path: path.into(), version, ..ObjectHeader::default() };
        let header = Some(ObjectHeader { len: HUGE, ..header });
        let piece = tokio_stream::iter([CreateObjectReq { header, ..CreateObjectReq::default() }]);
        assert!(dfs_proto::objects::send(stores[0].channel(), piece).await.is_err());
        assert_eq!(count_trash(&names).await, Some(1), "{name:?} {path}");
    }
}

#[tokio::test]
async fn regression_file_that_cannot_fit_on_a_file_store_leaves_the_trash_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = site::site(dir.path(), 3).await;
    let version = site::put(&names, "/f", b"one").await.version;
    fill_trash(&names).await;
    let len = dfs_server::storage::disk::Space::of(dir.path()).unwrap().total;
    let header =
        Some(ObjectHeader { path: "/huge".into(), version, len, ..ObjectHeader::default() });
    let piece = tokio_stream::iter([CreateObjectReq { header, ..CreateObjectReq::default() }]);
    assert!(dfs_proto::objects::send(stores[0].channel(), piece).await.is_err());
    assert_eq!(count_trash(&names).await, Some(1));
}
