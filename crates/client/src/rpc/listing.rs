//! Listing a directory: a stream of pages that survives a broken connection.

use super::Rpc;
use super::attempts::Attempts;
use crate::interrupt;
use crate::transport::{Channels, Verb};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::call::Reply;
use dfs_proto::{status, v1};
use std::time::Duration;

/// Timeout after which a page is requested again.
const PAGE: Duration = Duration::from_secs(10);

/// Pages of a listing, in order. Dropping it ends the stream at the server.
pub struct Pages {
    rpc: Rpc,
    creds: Credentials,
    dir: Ino,
    want_attrs: bool,
    prefetch: bool,
    /// The last cookie received.
    cookie: u64,
    /// The open call and its connection.
    stream: Option<(tonic::Streaming<v1::ReadDirRep>, Box<Channels>)>,
    ended: bool,
}

impl Rpc {
    /// Lists `dir` after `cookie` (0: from the start). Nothing is sent until the first page is
    /// read.
    pub fn read_dir(&self, creds: &Credentials, dir: Ino, cookie: u64, want_attrs: bool) -> Pages {
        Pages {
            rpc: self.clone(),
            creds: creds.clone(),
            dir,
            want_attrs,
            prefetch: false,
            cookie,
            stream: None,
            ended: false,
        }
    }
}

impl Pages {
    /// Makes the listing recall no delegation (`ReadDirReq.prefetch`).
    pub(crate) fn for_prefetch(self) -> Pages {
        Pages { prefetch: true, ..self }
    }

    /// The next page; none after the last. After an error the next call tries the same page again.
    pub async fn next(&mut self) -> Result<Option<v1::ReadDirRep>> {
        if self.ended {
            return Ok(None);
        }
        let rpc = self.rpc.clone();
        let mut attempts = Attempts::new(&rpc);
        loop {
            let identity = attempts.ready().await?;
            match self.page().await? {
                Ok(page) => {
                    self.ended = page.end;
                    if let Some(last) = page.entries.last() {
                        self.cookie = last.cookie;
                    }
                    return Ok(Some(page));
                }
                Err(failure) => {
                    self.stream = None;
                    attempts.again(identity.sid, failure).await?;
                }
            }
        }
    }

    /// Drops the pages that the server has sent ahead. The next one is requested again.
    pub(crate) fn discard_received(&mut self) {
        self.stream = None;
    }

    async fn page(&mut self) -> Result<Result<v1::ReadDirRep, FsError>> {
        let late = || FsError::new(Code::Unavailable, "directory listing timed out");
        let begun = std::time::Instant::now();
        if self.stream.is_none() {
            let identity = self.rpc.session.identity();
            let request = v1::ReadDirReq {
                caller: Some(self.rpc.caller(identity, None, &self.creds)),
                dir: self.dir.0,
                cookie: self.cookie,
                want_attrs: self.want_attrs,
                prefetch: self.prefetch,
            };
            self.rpc.metrics.sent(Verb::ReadDir);
            let channels = Box::new(self.rpc.channels.for_long_call()?);
            let (mut meta, link) = (channels.meta(), channels.link().clone());
            match interrupt::wait(link.timeout(PAGE, Box::pin(meta.read_dir(request)))).await? {
                Err(_) => return Ok(Err(late())),
                Ok(Err(s)) => return Ok(Err(status::to_error(&s))),
                Ok(Ok(stream)) => self.stream = Some((stream.into_inner(), channels)),
            }
        }
        let (stream, channels) = self.stream.as_mut().expect("it was just opened");
        Ok(match interrupt::wait(channels.link().timeout(PAGE, stream.message())).await? {
            Err(_) => Err(late()),
            Ok(Err(s)) => Err(status::to_error(&s)),
            Ok(Ok(Some(page))) => {
                self.rpc.metrics.ended(Verb::ReadDir, begun);
                self.rpc.metrics.received(&page);
                page.into_result()
            }
            Ok(Ok(None)) => {
                Err(FsError::new(Code::Unavailable, "a listing ended without its last page"))
            }
        })
    }
}
