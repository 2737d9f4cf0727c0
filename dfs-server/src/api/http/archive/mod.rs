//! Streams a directory, or some of its entries, as a ZIP archive.
//!
//! Each file is one version, but the archive is not a snapshot of the tree. An entry that the caller
//! cannot read is skipped. Any other failure aborts the body before the archive's index.

mod encoder;
mod selections;
mod zip;

pub use selections::{Selections, select};

use super::directories::below;
use super::files::ZEROS;
use super::response::{Answer, HttpError};
use super::url::{self, At, Query};
use super::{Http, auth};
use crate::api::{log_refusal, wait_stopped};
use crate::paths::{Fetched, Filter, Piece, Place};
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use bytes::Bytes;
use dfs_core::attr::{Attr, Kind};
use dfs_core::history::view::is_snapshots_dir;
use dfs_core::history::when;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use encoder::Encoder;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

/// The limit on concurrent archives. Each keeps its index in memory.
const ARCHIVES_MAX: usize = 8;
/// Chunks that may wait for the network; then the writer waits.
const QUEUE: usize = 2;
/// Output is collected into chunks of at least this many bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// A client that reads nothing for this long loses its download.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Bounds the archives in flight.
#[derive(Clone)]
pub struct Slots(Arc<Semaphore>);

impl Default for Slots {
    fn default() -> Slots {
        Slots(Arc::new(Semaphore::new(ARCHIVES_MAX)))
    }
}

/// Checks the request and starts the stream.
pub async fn download(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["name", "selection"])?;
    let mut names = BTreeSet::new();
    for name in query.all("name") {
        if matches!(name, b"" | b"." | b"..") || Name::new(name).is_err() {
            return Err(HttpError::invalid("name must be the name of an entry of the directory"));
        }
        names.insert(name.to_vec());
    }
    for id in query.all("selection") {
        names.extend(http.selections.get(id)?);
    }
    let (dir, mut selected) = (Box::pin(with_fixed_time(&http, place.path())).await?, Vec::new());
    for name in &names {
        let attr = Box::pin(http.paths.stat(&http.user, &place_of(&dir, name)?)).await?;
        selected.push((name.clone(), attr));
    }
    if names.is_empty() {
        // Reports a missing or unreadable directory while the status can still say so.
        let filter = Filter::new(false, "")?;
        Box::pin(http.paths.list(&http.user, &place, &filter, 1, Vec::new())).await?;
    }
    let slot = http.archives.0.clone().try_acquire_owned().map_err(|_| {
        let text = format!("the limit of {ARCHIVES_MAX} concurrent archives is reached");
        FsError::new(Code::Unavailable, text)
    })?;
    let title = match &selected[..] {
        [(name, _)] => name.clone(),
        _ => place.path(),
    };
    let title = title.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let headers = [
        (header::CONTENT_TYPE, "application/zip".to_owned()),
        (header::CONTENT_DISPOSITION, disposition(title)),
    ];
    let (chunks, body) = mpsc::channel(QUEUE);
    let mut stopped = http.stopped.clone();
    let archive = Archive { http, dir, encoder: Encoder::default(), chunks: chunks.clone() };
    // The task ends with the archive, the connection or the server.
    dfs_threads::spawn(async move {
        let written = tokio::select! {
            written = Box::pin(archive.write(selected)) => written,
            () = chunks.closed() => Ok(()),
            () = wait_stopped(&mut stopped) => Err(FsError::new(Code::Unavailable, "the server is stopping")),
        };
        drop(slot);
        if let Err(error) = written {
            log_refusal("http.get", 0, &error);
            // The client may have disconnected.
            let _ = chunks.send(Err(error)).await;
        }
    });
    Ok((headers, Body::from_stream(ReceiverStream::new(body))).into_response())
}

/// Replaces a relative time in a path, which would lead each file to a later tree.
async fn with_fixed_time(http: &Http, path: Vec<u8>) -> Result<Vec<u8>> {
    let now = http.server.clock.wall();
    let Some((dir, name, rest)) = when::split_relative(&path, now) else { return Ok(path) };
    let is_history =
        is_snapshots_dir(http.paths.stat(&http.user, &place_of(&dir, b"")?).await?.ino);
    let time = when::of_relative_name(name, now).filter(|_| is_history);
    Ok(time.map_or(path, |time| below(&below(&dir, format!("@{time}").as_bytes()), &rest)))
}

