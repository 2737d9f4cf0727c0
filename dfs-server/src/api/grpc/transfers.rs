//! The `Transfers` service: block digests, batches of small files, and parts of uploads.

use super::paths::{node, place_from};
use super::{Answer, NOBODY, Services, log_refusal};
use crate::paths::{self, Piece, StoreOptions};
use dfs_core::attr::Attr;
use dfs_core::limits::BATCH_FILES;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::blocks::{self, Digest};
use dfs_proto::call::Reply;
use dfs_proto::convert::{attr_to, time_from};
use dfs_proto::v1::transfers_server::Transfers;
use dfs_proto::v1::*;
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

type DigestsItem = Result<DigestsRep, Status>;
type FileDigestsItem = Result<FileDigestsRep, Status>;

/// Messages that may wait for the network.
const QUEUE: usize = 16;

/// The only piece of a small file.
struct SinglePiece(Option<Piece>);

impl paths::Source for SinglePiece {
    async fn next(&mut self) -> Result<Option<Piece>> {
        Ok(self.0.take())
    }
}

fn check_count(files: usize) -> Result<()> {
    match files <= BATCH_FILES {
        true => Ok(()),
        false => fail!(Invalid, "a batch has at most {BATCH_FILES} files"),
    }
}

fn block_bytes(file: &Attr) -> Result<u64> {
    let too_large = || FsError::new(Code::NotSupported, "the file has too many blocks");
    blocks::block_bytes(file.size).ok_or_else(too_large)
}

async fn send_ready(ready: &mut Vec<Digest>, to: &mpsc::Sender<FileDigestsItem>) -> Result<()> {
    let digests = std::mem::take(ready).into_flattened().into();
    let sent = to.send(Ok(FileDigestsRep { fail: None, digests })).await;
    sent.map_err(|_| FsError::new(Code::Unavailable, "the client has disconnected"))
}

fn files_rep(verb: &'static str, files: Vec<Result<(Attr, Vec<u8>)>>) -> FilesRep {
    let result = |file: Result<(Attr, Vec<u8>)>| match file {
        Ok((attr, data)) => {
            let (attr, crc) = (Some(attr_to(&attr)), crc32c::crc32c(&data));
            FileResult { fail: None, attr, data: data.into(), crc }
        }
        Err(error) => {
            log_refusal(verb, 0, &error);
            FileResult::refuse(&error)
        }
    };
    FilesRep { fail: None, files: files.into_iter().map(result).collect() }
}

impl Services {
    async fn send_digests(&self, req: DigestsReq, to: &mpsc::Sender<DigestsItem>) -> Result<()> {
        let (user, place) = (self.user(req.user), place_from(req.place)?);
        let version = self.paths.hold_version(&user, &place).await?;
        let block_bytes = block_bytes(version.attr())?;
        let node = Some(node(&place.path(), &Some(version.attr().clone())));
        let mut next = Some(DigestsRep { node, block_bytes, ..DigestsRep::default() });
        let mut digests = self.paths.digests(&version, block_bytes);
        while let Some(rep) = next {
            if to.send(Ok(rep)).await.is_err() {
                break;
            }
            let page = digests.next_page().await?.map(|page| page.into_flattened().into());
            next = page.map(|digests| DigestsRep { digests, ..DigestsRep::default() });
        }
        Ok(())
    }

    async fn send_file_digests(
        &self,
        req: FileDigestsReq,
        to: &mpsc::Sender<FileDigestsItem>,
    ) -> Result<()> {
        check_count(req.file_ids.len())?;
        let (user, mut ready) = (self.user(req.user), Vec::new());
        for id in req.file_ids {
            let digest = async {
                let version = self.paths.hold_version(&user, &paths::Place::File(Ino(id))).await?;
                if req.of_layout {
                    return Ok(version.layout_digest());
                }
                let mut pages = self.paths.digests(&version, block_bytes(version.attr())?);
                let mut all = Vec::new();
                while let Some(page) = pages.next_page().await? {
                    if !all.is_empty() {
                        send_ready(&mut ready, to).await?;
                    }
                    all.extend(page);
                }
                Ok::<_, FsError>(blocks::file_digest(&all))
            };
            match Box::pin(digest).await {
                Ok(digest) => ready.push(digest),
                Err(error) if matches!(error.code, Code::Grace(_) | Code::Retry(_)) => {
                    return Err(error);
                }
                Err(error) => {
                    log_refusal("transfers.file_digests", 0, &error);
                    ready.push(blocks::UNREADABLE);
                }
            }
            if to.is_closed() {
                return Ok(());
            }
            tokio::task::consume_budget().await;
        }
        send_ready(&mut ready, to).await
    }

