//! The `FileStore` service of a name server: object I/O for clients with a session, and requests of
//! other stores and programs to the embedded store.

use super::file_store::{self, bypass_reply};
use super::{Answer, NOBODY, Services, single};
use bytes::Bytes;
use dfs_core::limits::{MESSAGE_MAX, STRIPE_UNIT};
use dfs_core::{Code, FsError, Result};
use dfs_proto::bulk::{BodySlot, MessageReader};
use dfs_proto::call::{Reply, Request as _};
use dfs_proto::convert::{ino_from, object_from};
use dfs_proto::v1::file_store_server::FileStore;
use dfs_proto::v1::*;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Chunks that may wait for the disk or for the network.
const QUEUE: usize = 4;
/// The pause before a mount repeats a write that did not reach the file stores.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Services {
    /// Receives an object. A separate thread writes to disk while further chunks arrive.
    async fn receive(&self, mut stream: MessageReader<CreateObjectReq>) -> Result<CreateObjectRep> {
        let missing = || FsError::new(Code::Invalid, "missing object header");
        let first = next(&mut stream).await?.ok_or_else(missing)?;
        let header = first.header.clone().ok_or_else(missing)?;
        if !header.path.is_empty() || header.version != 0 {
            let keeper = self.own_store()?.clone();
            file_store::may_create(&keeper, &self.peer, &header)?;
            let received = Box::pin(keeper.receive(first, &mut stream));
            return received.await.map(|()| CreateObjectRep::default());
        }
        let caller = self.caller(&header);
        let name = object_from(header.name)?;
        if header.len == 0 || header.len > STRIPE_UNIT {
            fail!(Invalid, "invalid object length {}", header.len);
        }
        self.server.uploads.may_upload(&caller, name)?;
        self.server.uploads.note_stored(name);
        let _admission = self.server.uploads.admit(name, header.len).await?;
        let counts = self.server.traffic.session(caller.sid);
        counts.call();
        let (tx, rx) = mpsc::channel(QUEUE);
        let disk = self.server.objects.receive(name, header.len, rx);
        let mut chunk = Some(first);
        while let Some(piece) = chunk {
            counts.written(piece.data.len() as u64);
            // The disk task has ended early; its error is returned below.
            if !piece.data.is_empty() && tx.send((piece.data, piece.crc)).await.is_err() {
                break;
            }
            chunk = next(&mut stream).await?;
        }
        drop(tx);
        let written = disk.await;
        let written =
            written.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?;
        written.map(|()| CreateObjectRep::default()).map_err(|error| self.retry_if_outage(error))
    }

    /// Makes a mount repeat a write for which too few file stores were reachable. `Unavailable`
    /// has no wire form, so the mount would get `Io`.
    pub(super) fn retry_if_outage(&self, error: FsError) -> FsError {
        match error.code == Code::Unavailable && !self.server.objects.are_stores_full() {
            true => FsError::new(Code::Retry(RETRY_DELAY), error.message),
            false => error,
        }
    }

    /// Sends a part of an object in chunks.
    fn send(&self, req: ReadObjectReq) -> Result<mpsc::Receiver<ReadObjectRep>> {
        let caller = self.caller(&req);
        let name = object_from(req.name)?;
        let file = if req.file == 0 { name.ino } else { ino_from(req.file) };
        self.server.access.may_fetch(&caller, file, name)?;
        let (off, len) = (req.off, req.len);
        require!((1..=STRIPE_UNIT).contains(&len), Invalid, "invalid read of {len} bytes at {off}");
        let (tx, rx) = mpsc::channel(QUEUE);
        let counts = self.server.traffic.session(caller.sid);
        let (objects, session) = (self.server.objects.clone(), caller.sid.0);
        // Ends at the end of the object or when the client disconnects.
        dfs_threads::spawn(async move {
            let to = tx.clone();
            let piece = move |data: Bytes, crc| {
                counts.read(data.len() as u64);
                let (to, rep) = (to.clone(), ReadObjectRep { data, crc, ..Default::default() });
                async move { to.send(rep).await.is_ok() }
            };
            if let Err(error) = objects.stream(name, off, len, piece).await {
                super::log_refusal("object_read", session, &error);
                // The client may have disconnected.
                let _ = tx.send(ReadObjectRep::refuse(&error)).await;
            }
        });
        Ok(rx)
    }
}