/// The `Content-Disposition` for `TITLE.zip` (RFC 6266).
fn disposition(title: &[u8]) -> String {
    let title = if title.is_empty() { "dfs".into() } else { String::from_utf8_lossy(title) };
    let ascii = title.replace(|c: char| !c.is_ascii_alphanumeric() && !"-. ".contains(c), "_");
    let encoded = url::encode(title.as_bytes());
    format!("attachment; filename=\"{ascii}.zip\"; filename*=UTF-8''{encoded}.zip")
}

fn place_of(dir: &[u8], path: &[u8]) -> Result<Place> {
    Place::of_names(below(dir, path).split(|byte| *byte == b'/'))
}

/// An archive in flight. Its paths are relative to `dir`.
struct Archive {
    http: Http,
    dir: Vec<u8>,
    encoder: Encoder,
    chunks: mpsc::Sender<Result<Bytes>>,
}

impl Archive {
    /// Writes the selected entries, or all if there are none.
    async fn write(mut self, selected: Vec<(Vec<u8>, Attr)>) -> Result<()> {
        if selected.is_empty() {
            self.add_tree(b"").await?;
        }
        for (name, attr) in selected {
            self.add(&name, &attr).await?;
            if attr.kind == Kind::Directory {
                self.add_tree(&name).await?;
            }
        }
        send(&self.chunks, self.encoder.finish(self.http.server.clock.wall())?).await
    }

    /// Adds everything below a directory.
    async fn add_tree(&mut self, top: &[u8]) -> Result<()> {
        let (place, filter) = (place_of(&self.dir, top)?, Filter::new(true, "")?);
        let mut after = Vec::new();
        loop {
            auth::recheck(&self.http).await?;
            let page = self.http.paths.list(&self.http.user, &place, &filter, 0, after);
            let page = match Box::pin(page).await {
                Ok(page) => page,
                Err(error) => return self.skip(top, error),
            };
            for (path, attr) in page.found {
                match attr {
                    Some(attr) => self.add(&below(top, &path), &attr).await?,
                    None => self.encoder.skip(&below(top, &path), "permission denied")?,
                }
            }
            for path in page.closed {
                self.encoder.skip(&below(top, &path), "permission denied")?;
            }
            if page.next.is_empty() {
                return Ok(());
            }
            after = page.next;
        }
    }

    async fn add(&mut self, path: &[u8], attr: &Attr) -> Result<()> {
        match attr.kind {
            Kind::File => Box::pin(self.add_file(path)).await?,
            _ => _ = self.encoder.start(path, attr)?,
        }
        self.flush().await
    }

    async fn add_file(&mut self, path: &[u8]) -> Result<()> {
        let Http { paths, user, server, .. } = &self.http;
        let counts = server.traffic.program(&user.client);
        let whole = |attr: &Attr| Range::new(0, attr.size);
        let fetched = async { paths.fetch(user, &place_of(&self.dir, path)?, whole).await };
        let Fetched { attr, mut pieces } = match fetched.await {
            Ok(fetched) => fetched,
            Err(error) => return self.skip(path, error),
        };
        if !self.encoder.start(path, &attr)? {
            return Ok(());
        }
        while let Some(piece) = pieces.recv().await {
            match piece? {
                Piece::Data(bytes, _) => {
                    counts.read(bytes.len() as u64);
                    self.encoder.write(&bytes)?;
                    self.flush().await?;
                }
                Piece::Hole(len) => {
                    for done in (0..len).step_by(ZEROS.len()) {
                        self.encoder
                            .write(&ZEROS[..(len - done).min(ZEROS.len() as u64) as usize])?;
                        self.flush().await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Skips an entry that is not readable or has just been replaced. Other errors are returned.
    fn skip(&mut self, path: &[u8], error: FsError) -> Result<()> {
        let reason = match error.code {
            Code::AccessDenied | Code::NotPermitted => "permission denied",
            Code::NameTooLong => "the path is too long",
            Code::NotFound | Code::Stale | Code::NotDirectory | Code::IsDirectory => {
                "removed during the download"
            }
            _ => return Err(error),
        };
        self.encoder.skip(path, reason)
    }

    async fn flush(&mut self) -> Result<()> {
        let Some(chunk) = self.encoder.take(CHUNK_BYTES) else { return Ok(()) };
        send(&self.chunks, chunk).await
    }
}

async fn send(chunks: &mpsc::Sender<Result<Bytes>>, chunk: Bytes) -> Result<()> {
    match timeout(STALL_TIMEOUT, chunks.send(Ok(chunk))).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(FsError::new(Code::Interrupted, "the client has stopped reading the archive")),
    }
}
