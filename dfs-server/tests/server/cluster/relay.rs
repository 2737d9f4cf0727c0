//! Writes of a mount that the name server relays to the file stores.

use super::site::{Server, site};
use crate::harness::{Client, Running};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::objects;
use dfs_proto::v1::{NewUploadReq, ObjectHeader, ObjectName, WriteRangeReq};

#[tokio::test]
async fn regression_relayed_write_is_retried_when_the_connections_to_the_stores_break() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut stores) = site(dir.path(), 3).await;
    let mut mount = Client::connect(&Running::at(format!("http://{}", names.address)), 1).await;
    let created = mount.create("f").await.into_result().unwrap();
    let (ino, grant) = (created.attr.unwrap().ino, created.grant.unwrap());
    let request = NewUploadReq { ino, grant: grant.id, fence: grant.fence, ..Default::default() };
    let request = mount.ask(request);
    let upload = mount.coherence.new_upload(request).await.unwrap().into_inner();
    let name = Some(ObjectName { ino, born: upload.into_result().unwrap().ver, n: 0 });
    stores.iter_mut().for_each(Server::kill);

    let header = ObjectHeader { name, caller: Some(mount.caller(0)), ..ObjectHeader::default() };
    let error = objects::create(names.channel(), header, "x".into()).await.unwrap_err();
    assert!(matches!(error.code, Code::Retry(_)), "{error:?}");

    let data = vec![7; 1 << 20];
    let (crc, data) = (crc32c::crc32c(&data), data.into());
    let request = mount.ask(WriteRangeReq { ino, off: Some(0), data, crc, ..Default::default() });
    let reply = mount.coherence.write_range(request).await.unwrap().into_inner();
    let error = reply.into_result().unwrap_err();
    assert!(matches!(error.code, Code::Retry(_)), "{error:?}");
}
