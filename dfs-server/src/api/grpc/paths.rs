//! The `Paths` service: path-based file access.

mod transfers;

use super::{Answer, NOBODY, Services, attr_of, xattr_to};
use crate::api::wait_stopped;
use crate::auth::Peer;
use crate::nameserver::session::traffic::Counts;
use crate::paths::{self, ANY_DIR_MODE, ANY_FILE_MODE, Fetched, Filter, Piece};
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::file_lock::Token;
use dfs_core::limits::{DESCRIPTION_MAX, INLINE_MAX, READDIR_PAGE};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::convert::{identity_to, ino_from, range_from, set_attr_from, time_from};
use dfs_proto::link::Link;
use dfs_proto::v1::paths_server::Paths;
use dfs_proto::v1::*;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use transfers::Replies;

type FetchItem = Result<FetchRep, Status>;

/// Messages that may wait for the network.
const QUEUE: usize = 2;

pub(super) fn place_from(place: Option<Place>) -> Result<paths::Place> {
    let path = match place.and_then(|place| place.at) {
        None => fail!(Invalid, "the request has no path or inode number"),
        Some(place::At::FileId(ino)) => return Ok(paths::Place::File(ino_from(ino))),
        Some(place::At::Path(path)) => path.into(),
        Some(place::At::RawPath(path)) => path,
    };
    paths::Place::of_names(path.split(|byte| *byte == b'/'))
}

/// Parses a lock token; `None` if it is empty.
fn lock_from(token: &str) -> Result<Option<Token>> {
    (!token.is_empty()).then(|| token.parse()).transpose()
}

/// The stated caller, the destination and the options of an upload.
fn store_options(
    header: Option<StoreHeader>,
) -> Result<(Option<User>, paths::Place, paths::StoreOptions)> {
    let missing = || FsError::new(Code::Invalid, "the first message has no header");
    let header = header.ok_or_else(missing)?;
    let place = place_from(header.place)?;
    let how = paths::StoreOptions {
        mode: header.mode.unwrap_or(ANY_FILE_MODE),
        mtime: header.mtime.map(|at| time_from(Some(at))).transpose()?,
        if_version: header.if_version,
        lock: lock_from(&header.lock)?,
        set: Default::default(),
    };
    Ok((header.user, place, how))
}

/// A path as text, and also as bytes if it is not valid UTF-8.
pub(super) fn shown(path: &[u8]) -> (String, Vec<u8>) {
    match std::str::from_utf8(path) {
        Ok(text) => (text.into(), Vec::new()),
        Err(_) => (String::from_utf8_lossy(path).into(), path.into()),
    }
}

pub(super) fn node(path: &[u8], attr: &Option<Attr>) -> Node {
    let (path, raw_path) = shown(path);
    Node { path, raw_path: raw_path.into(), attr: attr_of(attr) }
}

fn node_rep(place: &paths::Place, attr: Attr) -> NodeRep {
    NodeRep { fail: None, node: Some(node(&place.path(), &Some(attr))) }
}

fn fetch_rep(piece: Piece) -> FetchRep {
    match piece {
        Piece::Hole(hole_bytes) => FetchRep { hole_bytes, ..FetchRep::default() },
        Piece::Data(data, crc) => {
            let crc = crc.unwrap_or_else(|| crc32c::crc32c(&data));
            FetchRep { data, crc, ..FetchRep::default() }
        }
    }
}

fn table_rep(event: paths::WatchEvent) -> TableRep {
    TableRep {
        fail: None,
        begins: event.begins,
        nodes: event.found.into_iter().map(|(path, attr)| node(&path, &Some(attr))).collect(),
        gone: event.gone.iter().map(|path| node(path, &None)).collect(),
        complete: event.complete,
    }
}

/// The request stream of `Paths.Store`.
struct Incoming {
    counts: Arc<Counts>,
    stream: Streaming<StoreReq>,
    link: Link,
    first: Option<StoreReq>,
    end: bool,
}

impl paths::Source for Incoming {
    fn link(&self) -> Link {
        self.link.clone()
    }