async fn next(stream: &mut MessageReader<CreateObjectReq>) -> Result<Option<CreateObjectReq>> {
    stream.message().await.map_err(|status| dfs_proto::status::to_error(&status))
}

#[tonic::async_trait]
impl FileStore for Services {
    async fn create(&self, req: Request<Streaming<CreateObjectReq>>) -> Answer<CreateObjectRep> {
        // The generated server would copy every byte into a message.
        let body = req.extensions().get::<BodySlot>().cloned().unwrap_or_default();
        let received = Box::pin(self.receive(body.received(MESSAGE_MAX)));
        self.answer("object_create", NOBODY, received).await
    }

    type ReadStream = tokio_stream::Empty<Result<ReadObjectRep, Status>>;

    async fn read(&self, req: Request<ReadObjectReq>) -> Answer<Self::ReadStream> {
        let req = req.into_inner();
        if !req.path.is_empty() || req.caller.is_none() && self.sharing.is_some() {
            self.count("file_read", 0);
            return Ok(match self.own_store() {
                Ok(keeper) => file_store::stream_read(keeper, self.peer.clone(), req),
                Err(error) => bypass_reply(single(ReadObjectRep::refuse(&error))),
            });
        }
        let (session, _) = req.identity();
        self.count("object_read", session);
        let queue = self.send(req).unwrap_or_else(|error| {
            super::log_refusal("object_read", session, &error);
            single(ReadObjectRep::refuse(&error))
        });
        Ok(bypass_reply(queue))
    }

    async fn delete(&self, req: Request<DeleteCopyReq>) -> Answer<DeleteCopyRep> {
        let work = async { file_store::delete(self.admin_store()?, req.into_inner()).await };
        self.answer("file_delete", NOBODY, work).await
    }

    type ListFilesAndTombstonesStream = ReceiverStream<Result<ListCopiesRep, Status>>;

    async fn list_files_and_tombstones(
        &self,
        req: Request<ListCopiesReq>,
    ) -> Answer<Self::ListFilesAndTombstonesStream> {
        self.count("file_list", 0);
        Ok(match self.admin_store() {
            Ok(keeper) => file_store::stream_listing(keeper, req.into_inner()),
            Err(error) => Response::new(single(Ok(ListCopiesRep::refuse(&error))).into()),
        })
    }

    async fn copy_file(&self, req: Request<CopyFileReq>) -> Answer<CopyFileRep> {
        let work = async { file_store::copy(self.admin_store()?, req.into_inner()).await };
        self.answer("file_copy", NOBODY, Box::pin(work)).await
    }

    async fn verify(&self, req: Request<VerifyReq>) -> Answer<VerifyRep> {
        let work = async { self.admin_store()?.verify(req.into_inner()).await };
        self.answer("file_verify", NOBODY, Box::pin(work)).await
    }

    async fn hash(&self, req: Request<HashReq>) -> Answer<HashRep> {
        let work = async { self.admin_store()?.hash(req.into_inner()).await };
        self.answer("file_hash", NOBODY, Box::pin(work)).await
    }

    async fn quarantine(&self, req: Request<QuarantineReq>) -> Answer<QuarantineRep> {
        let work = async { self.admin_store()?.quarantine(req.into_inner()).await };
        self.answer("file_quarantine", NOBODY, Box::pin(work)).await
    }

    async fn gossip(&self, req: Request<GossipReq>) -> Answer<GossipRep> {
        let work = async { self.admin_store()?.gossip(req.into_inner()).await };
        self.answer("file_gossip", NOBODY, Box::pin(work)).await
    }

    async fn bump_version(&self, req: Request<BumpVersionReq>) -> Answer<BumpVersionRep> {
        let work = async { file_store::bump(self.admin_store()?, req.into_inner()).await };
        self.answer("file_bump", NOBODY, work).await
    }
}
