//! Care of a server: checks, and its files as of one moment.

use super::{Client, patiently};
use crate::failure::{Failure, Result};
use bytes::Bytes;
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::status;
use dfs_proto::v1::{
    BackupFile, BackupRep, BackupReq, CheckRep, CheckReq, CleanRep, CleanReq, HealthCheck,
    HealthReq,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Files that one message asks for.
const ASKED_AT_ONCE: usize = 1000;

/// The files of a server's data folder as of one moment, which lasts as long as this.
pub struct Snapshot {
    ask: mpsc::Sender<BackupReq>,
    replies: Streaming<BackupRep>,
    /// All of them; the server knows them by their places here.
    pub files: Vec<BackupFile>,
    /// What the server itself has no more, in words.
    pub damaged: Vec<String>,
}

/// A part of a file.
#[derive(Debug)]
pub struct Part {
    /// Its next bytes.
    pub data: Bytes,
    /// The file ends here.
    pub end: bool,
}

/// What the server says while it checks itself.
pub struct Check(Streaming<CheckRep>);

impl Check {
    /// What it has found since, and how far it is.
    pub async fn next(&mut self) -> Result<CheckRep> {
        let reply = self.0.message().await.map_err(|s| status::to_error(&s));
        let cut_off = || FsError::new(Code::Unavailable, "the check was cut off");
        let reply = reply.and_then(|reply| reply.ok_or_else(cut_off)?.into_result());
        reply.map_err(|error| Failure::of_server("check", &error))
    }
}

impl Client {
    /// Has the server check itself. Who asks is filled in here.
    pub async fn check(&self, request: CheckReq) -> Result<Check> {
        let request = CheckReq { user: Some(self.user.clone()), ..request };
        let reply = self.care.clone().check(request).await;
        let reply = reply.map_err(|s| Failure::of_server("check", &status::to_error(&s)))?;
        Ok(Check(reply.into_inner()))
    }

    /// Removes stored objects that nothing refers to, or says what would go.
    pub async fn clean(&self, request: CleanReq) -> Result<CleanRep> {
        let reply = patiently(|| async {
            let request = CleanReq { user: Some(self.user.clone()), ..request.clone() };
            let reply = self.care.clone().clean(request).await;
            reply.map_err(|s| status::to_error(&s))?.into_inner().into_result()
        });
        reply.await.map_err(|error| Failure::of_server("objects", &error))
    }

    /// The server's own health checks; `None` from an earlier release, which has none.
    pub async fn health(&self) -> Result<Option<Vec<HealthCheck>>> {
        let reply = self.admin.clone().health(HealthReq { user: Some(self.user.clone()) }).await;
        let reply = reply.map_err(|s| status::to_error(&s));
        match reply.and_then(|reply| reply.into_inner().into_result()) {
            Ok(reply) => Ok(Some(reply.checks)),
            // Such a server refuses an unknown `Admin` call to clients that are not operators.
            Err(error) if matches!(error.code, Code::TooOld | Code::NotPermitted) => Ok(None),
            Err(error) => Err(Failure::of_server("health", &error)),
        }
    }

    /// Takes a snapshot, as soon as the server knows what its clients have changed.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let begun = patiently(|| async {
            let (ask, asked) = mpsc::channel(1);
            let user = Some(self.user.clone());
            let first = BackupReq { user, keeps_damaged: true, ..BackupReq::default() };
            // The channel is new and holds one message.
            let _ = ask.try_send(first);
            let replies = self.care.clone().backup(ReceiverStream::new(asked)).await;
            let replies = replies.map_err(|s| status::to_error(&s))?.into_inner();
            let mut snapshot = Snapshot { ask, replies, files: Vec::new(), damaged: Vec::new() };
            loop {
                let part = snapshot.next().await?;
                snapshot.files.extend(part.files);
                if part.listed {
                    return Ok(snapshot);
                }
            }
        });
        begun.await.map_err(|error| failed(&error))
    }
}

impl Snapshot {
    async fn next(&mut self) -> dfs_core::Result<BackupRep> {
        let reply = self.replies.message().await.map_err(|s| status::to_error(&s))?;
        let cut_off = || FsError::new(Code::Unavailable, "the backup was cut off");
        let mut reply = reply.ok_or_else(cut_off)?.into_result()?;
        self.damaged.append(&mut reply.damaged);
        Ok(reply)
    }

    /// Asks for files; their parts follow in this order.
    pub fn request(&self, files: Vec<u64>) {
        let ask = self.ask.clone();
        tokio::spawn(async move {
            for files in files.chunks(ASKED_AT_ONCE) {
                let request = BackupReq { files: files.to_vec(), ..BackupReq::default() };
                if ask.send(request).await.is_err() {
                    return;
                }
            }
        });
    }

    /// The next part of what was asked for.
    pub async fn part(&mut self) -> Result<Part> {
        let BackupRep { data, crc, end, .. } = self.next().await.map_err(|error| failed(&error))?;
        if crc32c::crc32c(&data) != crc {
            let error = FsError::new(Code::BadChecksum, "bytes were damaged on their way");
            return Err(failed(&error));
        }
        Ok(Part { data, end })
    }
}

fn failed(error: &FsError) -> Failure {
    Failure::of_server("backup", error)
}
