//! The `FileStore` service of a dedicated store, and the handlers that a name server shares.

use super::bounded::Bounded;
use super::fields::FieldLimit;
use super::{Answer, single};
use crate::auth::Peer;
use crate::metrics::{count_store_request, store_request_done};
use crate::request_memory::RequestMemory;
use crate::storeserver::FileStore;
use crate::storeserver::names::Name;
use dfs_core::limits::{MESSAGE_MAX, STRIPE_UNIT};
use dfs_core::stores::Right;
use dfs_core::{Code, FsError, Result};
use dfs_proto::bulk::{BodySlot, BypassCodec, MessageBody};
use dfs_proto::call::Reply;
use dfs_proto::convert::object_from;
use dfs_proto::v1::file_store_server::{self, FileStoreServer};
use dfs_proto::v1::*;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

/// Messages that may wait for the network.
const QUEUE: usize = 4;

/// The gRPC service of a process that runs only a file store.
#[derive(Clone)]
pub struct StoreService(pub Arc<FileStore>);

/// Counts and runs a call. An error is logged and turned into a reply.
async fn answer<R: Reply>(op: &'static str, work: impl Future<Output = Result<R>>) -> Answer<R> {
    let began = count_store_request(op);
    let done = work.await;
    store_request_done(op, began);
    Ok(Response::new(done.unwrap_or_else(|error| {
        super::log_refusal(op, 0, &error);
        R::refuse(&error)
    })))
}

impl StoreService {
    /// The routes of the service.
    pub fn routes(self) -> Routes {
        let server = FileStoreServer::new(self).max_decoding_message_size(MESSAGE_MAX);
        let (memory, server) = (RequestMemory::default(), BypassCodec::new(server, "Create"));
        let routes = Routes::new(Bounded::new(&memory, FieldLimit::REQUEST, server))
            .add_service(super::reflection());
        super::gate::with_store_fallback(routes)
    }
}

/// Fails unless the peer may write the object or file that the header names.
pub fn may_create(store: &FileStore, peer: &Peer, header: &ObjectHeader) -> Result<()> {
    let name = match header.path.as_str() {
        "" => Name::Object(object_from(header.name)?),
        path => Name::parse(path)?,
    };
    store.guard().admit(peer, Right::Create, &name.to_string(), &header.capability)
}

/// Checks the peer's capability and streams the data in a body that bypasses the generated code.
pub fn stream_read(
    store: &Arc<FileStore>,
    peer: Arc<Peer>,
    req: ReadObjectReq,
) -> Response<tokio_stream::Empty<std::result::Result<ReadObjectRep, Status>>> {
    let (tx, rx) = mpsc::channel(QUEUE);
    let store = store.clone();
    // Ends at the end of the data or when the client disconnects.
    dfs_threads::spawn(async move {
        let began = count_store_request("file_read");
        let done = async {
            let name = match req.path.as_str() {
                "" if !(1..=STRIPE_UNIT).contains(&req.len) => {
                    fail!(Invalid, "invalid read length {}", req.len);
                }
                "" => Name::Object(object_from(req.name)?),
                path => Name::parse(path)?,
            };
            store.guard().admit(&peer, Right::Read, &name.to_string(), &req.capability)?;
            store.send(&name, (req.off, req.len), req.replica, &tx).await
        };
        let done = done.await;
        store_request_done("file_read", began);
        if let Err(error) = done {
            super::log_refusal("file_read", 0, &error);
            // The client may have disconnected.
            let _ = tx.send(ReadObjectRep::refuse(&error)).await;
        }
    });
    bypass_reply(rx)
}

/// A reply whose body bypasses the generated code.
pub fn bypass_reply<T>(rx: mpsc::Receiver<ReadObjectRep>) -> Response<tokio_stream::Empty<T>> {
    let mut response = Response::new(tokio_stream::empty());
    response.extensions_mut().insert(BodySlot::new(MessageBody::reply(ReceiverStream::new(rx))));
    response
}

/// Streams all of a store's replicas and tombstones, or those of the requested names.
pub fn stream_listing(
    store: &Arc<FileStore>,
    req: ListCopiesReq,
) -> Response<ReceiverStream<std::result::Result<ListCopiesRep, Status>>> {
    let (tx, rx) = mpsc::channel(QUEUE);
    let store = store.clone();
    dfs_threads::spawn(async move {
        let mut first = match req.names.is_empty() {
            true => Some(store.spawn_blocking(|store| store.describe()).await),
            false => None,
        };
        let mut pages = match req.names.is_empty() {
            true => store.pages(),
            false => single(store.entries(req.names).await),
        };
        while let Some(page) = pages.recv().await {
            let header = first.take().unwrap_or_else(|| Ok(ListCopiesRep::default()));
            let page = header.and_then(|header| Ok(ListCopiesRep { copies: page?, ..header }));
            let page = page.unwrap_or_else(|error| ListCopiesRep::refuse(&error));
            if tx.send(Ok(page)).await.is_err() {
                return;
            }
        }
    });
    Response::new(ReceiverStream::new(rx))
}

