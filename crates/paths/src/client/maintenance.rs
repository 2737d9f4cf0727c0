//! Maintenance calls: consistency checks, garbage collection and backup snapshots.

use super::bandwidth::Pacers;
use super::connection::{Connection, body, decode, next_reply};
use super::data::check;
use super::with_grace_retries;
use crate::failure::{Context, Result};
use bytes::Bytes;
use dfs_core::limits::MESSAGE_MAX;
use dfs_proto::v1::care_client::CareClient;
use dfs_proto::v1::{BackupFile, BackupRep, BackupReq, CheckRep, CheckReq, CleanRep, CleanReq};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

/// Maximum number of files requested in one message.
const FILES_PER_REQUEST: usize = 1000;
/// Maximum number of bytes of digests in one message.
const DIGEST_BYTES_PER_REQUEST: usize = 32 << 10;
/// Longest wait for the server to record a complete backup.
const COMPLETION_WAIT: Duration = Duration::from_secs(10);

/// A consistent snapshot of a server's data directory. The server keeps it until this is dropped.
pub struct Snapshot {
    requests: mpsc::Sender<BackupReq>,
    replies: Streaming<BackupRep>,
    pacers: Arc<Pacers>,
    /// All files of the snapshot. Requests identify a file by its index in this list.
    pub files: Vec<BackupFile>,
    /// Descriptions of the data that is missing or corrupt on the server.
    pub damaged: Vec<String>,
    /// The paths of objects of the trash and time travel that the server cannot supply.
    pub omitted: Vec<String>,
    /// Whether the server supports [`Snapshot::request_delta`].
    pub offers_delta: bool,
}

/// A chunk of a file.
#[derive(Debug)]
pub struct Part {
    /// The next bytes of the file.
    pub data: Bytes,
    /// Whether this is the last chunk.
    pub end: bool,
}

/// The stream of results of a running consistency check.
pub struct Check(Streaming<CheckRep>);

impl Check {
    /// Returns the progress, and the findings since the previous call.
    pub async fn next(&mut self) -> Result<CheckRep> {
        next_reply(&mut self.0, "the check was interrupted").await.about("check")
    }
}

/// The maintenance calls of a client.
pub struct Maintenance<'a> {
    pub(super) connection: &'a Connection,
    pub(super) pacers: &'a Arc<Pacers>,
}

impl Maintenance<'_> {
    fn service(&self) -> CareClient<Channel> {
        CareClient::new(self.connection.channel.clone()).max_decoding_message_size(MESSAGE_MAX)
    }

    /// Starts a consistency check on the server. Fills in the caller's credentials.
    pub async fn check(&self, request: CheckReq) -> Result<Check> {
        let request = CheckReq { user: self.connection.user(), ..request };
        body(self.service().check(request).await).map(Check).about("check")
    }

    /// Removes unreferenced objects or, in a dry run, only reports them.
    pub async fn collect_garbage(&self, request: CleanReq) -> Result<CleanRep> {
        let reply = with_grace_retries(|| async {
            let request = CleanReq { user: self.connection.user(), ..request.clone() };
            decode(self.service().clean(request).await)
        });
        reply.await.about("objects")
    }

    /// Takes a snapshot, retrying until the server's grace period has ended.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let begun = with_grace_retries(|| async {
            let (requests, asked) = mpsc::channel(1);
            let user = self.connection.user();
            let first = BackupReq {
                user,
                keeps_damaged: true,
                keeps_omitted: true,
                ..BackupReq::default()
            };
            // The channel is new and holds one message.
            let _ = requests.try_send(first);
            let replies = body(self.service().backup(ReceiverStream::new(asked)).await)?;
            let mut snapshot = Snapshot {
                requests,
                replies,
                pacers: self.pacers.clone(),
                files: Vec::new(),
                damaged: Vec::new(),
                omitted: Vec::new(),
                offers_delta: false,
            };
            loop {
                let part = snapshot.next().await?;
                snapshot.files.extend(part.files);
                if part.listed {
                    snapshot.offers_delta = part.offers_delta;
                    return Ok(snapshot);
                }
            }
        });
        begun.await.about("backup")
    }
}

impl Snapshot {
    async fn next(&mut self) -> dfs_core::Result<BackupRep> {
        let mut reply = next_reply(&mut self.replies, "the backup was interrupted").await?;
        self.damaged.append(&mut reply.damaged);
        self.omitted.append(&mut reply.omitted);
        Ok(reply)
    }

    /// Requests files. Their chunks arrive in the same order.
    pub fn request(&self, files: Vec<u64>) {
        let request = |files: &[u64]| BackupReq { files: files.to_vec(), ..BackupReq::default() };
        self.send_all(files.chunks(FILES_PER_REQUEST).map(request).collect());
    }

    /// Requests the delta from the metadata with these digests. It arrives like a file.
    pub fn request_delta(&self, mut rest: Bytes) {
        let mut requests = Vec::new();
        while !rest.is_empty() {
            let digests = rest.split_to(rest.len().min(DIGEST_BYTES_PER_REQUEST));
            requests.push(BackupReq { digests, delta: rest.is_empty(), ..BackupReq::default() });
        }
        self.send_all(requests);
    }

    fn send_all(&self, requests: Vec<BackupReq>) {
        let sender = self.requests.clone();
        dfs_threads::spawn(async move {
            for request in requests {
                if sender.send(request).await.is_err() {
                    return;
                }
            }
        });
    }

    /// Reports that the backup is complete, and waits until the server has recorded that. A
    /// failure does not affect the backup; the server's metrics then show an older one.
    pub async fn complete(self) {
        let Snapshot { requests, mut replies, .. } = self;
        let report = async move {
            let _ = requests.send(BackupReq { completed: true, ..BackupReq::default() }).await;
            // An earlier release ignores the flag, and ends the call when the requests end.
            drop(requests);
            while let Ok(Some(_)) = replies.message().await {}
        };
        let _ = tokio::time::timeout(COMPLETION_WAIT, report).await;
    }

    /// Receives the next chunk of the requested files.
    pub async fn part(&mut self) -> Result<Part> {
        let BackupRep { data, crc, end, .. } = self.next().await.about("backup")?;
        check(&data, crc).about("backup")?;
        self.pacers.down.pace(data.len()).await;
        Ok(Part { data, end })
    }
}