    async fn next(&mut self) -> Result<Option<Piece>> {
        while !self.end {
            let request = match self.first.take() {
                Some(first) => first,
                None => received(&mut self.stream).await?,
            };
            self.end = request.end;
            match (request.data.is_empty(), request.hole_bytes) {
                // An empty message does not count as progress of the sender.
                (true, 0) => {}
                (true, len) => return Ok(Some(Piece::Hole(len))),
                (false, 0) => {
                    self.counts.written(request.data.len() as u64);
                    return Ok(Some(Piece::Data(request.data, request.crc)));
                }
                (false, _) => fail!(Invalid, "a message has both data and a hole"),
            }
        }
        Ok(None)
    }
}

async fn received(stream: &mut Streaming<StoreReq>) -> Result<StoreReq> {
    let message = stream.message().await.map_err(|e| dfs_proto::status::to_error(&e))?;
    message
        .ok_or_else(|| FsError::new(Code::Invalid, "the stream ended early; nothing was changed"))
}

impl Services {
    /// Restricts the stated user to what the peer may act as.
    pub(super) fn user(&self, stated: Option<User>) -> paths::User {
        let client = stated.as_ref().map_or("", |user| &user.client);
        let client = client.chars().take(DESCRIPTION_MAX).collect();
        let who =
            stated.map_or_else(Credentials::nobody, |u| Credentials::new(u.uid, u.gid, u.groups));
        paths::User { who: self.peer.admit(who), client }
    }

    async fn list_page(&self, req: ListReq) -> Result<ListRep> {
        let (user, place) = (self.user(req.user), place_from(req.place)?);
        let filter = Filter::new(req.recursive, &req.glob)?;
        let step_from = |step: Step| paths::Step {
            dir: ino_from(step.dir),
            name: step.name.into(),
            cookie: step.cookie,
        };
        let after = req.after.into_iter().map(step_from).collect();
        let page = self.paths.list(&user, &place, &filter, req.limit as usize, after).await?;
        let step = |step: paths::Step| Step {
            dir: step.dir.0,
            name: step.name.into(),
            cookie: step.cookie,
        };
        Ok(ListRep {
            fail: None,
            nodes: page.found.iter().map(|(path, attr)| node(path, attr)).collect(),
            closed: page.closed.iter().map(|path| shown(path).0).collect(),
            next: page.next.into_iter().map(step).collect(),
        })
    }

    async fn send_file(&self, req: FetchReq, to: &mpsc::Sender<FetchItem>) -> Result<()> {
        let (user, place) = (self.user(req.user), place_from(req.place)?);
        let may_redirect = req.prefers_download && req.range.is_none() && self.offers_stores();
        let range = range_from(req.range);
        let counts = self.server.traffic.program(&user.client);
        let (fetched, lock) = match FetchMode::try_from(req.mode) {
            Ok(FetchMode::Read) if may_redirect => {
                let version = self.paths.hold_version(&user, &place).await?;
                if version.object_bytes() > INLINE_MAX {
                    let only = FetchRep { use_download: true, ..FetchRep::default() };
                    // The client may have disconnected.
                    let _ = to.send(Ok(only)).await;
                    return Ok(());
                }
                (self.paths.send_version(version, 0), None)
            }
            Ok(FetchMode::Read) => (self.paths.fetch(&user, &place, |_| range).await?, None),
            Ok(FetchMode::Write) => {
                let how = (lock_from(&req.lock)?, Duration::from_millis(req.term_ms.into()));
                let (fetched, kept) =
                    self.paths.fetch_to_write(&user, &place, how, |_| range).await?;
                let term_ms = kept.term.as_millis() as u32;
                (fetched, Some(FileLock { token: kept.token.to_string(), term_ms }))
            }
            Err(_) => fail!(Invalid, "unknown fetch mode"),
        };
        let Fetched { attr, mut pieces } = fetched;
        let node = Some(node(&place.path(), &Some(attr)));
        let mut next = Some(FetchRep { node, lock, ..FetchRep::default() });
        while let Some(rep) = next {
            counts.read(rep.data.len() as u64);
            if to.send(Ok(rep)).await.is_err() {
                return Ok(());
            }
            next = pieces.recv().await.transpose()?.map(fetch_rep);
        }
        // The client may have disconnected.
        let _ = to.send(Ok(FetchRep { end: true, ..FetchRep::default() })).await;
        Ok(())
    }