#[tonic::async_trait]
impl file_store_server::FileStore for StoreService {
    async fn create(&self, req: Request<Streaming<CreateObjectReq>>) -> Answer<CreateObjectRep> {
        let peer = Peer::of(req.extensions());
        let body = req.extensions().get::<BodySlot>().cloned().unwrap_or_default();
        let mut stream = body.received::<CreateObjectReq>(MESSAGE_MAX);
        let work = async {
            let first = stream.message().await.map_err(|s| dfs_proto::status::to_error(&s))?;
            let first = first.filter(|first| first.header.is_some());
            let first = first.ok_or_else(|| FsError::new(Code::Invalid, "missing header"))?;
            may_create(&self.0, &peer, first.header.as_ref().unwrap_or(&ObjectHeader::default()))?;
            // In a task: if the client goes away, a written replica must still enter the index.
            let store = self.0.clone();
            let task =
                dfs_threads::spawn(
                    async move { Box::pin(store.receive(first, &mut stream)).await },
                );
            task.await.map_err(|_| FsError::new(Code::Unavailable, "the store is stopping"))??;
            Ok(CreateObjectRep::default())
        };
        answer("file_create", Box::pin(work)).await
    }

    type ReadStream = tokio_stream::Empty<std::result::Result<ReadObjectRep, Status>>;

    async fn read(&self, req: Request<ReadObjectReq>) -> Answer<Self::ReadStream> {
        let peer = Peer::of(req.extensions());
        Ok(stream_read(&self.0, peer, req.into_inner()))
    }

    async fn delete(&self, req: Request<DeleteCopyReq>) -> Answer<DeleteCopyRep> {
        answer("file_delete", Box::pin(delete(&self.0, req.into_inner()))).await
    }

    type ListFilesAndTombstonesStream = ReceiverStream<std::result::Result<ListCopiesRep, Status>>;

    async fn list_files_and_tombstones(
        &self,
        req: Request<ListCopiesReq>,
    ) -> Answer<Self::ListFilesAndTombstonesStream> {
        count_store_request("file_list");
        Ok(stream_listing(&self.0, req.into_inner()))
    }

    async fn copy_file(&self, req: Request<CopyFileReq>) -> Answer<CopyFileRep> {
        answer("file_copy", Box::pin(copy(&self.0, req.into_inner()))).await
    }

    async fn verify(&self, req: Request<VerifyReq>) -> Answer<VerifyRep> {
        answer("file_verify", Box::pin(self.0.verify(req.into_inner()))).await
    }

    async fn hash(&self, req: Request<HashReq>) -> Answer<HashRep> {
        answer("file_hash", Box::pin(self.0.hash(req.into_inner()))).await
    }

    async fn quarantine(&self, req: Request<QuarantineReq>) -> Answer<QuarantineRep> {
        answer("file_quarantine", Box::pin(self.0.quarantine(req.into_inner()))).await
    }

    async fn gossip(&self, req: Request<GossipReq>) -> Answer<GossipRep> {
        answer("file_gossip", Box::pin(self.0.gossip(req.into_inner()))).await
    }

    async fn bump_version(&self, req: Request<BumpVersionReq>) -> Answer<BumpVersionRep> {
        answer("file_bump", Box::pin(bump(&self.0, req.into_inner()))).await
    }
}

/// See `FileStore.Delete`.
pub async fn delete(store: &Arc<FileStore>, req: DeleteCopyReq) -> Result<DeleteCopyRep> {
    if !req.unused.is_empty() {
        let names = req.unused.iter().map(|name| Name::parse(name)).collect::<Result<_>>()?;
        store.drop_unused(names, req.leader, req.target).await?;
        return Ok(DeleteCopyRep { fail: None, removed: true, store: Some(store.measure().await) });
    }
    let removed = store.delete(Name::parse(&req.name)?, req.version, req.born).await?;
    Ok(DeleteCopyRep { fail: None, removed, store: None })
}

/// See `FileStore.CopyFile`.
pub async fn copy(store: &Arc<FileStore>, req: CopyFileReq) -> Result<CopyFileRep> {
    store.copy(Name::parse(&req.name)?, &req.from, req.version).await?;
    Ok(CopyFileRep::default())
}

/// See `FileStore.BumpVersion`.
pub async fn bump(store: &Arc<FileStore>, req: BumpVersionReq) -> Result<BumpVersionRep> {
    if let Some(watermark) = req.watermark {
        return store.raise_watermark(watermark).await;
    }
    store.bump(req.copies, req.version).await
}
