//! Streams file data from the server, and continues after a lost connection.

use super::Transfers;
use super::direct::Download;
use super::piece::{Piece, check, reply};
use crate::client::connection::{Connection, body};
use crate::client::{Entry, Retries, entry_of, with_grace_retries, with_read_retries};
use crate::path::TreePath;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert;
use dfs_proto::v1::{FetchRep, FetchReq, Node, Place};
use tonic::Streaming;

/// A range of a file on its way from the server.
pub(super) struct Stream {
    transfers: Transfers,
    place: Place,
    /// The bytes that are still to come.
    rest: Range,
    /// The file that a new call must find; `None` if the caller verifies the data.
    version: Option<Entry>,
    call: Option<Call>,
    retries: Retries,
}

/// The call that delivers a stream.
enum Call {
    Relayed(Fetch),
    Direct(Box<Download>),
}

/// A `Paths.Fetch` in progress.
struct Fetch {
    stream: Box<Streaming<FetchRep>>,
    /// The first reply, which may carry data.
    first: Option<Box<FetchRep>>,
    ended: bool,
}

impl Call {
    async fn start(transfers: &Transfers, place: Place) -> Result<(Option<Node>, Call)> {
        let (user, place) = (transfers.connection.user(), Some(place));
        let mut direct = transfers.direct.as_ref().filter(|direct| !direct.is_suspended());
        loop {
            let (user, place, prefers_download) = (user.clone(), place.clone(), direct.is_some());
            let request = FetchReq { user, place, prefers_download, ..FetchReq::default() };
            let (first, fetch) = Fetch::start(&transfers.connection, request.clone()).await?;
            let Some(direct) = direct.take().filter(|_| first.use_download) else {
                return Ok((first.node, Call::Relayed(fetch)));
            };
            if direct.is_usable().await {
                let (node, download) =
                    Download::start(direct, &transfers.connection, request.place, Range::ALL)
                        .await?;
                return Ok((node, Call::Direct(Box::new(download))));
            }
        }
    }
}

impl Stream {
    /// Starts a stream of the current version, and returns its attributes.
    pub(super) async fn whole(transfers: &Transfers, path: &TreePath) -> Result<(Entry, Stream)> {
        let (node, call) = with_read_retries(|| Call::start(transfers, path.place())).await?;
        let entry = entry_of(node)?;
        let stream = Stream::new(transfers, path.place(), Range::new(0, entry.attr.size));
        Ok((entry.clone(), Stream { version: Some(entry), call: Some(call), ..stream }))
    }

    /// Starts a stream of a range, whose data the caller must verify.
    pub(super) async fn part(transfers: &Transfers, place: Place, range: Range) -> Stream {
        let mut stream = Stream::new(transfers, place.clone(), range);
        if let Some(direct) = &transfers.direct
            && direct.is_usable().await
        {
            let started = Download::start(direct, &transfers.connection, Some(place), range).await;
            // The relay reports lasting errors.
            stream.call = started.ok().map(|(_, download)| Call::Direct(download.into()));
        }
        stream
    }

    fn new(transfers: &Transfers, place: Place, rest: Range) -> Stream {
        let (transfers, retries) = (transfers.clone(), Retries::default());
        Stream { transfers, place, rest, version: None, call: None, retries }
    }

    /// The next piece. Fails with `StaleVersion` if the file has changed while the connection was
    /// lost.
    pub(super) async fn piece(&mut self) -> Result<Piece> {
        self.retries.reached(self.rest.start);
        loop {
            let piece = match &mut self.call {
                Some(Call::Relayed(fetch)) => fetch.piece().await,
                Some(Call::Direct(download)) => download.piece().await,
                None => match with_grace_retries(|| self.open()).await {
                    Ok(fetch) => {
                        self.call = Some(Call::Relayed(fetch));
                        continue;
                    }
                    Err(error) => Err(error),
                },
            };
            match piece {
                Ok(piece) => {
                    self.rest.start = self.rest.start.saturating_add(piece.length());
                    if let Piece::Data(data) = &piece {
                        self.transfers.pacers.down.pace(data.len()).await;
                    }
                    return Ok(piece);
                }
                Err(error) if !self.retries.again(&error).await => return Err(error),
                Err(_) if self.rest.is_empty() => return Ok(Piece::End),
                Err(_) => self.call = None,
            }
        }
    }

    fn open(&self) -> impl Future<Output = Result<Fetch>> + use<> {
        let (connection, version) = (self.transfers.connection.clone(), self.version.clone());
        let (user, place) = (connection.user(), Some(self.place.clone()));
        let range = Some(convert::range_to(self.rest));
        async move {
            let request = FetchReq { user, place, range, ..FetchReq::default() };
            let (first, fetch) = Fetch::start(&connection, request).await?;
            let identity = |Entry { attr, .. }| (attr.ino, attr.content_ver, attr.size, attr.mtime);
            let found = identity(entry_of(first.node)?);
            match version.is_none_or(|version| identity(version) == found) {
                true => Ok(fetch),
                false => Err(changed()),
            }
        }
    }
}

/// The error for a file that was replaced during its download.
pub(super) fn changed() -> FsError {
    FsError::new(Code::StaleVersion, "the file changed during the download")
}

impl Fetch {
    async fn start(connection: &Connection, request: FetchReq) -> Result<(FetchRep, Fetch)> {
        let mut stream = Box::new(body(connection.paths().fetch(request).await)?);
        let first = reply(&mut stream).await?;
        Ok((first.clone(), Fetch { stream, first: Some(first.into()), ended: false }))
    }

    async fn piece(&mut self) -> Result<Piece> {
        while !self.ended {
            let reply = match self.first.take() {
                Some(first) => *first,
                None => reply(&mut self.stream).await?,
            };
            self.ended = reply.end;
            if !reply.data.is_empty() {
                check(&reply.data, reply.crc)?;
                return Ok(Piece::Data(reply.data));
            }
            if reply.hole_bytes > 0 {
                return Ok(Piece::Hole(reply.hole_bytes));
            }
        }
        Ok(Piece::End)
    }
}
