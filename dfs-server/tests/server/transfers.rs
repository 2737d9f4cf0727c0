//! Block digests and batches: permissions, and requests that must change nothing.

use crate::harness::program::{MIB, Program, at, header, pieces, root};
use crate::harness::{Running, run};
use dfs_core::Code;
use dfs_proto::blocks::{self, Hasher};
use dfs_proto::call::Reply;
use dfs_proto::v1::transfers_client::TransfersClient;
use dfs_proto::v1::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const BLOCK: u64 = 64 << 10;

fn stranger() -> Option<User> {
    Some(User { uid: 1000, gid: 1000, client: "test".into(), ..User::default() })
}

fn codes(reply: tonic::Response<FilesRep>) -> Vec<Option<Code>> {
    let files = reply.into_inner().into_result().unwrap().files.into_iter();
    files.map(|file| file.into_result().err().map(|error| error.code)).collect()
}

async fn put_with_mode(program: &mut Program, path: &str, mode: u32, bytes: &[u8]) {
    let header = StoreHeader { mode: Some(mode), ..header(path) };
    program.store(pieces(header, bytes, 0)).await.unwrap();
}

/// Replaces `f` with a file of 1 MiB. Returns the length of the base and the outcome.
async fn upload(
    program: &mut Program,
    user: Option<User>,
    messages: Vec<UploadReq>,
) -> (u64, Result<(), Code>) {
    let (send, requests) = mpsc::channel(8);
    let header = Some(StoreHeader { user, ..header("f") });
    let first = UploadReq { header, size: MIB as u64, ..UploadReq::default() };
    for message in [first].into_iter().chain(messages) {
        send.send(message).await.unwrap();
    }
    let replies = program.paths.upload(ReceiverStream::new(requests)).await;
    let (mut replies, mut base) = (replies.unwrap().into_inner(), 0);
    loop {
        match replies.message().await.unwrap().unwrap().into_result() {
            Ok(reply) if reply.node.is_some() => return (base, Ok(())),
            Ok(reply) => base += reply.base_bytes,
            Err(error) => return (base, Err(error.code)),
        }
    }
}

/// The messages that keep `len` bytes and claim that the result is `bytes`.
fn keep(len: u64, bytes: &[u8]) -> Vec<UploadReq> {
    let mut hasher = Hasher::new(BLOCK);
    hasher.add(bytes);
    let digest = blocks::file_digest(&hasher.finish()).to_vec().into();
    let blank = UploadReq::default;
    vec![UploadReq { keep_bytes: len, ..blank() }, UploadReq { end: true, digest, ..blank() }]
}

#[test]
fn upload_that_differs_from_its_digest_or_keeps_too_much_changes_nothing() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut a, old) = (Program::new(&Running::start(dir.path()).await).await, vec![1; MIB]);
        let version = a.put("f", &old).await.attr;
        for (len, claimed, code) in [
            (MIB as u64, &vec![2; MIB], Code::BadChecksum),
            (BLOCK, &old, Code::BadChecksum),
            (MIB as u64 + 1, &old, Code::Invalid),
            (u64::MAX, &old, Code::Invalid),
        ] {
            assert_eq!(upload(&mut a, root(), keep(len, claimed)).await.1, Err(code), "{len}");
            assert_eq!(a.stat("f").await.ok(), version);
        }
        assert_eq!(upload(&mut a, root(), keep(MIB as u64, &old)).await, (MIB as u64, Ok(())));
        assert!(a.get("f", None).await.unwrap() == old);
    });
}

#[test]
fn writer_without_read_permission_gets_no_digests() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut a, old) = (Program::new(&Running::start(dir.path()).await).await, vec![1; MIB]);
        put_with_mode(&mut a, "f", 0o622, &old).await;
        assert_eq!(upload(&mut a, stranger(), keep(BLOCK, &old)).await, (0, Err(Code::Invalid)));
    });
}

#[test]
fn each_file_of_a_batch_has_its_own_permissions_and_result() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Program::new(&server).await;
        let mut transfers = TransfersClient::connect(server.url.clone()).await.unwrap();
        put_with_mode(&mut a, "public", 0o644, b"for all").await;
        put_with_mode(&mut a, "private", 0o600, b"secret").await;
        a.put("large", &vec![1; MIB]).await;
        let places = ["private", "public", "missing", "large"].map(|path| at(path).unwrap());
        let fetch = FetchFilesReq { user: stranger(), places: places.into(), with_data: true };
        let expected =
            [Some(Code::AccessDenied), None, Some(Code::NotFound), Some(Code::FileTooBig)];
        assert_eq!(codes(transfers.fetch_files(fetch).await.unwrap()), expected);

        let mut file_ids = vec![u64::MAX >> 8];
        for path in ["private", "public"] {
            file_ids.push(a.stat(path).await.unwrap().ino);
        }
        for of_layout in [false, true] {
            let request =
                FileDigestsReq { user: stranger(), file_ids: file_ids.clone(), of_layout };
            let mut replies = transfers.file_digests(request).await.unwrap().into_inner();
            let digests = replies.message().await.unwrap().unwrap().digests;
            let is_unreadable = digests.chunks(32).map(|digest| digest == [0; 32]);
            assert_eq!(Vec::from_iter(is_unreadable), [true, true, false]);
        }

        let file = |path, crc| {
            let data = b"new".to_vec().into();
            SmallFile { place: at(path), mode: 0o644, mtime: None, data, crc }
        };
        let crc = crc32c::crc32c(b"new");
        let files = vec![file("public", crc), file("corrupt", 7), file("new", crc)];
        let stored = transfers.store_files(StoreFilesReq { user: root(), files }).await.unwrap();
        assert_eq!(codes(stored), [Some(Code::StaleVersion), Some(Code::BadChecksum), None]);
        let denied = StoreFilesReq { user: stranger(), files: vec![file("other", crc)] };
        assert_eq!(codes(transfers.store_files(denied).await.unwrap()), [Some(Code::AccessDenied)]);
        assert_eq!(a.get("public", None).await.unwrap(), b"for all");
        assert_eq!(a.get("new", None).await.unwrap(), b"new");
        for path in ["corrupt", "other"] {
            assert_eq!(a.stat(path).await.unwrap_err().code, Code::NotFound);
        }
    });
}