    async fn fetch_batch(&self, req: FetchFilesReq) -> Result<FilesRep> {
        check_count(req.places.len())?;
        let places = req.places.into_iter().map(|place| place_from(Some(place)));
        let (user, places) = (self.user(req.user), places.collect::<Result<Vec<_>>>()?);
        let files = self.paths.fetch_files(&user, &places, req.with_data).await?;
        let bytes = files.iter().flatten().map(|(_, data)| data.len() as u64).sum();
        self.server.traffic.program(&user.client).read(bytes);
        Ok(files_rep("transfers.fetch_files", files))
    }

    /// The files are stored concurrently, so that they share their commits.
    async fn store_batch(&self, req: StoreFilesReq) -> Result<FilesRep> {
        check_count(req.files.len())?;
        let user = self.user(req.user);
        let bytes = req.files.iter().map(|file| file.data.len() as u64).sum();
        self.server.traffic.program(&user.client).written(bytes);
        let stores = req.files.into_iter().map(|file| Box::pin(self.store_small(&user, file)));
        Ok(files_rep("transfers.store_files", join_all(stores).await))
    }

    async fn store_small(&self, user: &paths::User, file: SmallFile) -> Result<(Attr, Vec<u8>)> {
        let SmallFile { place, mode, mtime, data, crc } = file;
        let mtime = mtime.map(|at| time_from(Some(at))).transpose()?;
        let how = StoreOptions { mode, mtime, if_version: Some(0), ..StoreOptions::default() };
        let mut source = SinglePiece(Some(Piece::Data(data, Some(crc))));
        let attr = Box::pin(self.paths.store(user, &place_from(place)?, how, &mut source)).await?;
        Ok((attr, Vec::new()))
    }
}

#[tonic::async_trait]
impl Transfers for Services {
    type DigestsStream = ReceiverStream<DigestsItem>;

    async fn digests(&self, req: Request<DigestsReq>) -> Answer<Self::DigestsStream> {
        self.metrics.rpc("transfers.digests");
        let (req, services, (to, replies)) = (req.into_inner(), self.clone(), mpsc::channel(QUEUE));
        // Ends after the last digest or when the client disconnects.
        dfs_threads::spawn(async move {
            if let Err(error) = Box::pin(services.send_digests(req, &to)).await {
                log_refusal("transfers.digests", 0, &error);
                // The client may have disconnected.
                let _ = to.send(Ok(DigestsRep::refuse(&error))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }

    type FileDigestsStream = ReceiverStream<FileDigestsItem>;

    async fn file_digests(&self, req: Request<FileDigestsReq>) -> Answer<Self::FileDigestsStream> {
        self.metrics.rpc("transfers.file_digests");
        let (req, services, (to, replies)) = (req.into_inner(), self.clone(), mpsc::channel(QUEUE));
        // Ends after the last digest or when the client disconnects.
        dfs_threads::spawn(async move {
            if let Err(error) = Box::pin(services.send_file_digests(req, &to)).await {
                log_refusal("transfers.file_digests", 0, &error);
                // The client may have disconnected.
                let _ = to.send(Ok(FileDigestsRep::refuse(&error))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }

    async fn fetch_files(&self, req: Request<FetchFilesReq>) -> Answer<FilesRep> {
        let work = Box::pin(self.fetch_batch(req.into_inner()));
        self.answer("transfers.fetch_files", NOBODY, work).await
    }

    async fn store_files(&self, req: Request<StoreFilesReq>) -> Answer<FilesRep> {
        let work = Box::pin(self.store_batch(req.into_inner()));
        self.answer("transfers.store_files", NOBODY, work).await
    }

    async fn send_part(&self, req: Request<SendPartReq>) -> Answer<SendPartRep> {
        self.metrics.rpc("transfers.send_part");
        // The upload logs its own failure.
        let taken = self.inboxes.deliver(req.into_inner()).await;
        Ok(Response::new(
            taken.map_or_else(|it| SendPartRep::refuse(&it), |()| SendPartRep::default()),
        ))
    }
}