    async fn stored(&self, req: Request<Streaming<StoreReq>>) -> Result<NodeRep> {
        let link = Peer::of(req.extensions()).link.clone();
        let mut stream = req.into_inner();
        let mut first = received(&mut stream).await?;
        let (user, place, how) = store_options(first.header.take())?;
        let user = self.user(user);
        let counts = self.server.traffic.program(&user.client);
        let mut source = Incoming { counts, stream, link, first: Some(first), end: false };
        let attr = Box::pin(self.paths.store(&user, &place, how, &mut source)).await?;
        Ok(node_rep(&place, attr))
    }
}

#[tonic::async_trait]
impl Paths for Services {
    async fn stat(&self, req: Request<StatReq>) -> Answer<NodeRep> {
        self.answer("paths.stat", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            Ok(node_rep(&place, self.paths.stat(&user, &place).await?))
        })
        .await
    }

    async fn list(&self, req: Request<ListReq>) -> Answer<ListRep> {
        self.answer("paths.list", NOBODY, self.list_page(req.into_inner())).await
    }

    type FetchStream = ReceiverStream<FetchItem>;

    async fn fetch(&self, req: Request<FetchReq>) -> Answer<Self::FetchStream> {
        self.metrics.rpc("paths.fetch");
        let (req, services) = (req.into_inner(), self.clone());
        let (tx, rx) = mpsc::channel(QUEUE);
        // Ends at the end of the file or when the client disconnects.
        dfs_threads::spawn(async move {
            let sent = tokio::select! {
                sent = services.send_file(req, &tx) => sent,
                // A client that disconnects while it waits for the lock must not get it.
                () = tx.closed() => return,
            };
            if let Err(error) = sent {
                super::log_refusal("paths.fetch", 0, &error);
                // The client may have disconnected.
                let _ = tx.send(Ok(FetchRep::refuse(&error))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn store(&self, req: Request<Streaming<StoreReq>>) -> Answer<NodeRep> {
        let stored = Box::pin(self.stored(req));
        self.answer("paths.store", NOBODY, stored).await
    }

    type UploadStream = Replies<UploadRep>;

    async fn upload(&self, req: Request<Streaming<UploadReq>>) -> Answer<Self::UploadStream> {
        let link = Peer::of(req.extensions()).link.clone();
        Ok(Response::new(self.spawn_upload(req.into_inner(), link)))
    }

    type DownloadStream = Replies<DownloadRep>;

    async fn download(&self, req: Request<Streaming<DownloadReq>>) -> Answer<Self::DownloadStream> {
        Ok(Response::new(self.spawn_download(req.into_inner())))
    }

    async fn unlock(&self, req: Request<UnlockFileReq>) -> Answer<UnlockFileRep> {
        self.answer("paths.unlock", NOBODY, async {
            let req = req.into_inner();
            self.paths.unlock(&self.user(req.user), req.lock.parse()?)?;
            Ok(UnlockFileRep { fail: None })
        })
        .await
    }

    async fn copy(&self, req: Request<CopyReq>) -> Answer<NodeRep> {
        let copied = Box::pin(async {
            let req = req.into_inner();
            let (user, from, to) =
                (self.user(req.user), place_from(req.from)?, place_from(req.to)?);
            Ok(node_rep(&to, self.paths.copy(&user, &from, &to, req.noreplace).await?))
        });
        self.answer("paths.copy", NOBODY, copied).await
    }

    async fn delete(&self, req: Request<DeleteReq>) -> Answer<DeleteRep> {
        let removed = Box::pin(async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let seen =
                paths::ExpectedEntry { ino: req.if_file_id.map(ino_from), version: req.if_version };
            let removed = match (seen, req.recursive) {
                (paths::ExpectedEntry { ino: None, version: None }, recursive) => {
                    self.paths.remove(&user, &place, recursive).await?
                }
                (_, true) => fail!(Invalid, "a conditional delete cannot be `recursive`"),
                (seen, false) => {
                    self.paths.remove_expected(&user, &place, seen).await.map(|()| 1)?
                }
            };
            Ok(DeleteRep { fail: None, removed })
        });
        self.answer("paths.delete", NOBODY, removed).await
    }

    async fn make_dir(&self, req: Request<MakeDirReq>) -> Answer<NodeRep> {
        self.answer("paths.make_dir", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let mode = req.mode.unwrap_or(ANY_DIR_MODE);
            let made = Box::pin(self.paths.make_dir(&user, &place, mode, req.parents)).await?;
            Ok(node_rep(&place, made))
        })
        .await
    }

    async fn make_link(&self, req: Request<MakeLinkReq>) -> Answer<NodeRep> {
        self.answer("paths.make_link", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let made = Box::pin(self.paths.make_link(&user, &place, req.target.into())).await?;
            Ok(node_rep(&place, made))
        })
        .await
    }

    async fn change(&self, req: Request<ChangeReq>) -> Answer<NodeRep> {
        self.answer("paths.change", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let set = Box::pin(self.paths.set(&user, &place, set_attr_from(req.set)?));
            Ok(node_rep(&place, set.await?))
        })
        .await
    }

    async fn names(&self, req: Request<NamesReq>) -> Answer<NamesRep> {
        self.answer("paths.names", NOBODY, async {
            let req = req.into_inner();
            if req.file_ids.len() > READDIR_PAGE {
                fail!(Invalid, "{} inodes; the limit is {READDIR_PAGE}", req.file_ids.len());
            }
            let inos = req.file_ids.into_iter().map(ino_from).collect();
            let found = self.paths.names(&self.user(req.user), inos).await?;
            let node = |(place, attr): (paths::Place, Attr)| node(&place.path(), &Some(attr));
            // Files with many long names could exceed the size of a message.
            let mut bytes = 0;
            let nodes = found.into_iter().map(node).take_while(|node| {
                bytes += prost::Message::encoded_len(node);
                bytes <= dfs_core::limits::MESSAGE_MAX / 2
            });
            Ok(NamesRep { fail: None, nodes: nodes.collect() })
        })
        .await
    }

    type WatchTableStream = BoxStream<'static, Result<TableRep, Status>>;

    async fn watch_table(&self, req: Request<WatchTableReq>) -> Answer<Self::WatchTableStream> {
        self.metrics.rpc("paths.watch_table");
        let req = req.into_inner();
        let watch = async {
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let root = self.paths.stat(&user, &place).await?.ino;
            let event = self.paths.watch(&user, &place, !req.flat).await?;
            Ok((event, self.server.coherence.watching(user.client, root, !req.flat)))
        };
        let event = match watch.await {
            Ok((event, watching)) => {
                let note = move |event: &Result<paths::WatchEvent>| {
                    watching.record_sent(event.iter().flat_map(|t| &t.found).map(|(_, attr)| attr));
                };
                ReceiverStream::new(event).inspect(note).left_stream()
            }
            Err(error) => {
                super::log_refusal("paths.watch_table", 0, &error);
                futures_util::stream::iter([Err(error)]).right_stream()
            }
        };
        let rep = |event: Result<paths::WatchEvent>| {
            Ok(event.map_or_else(|error| TableRep::refuse(&error), table_rep))
        };
        let mut stopped = self.stopped.clone();
        let stop = async move { wait_stopped(&mut stopped).await };
        Ok(Response::new(event.map(rep).take_until(Box::pin(stop)).boxed()))
    }

    async fn user_xattrs(&self, req: Request<UserXattrsReq>) -> Answer<UserXattrsRep> {
        self.answer("paths.user_xattrs", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            if req.replace {
                let given = req.xattrs.into_iter().map(|x| (x.name.into(), x.value.into()));
                Box::pin(self.paths.set_user_xattrs(&user, &place, given.collect())).await?;
            }
            let found = self.paths.visible_xattrs(&user, &place, req.with_acls).await?.into_iter();
            Ok(UserXattrsRep { fail: None, xattrs: found.map(xattr_to).collect() })
        })
        .await
    }

    async fn history(&self, req: Request<HistoryReq>) -> Answer<HistoryRep> {
        self.answer("paths.history", NOBODY, async {
            let HistoryReq { start, checkpoint } = req.into_inner();
            let (identity, last) = self.paths.history(start, checkpoint).await?;
            let identity = Some(identity_to(identity));
            Ok(HistoryRep { fail: None, identity, last_seq: last.unwrap_or(0) })
        })
        .await
    }

    async fn r#move(&self, req: Request<MoveReq>) -> Answer<NodeRep> {
        self.answer("paths.move", NOBODY, async {
            let req = req.into_inner();
            let (user, from, to) =
                (self.user(req.user), place_from(req.from)?, place_from(req.to)?);
            Ok(node_rep(&to, Box::pin(self.paths.rename(&user, &from, &to, req.noreplace)).await?))
        })
        .await
    }
}
