//! The life cycle of a mount's uploads (PROTOCOL 4.3).

use crate::harness::{Client, Running, run};
use dfs_proto::call::Reply;
use dfs_proto::v1::*;

/// The first commit ends the upload, and with it the right to refer to its objects.
#[test]
fn regression_repeated_commit_of_objects_gets_the_first_reply() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let created = a.create("f").await.into_result().unwrap();
        let (attr, grant) = (created.attr.unwrap(), created.grant.unwrap());
        let request = NewUploadReq {
            ino: attr.ino,
            grant: grant.id,
            fence: grant.fence,
            size_hint_bytes: 5,
            ..Default::default()
        };
        let request = a.ask(request);
        let upload = a.coherence.new_upload(request).await.unwrap().into_inner();
        let ver = upload.into_result().unwrap().ver;
        let name = Some(ObjectName { ino: attr.ino, born: ver, n: 0 });
        let header = Some(ObjectHeader {
            name,
            len: 5,
            caller: Some(a.caller(0)),
            ..ObjectHeader::default()
        });
        let piece = CreateObjectReq { header, data: "hello".into(), crc: crc32c::crc32c(b"hello") };
        let stored = a.objects().create(tokio_stream::iter([piece])).await.unwrap().into_inner();
        stored.into_result().unwrap();
        let mut commit = a.inline(&attr, &grant, b"hello");
        commit.upload_ver = ver;
        commit.extents[0].source = name.map(extent::Source::Object);
        let first = a.coherence.commit(commit.clone()).await.unwrap().into_inner();
        let again = a.coherence.commit(commit.clone()).await.unwrap().into_inner();
        assert_eq!(first.into_result().unwrap().attr, again.into_result().unwrap().attr);
        // A different call may no longer refer to them.
        commit.caller = Some(a.next_caller());
        let other = a.coherence.commit(commit).await.unwrap().into_inner();
        assert_eq!(other.fail.unwrap().code(), ErrorCode::Fenced);
    });
}

#[test]
fn spare_upload_ends_with_the_grant_under_which_it_is_used() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let created = a.create("f").await.into_result().unwrap();
        let (ino, Grant { id: grant, fence, .. }) =
            (created.attr.unwrap().ino, created.grant.unwrap());
        let spare_after = async |a: &mut Client, ino, used_spare| {
            let wants = NewUploadReq { wants_spare: true, used_spare, ..Default::default() };
            let request = a.ask(NewUploadReq { ino, grant, fence, ..wants });
            let reply = a.coherence.new_upload(request).await.unwrap().into_inner();
            reply.into_result().unwrap().spare
        };
        let is_live = async |a: &mut Client, born| {
            let (name, caller) = (Some(ObjectName { ino, born, n: 0 }), Some(a.caller(0)));
            let header = Some(ObjectHeader { name, len: 1, caller, ..ObjectHeader::default() });
            let piece = CreateObjectReq { header, data: "x".into(), crc: crc32c::crc32c(b"x") };
            let stored = a.objects().create(tokio_stream::iter([piece])).await.unwrap();
            stored.into_inner().into_result().is_ok()
        };
        let used = spare_after(&mut a, ino, 0).await;
        let without_file = spare_after(&mut a, ino, used).await;
        let unused = spare_after(&mut a, 0, without_file).await;
        assert!(is_live(&mut a, used).await && !is_live(&mut a, without_file).await);
        let request = a.ask(ReleaseReq { ino, grant, fence, ..Default::default() });
        a.coherence.release(request).await.unwrap().into_inner().into_result().unwrap();
        assert!(is_live(&mut a, unused).await && !is_live(&mut a, used).await);
    });
}
