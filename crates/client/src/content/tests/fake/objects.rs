//! The fake server's file store.

use super::{Answer, Fake, Pieces};
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::v1::file_store_server::FileStore;
use dfs_proto::v1::*;
use tonic::{Request, Response, Status, Streaming};

#[tonic::async_trait]
impl FileStore for Fake {
    type ReadStream = Pieces<ReadObjectRep>;

    async fn create(&self, r: Request<Streaming<CreateObjectReq>>) -> Answer<CreateObjectRep> {
        let mut stream = r.into_inner();
        let (mut name, mut bytes) = (None, Vec::new());
        while let Some(piece) = stream.message().await? {
            name = name.or(piece.header.and_then(|header| header.name));
            assert_eq!(crc32c::crc32c(&piece.data), piece.crc);
            bytes.extend(piece.data);
        }
        let name = name.unwrap();
        self.answer(|s| {
            if s.full {
                s.refused += 1;
                return Err(FsError::from(Code::NoSpace));
            }
            let old = s.objects.insert((name.ino, name.born, name.n), bytes);
            assert!(old.is_none(), "a name was used twice");
            Ok(CreateObjectRep::default())
        })
    }

    async fn read(&self, r: Request<ReadObjectReq>) -> Answer<Self::ReadStream> {
        let r = r.into_inner();
        let name = r.name.unwrap();
        self.lock().reads += 1;
        let is_early = |s: &super::Store| s.reads < s.concurrent_reads;
        while is_early(&self.lock()) {
            tokio::task::yield_now().await;
        }
        self.lock().fetched_bytes += r.len;
        let reply = match self.lock().objects.get(&(name.ino, name.born, name.n)) {
            None => ReadObjectRep::refuse(&FsError::from(Code::NotFound)),
            Some(object) => {
                let data = object[r.off as usize..(r.off + r.len) as usize].to_vec();
                ReadObjectRep {
                    crc: crc32c::crc32c(&data),
                    data: data.into(),
                    ..ReadObjectRep::default()
                }
            }
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(reply)))))
    }

    type ListFilesAndTombstonesStream = Pieces<ListCopiesRep>;

    async fn delete(&self, _: Request<DeleteCopyReq>) -> Answer<DeleteCopyRep> {
        Err(not_for_mounts())
    }

    async fn list_files_and_tombstones(
        &self,
        _: Request<ListCopiesReq>,
    ) -> Answer<Self::ListFilesAndTombstonesStream> {
        Err(not_for_mounts())
    }

    async fn copy_file(&self, _: Request<CopyFileReq>) -> Answer<CopyFileRep> {
        Err(not_for_mounts())
    }

    async fn verify(&self, _: Request<VerifyReq>) -> Answer<VerifyRep> {
        Err(not_for_mounts())
    }

    async fn hash(&self, _: Request<HashReq>) -> Answer<HashRep> {
        Err(not_for_mounts())
    }

    async fn quarantine(&self, _: Request<QuarantineReq>) -> Answer<QuarantineRep> {
        Err(not_for_mounts())
    }

    async fn gossip(&self, _: Request<GossipReq>) -> Answer<GossipRep> {
        Err(not_for_mounts())
    }

    async fn bump_version(&self, _: Request<BumpVersionReq>) -> Answer<BumpVersionRep> {
        Err(not_for_mounts())
    }
}

fn not_for_mounts() -> Status {
    Status::unimplemented("not used by mounts")
}
