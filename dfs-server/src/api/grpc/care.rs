//! The `Care` service: checks, backups and garbage collection.

use super::{Answer, NOBODY, Services, log_refusal};
use crate::bucket::Mirror;
use crate::cluster::Cluster;
use crate::gc;
use crate::maintenance::backup::Backup;
use crate::maintenance::check::{Check, Options};
use crate::maintenance::contents::Found;
use crate::maintenance::health;
use crate::maintenance::last_run::Task;
use crate::maintenance::storage::Storage;
use dfs_core::history::view::original;
use dfs_core::limits::{CHUNK, READDIR_PAGE};
use dfs_core::{Code, FsError, Result};
use dfs_proto::backup::delta::{DIGESTS_BYTES_MAX, Database};
use dfs_proto::call::Reply;
use dfs_proto::v1::care_server::Care;
use dfs_proto::v1::*;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

type StreamItem<T> = Result<T, Status>;

/// Messages that may wait for the network.
const QUEUE: usize = 4;
/// Findings in one message; each may have a long path.
const FINDINGS_PAGE: usize = 100;

/// The sending side of a reply stream.
struct Replies<T>(mpsc::Sender<StreamItem<T>>);

impl<T> Replies<T> {
    /// Fails if the client has disconnected.
    async fn send(&self, reply: T) -> Result<()> {
        let gone = |_| FsError::new(Code::Interrupted, "the client has disconnected");
        self.0.send(Ok(reply)).await.map_err(gone)
    }
}

/// Sends the bytes as parts of a file. Blocks the thread while the queue is full.
impl Write for Replies<BackupRep> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let data = &bytes[..bytes.len().min(CHUNK)];
        let crc = crc32c::crc32c(data);
        let part = BackupRep { data: data.to_vec().into(), crc, ..BackupRep::default() };
        self.0.blocking_send(Ok(part)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Services {
    /// Fails unless the caller may read everything that the server stores.
    pub(super) fn is_for(&self, user: Option<User>) -> Result<()> {
        if self.security.is_some() {
            // The gate admits only administrators to this service.
            return Ok(());
        }
        self.server.may_read_all(&self.user(user).who)
    }

    /// Runs `work` in the background and streams its replies, until it ends or the server stops.
    fn stream<T: Reply, Work: Future<Output = Result<()>> + Send + 'static>(
        &self,
        verb: &'static str,
        work: impl FnOnce(Services, Replies<T>) -> Work,
    ) -> Answer<ReceiverStream<StreamItem<T>>> {
        self.metrics.rpc(verb);
        let (tx, rx) = mpsc::channel(QUEUE);
        let (work, mut stopped) = (work(self.clone(), Replies(tx.clone())), self.stopped.clone());
        self.server.spawn_blocking(async move {
            let ended = tokio::select! {
                ended = work => ended,
                _ = stopped.wait_for(|stop| *stop) => {
                    Err(FsError::new(Code::Unavailable, "the server is stopping"))
                }
            };
            if let Err(error) = ended {
                log_refusal(verb, NOBODY.0, &error);
                // The client may have disconnected.
                let _ = tx.send(Ok(T::refuse(&error))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn back_up(
        self,
        mut asked: Streaming<BackupReq>,
        replies: Replies<BackupRep>,
    ) -> Result<()> {
        let first = next(&mut asked).await?.unwrap_or_default();
        self.is_for(first.user)?;
        let (storage, secured) = (self.storage().await, self.security.is_some());
        let began_s = self.server.clock.wall().seconds;
        let mut backup = Box::pin(Backup::begin(&self.server, storage, secured)).await?;
        if !first.keeps_omitted {
            backup.report_omitted();
        }
        if !backup.damaged.is_empty() && !first.keeps_damaged {
            backup.prevent_pruning();
        }
        for damaged in std::mem::take(&mut backup.damaged).chunks(FINDINGS_PAGE) {
            replies.send(BackupRep { damaged: damaged.to_vec(), ..BackupRep::default() }).await?;
        }
        for omitted in std::mem::take(&mut backup.omitted).chunks(FINDINGS_PAGE) {
            replies.send(BackupRep { omitted: omitted.to_vec(), ..BackupRep::default() }).await?;
        }
        let mut files = Vec::new();
        for file in backup.files()? {
            files.push(file);
            if files.len() == READDIR_PAGE {
                let files = std::mem::take(&mut files);
                replies.send(BackupRep { files, ..BackupRep::default() }).await?;
            }
        }
        let last = BackupRep { files, listed: true, offers_delta: true, ..BackupRep::default() };
        replies.send(last).await?;
        let mut digests = Vec::new();
        while let Some(request) = next(&mut asked).await? {
            if request.completed {
                Task::Backup.record(&self.server, began_s).await;
                break;
            }
            if digests.len() + request.digests.len() > DIGESTS_BYTES_MAX {
                fail!(Invalid, "the client sent too many digests");
            }
            digests.extend_from_slice(&request.digests);
            if request.delta {
                Box::pin(send_delta(&backup, std::mem::take(&mut digests), &replies)).await?;
            }
            let opened = stream::iter(request.files).map(|number| Box::pin(backup.open(number)));
            let mut opened = opened.buffered(backup.read_ahead());
            while let Some((file, damage)) = opened.try_next().await? {
                let damaged = Box::pin(backup.with_paths(&self.server, Vec::from_iter(damage)));
                send_file(file, damaged.await, &replies).await?;
            }
        }
        Ok(())
    }

    /// The cluster, if the objects are on separate file stores.
    fn shared_cluster(&self) -> Option<&Arc<Cluster>> {
        self.sharing.as_ref().map(|sharing| &sharing.cluster).filter(|cluster| cluster.is_shared())
    }

    /// The objects, once the file stores have had time to register.
    async fn storage(&self) -> Storage {
        if let Some(cluster) = self.shared_cluster() {
            cluster.await_registration().await;
        }
        Storage::of(&self.server, self.shared_cluster())
    }

    /// See `Admin.Health`.
    pub(super) async fn check_health(&self, req: HealthReq) -> Result<HealthRep> {
        if req.obstacles_only {
            let checks = Box::pin(health::obstacles(&self.server, self.shared_cluster())).await;
            return Ok(HealthRep { fail: None, checks });
        }
        let mut checks =
            health::run(&self.server, self.shared_cluster(), &self.monitor, &self.collector).await;
        if !self.peer.is_admin() || self.is_for(req.user).is_err() {
            checks.iter_mut().for_each(|check| check.paths.clear());
        }
        Ok(HealthRep { fail: None, checks })
    }

    async fn check_all(self, req: CheckReq, replies: Replies<CheckRep>) -> Result<()> {
        self.is_for(req.user.clone())?;
        let checked = Box::pin(self.send_findings(req, replies)).await;
        // An earlier upload would hide from the check what the bucket has lost.
        if let Some(mirror) = self.collector.mirror()
            && mirror.objects.local_only().objects > 0
        {
            mirror.request_listing();
        }
        checked
    }

    async fn send_findings(&self, req: CheckReq, replies: Replies<CheckRep>) -> Result<()> {
        let CheckReq { data, repair, bytes_per_second: rate, .. } = req;
        let read_only = self.peer.rights().read_only;
        if repair && read_only {
            fail!(ReadOnly, "this client is read-only");
        }
        let _alone = if repair { Some(self.repairing.lock().await) } else { None };
        let may_write = !read_only && self.server.history.may_change().is_ok();
        let options =
            Options { data, repair, repair_replicas: (repair || data) && may_write, rate };
        let mirror = self.collector.mirror();
        if let Some(mirror) = mirror {
            Box::pin(mirror.objects.list(true)).await.map_err(bucket_failure)?;
        }
        let mut check = Check::begin(&self.server, self.storage().await, options).await?;
        loop {
            let found = Box::pin(check.next()).await?;
            let end = found.is_none();
            if end && data {
                self.monitor.set_corrupt(std::mem::take(&mut check.contents.corrupt));
            }
            let (done_bytes, all_bytes) = (check.contents.done, check.contents.all);
            let inodes = check.inodes;
            let progress = CheckRep { done_bytes, all_bytes, inodes, ..CheckRep::default() };
            for page in found.unwrap_or_default().chunks(FINDINGS_PAGE) {
                let (past, present) = page.iter().cloned().partition(Found::is_in_history);
                let [warnings, findings] =
                    [past, present].map(|part: Vec<_>| part.into_iter().map(finding).collect());
                replies.send(CheckRep { findings, warnings, ..progress.clone() }).await?;
            }
            let mut findings = Vec::new();
            if end {
                let mut counts = vec![("references", self.check_counts(repair).await)];
                if repair {
                    counts.push(("usage", self.recount_usage().await));
                }
                let is_explained = check.has_unreadable_rows();
                findings.extend(
                    counts.into_iter().filter_map(|count| recount_finding(count, is_explained)),
                );
            }
            if let Some(mirror) = mirror.filter(|_| end && data && may_write) {
                findings.extend(Box::pin(scrub_metadata(mirror)).await.map_err(bucket_failure)?);
            }
            if end && data {
                Task::Scrub.record(&self.server, self.server.clock.wall().seconds).await;
            }
            replies.send(CheckRep { end, findings, ..progress }).await?;
            if end {
                return Ok(());
            }
        }
    }

    async fn clean_now(&self, req: CleanReq) -> Result<CleanRep> {
        self.is_for(req.user)?;
        let CleanReq { dry_run, purge_quarantine, accept_history, .. } = req;
        if accept_history && !dry_run {
            self.server.history.accept_history().await?;
        }
        let request = gc::Request { dry_run, purge_quarantine };
        let mut report = Box::pin(self.collector.collect_now(request)).await;
        if self.collector.mirror().is_some() {
            report = report.map_err(bucket_failure);
        }
        let report = report?;
        let obstacle = self.collector.obstacle();
        Ok(CleanRep {
            fail: None,
            removed: report.removed.objects,
            removed_bytes: report.removed.bytes,
            waiting: report.waiting.objects,
            waiting_bytes: report.waiting.bytes,
            kept: report.kept,
            quarantined: report.quarantined.objects,
            quarantined_bytes: report.quarantined.bytes,
            purged: report.purged.objects,
            purged_bytes: report.purged.bytes,
            suspended: obstacle.map(|(why, remedy)| format!("{why}: {remedy}")).unwrap_or_default(),
            has_quarantine: true,
        })
    }

    /// Counts the usage for quotas again, while all changes wait.
    async fn recount_usage(&self) -> Result<Option<Finding>> {
        let wrong = self.server.timeline.recount().await?;
        let (what, repair) = (format!("{wrong} counts of usage are wrong"), "they were recounted");
        Ok((wrong > 0).then(|| Finding { what, repair: repair.into(), ..Finding::default() }))
    }

    /// Compares the reference counts with a recount.
    async fn check_counts(&self, repair: bool) -> Result<Option<Finding>> {
        let wrong = Box::pin(self.collector.recount(repair)).await?;
        let what = format!("{wrong} reference counts are wrong");
        let repair = if repair { "they were recounted" } else { "" }.into();
        Ok((wrong > 0).then(|| Finding { what, repair, ..Finding::default() }))
    }
}

/// Keeps a client from taking the bucket's refusal or outage for that of the server.
fn bucket_failure(error: FsError) -> FsError {
    match error.code {
        Code::AccessDenied | Code::Unavailable => FsError::new(Code::Io, error.message),
        _ => error,
    }
}

/// Replaces the metadata in the bucket with a verified copy.
async fn scrub_metadata(mirror: &Mirror) -> Result<Option<Finding>> {
    mirror.repair_descriptors().await?;
    let corrupt = mirror.send_base(true).await?;
    let what = format!("{corrupt} parts of the metadata in the bucket are corrupt");
    let repair = "they were uploaded again".into();
    Ok((corrupt > 0).then(|| Finding { what, repair, ..Finding::default() }))
}

/// The finding of a recount. A failure is one too, unless `is_explained`: the tree check has
/// reported unreadable rows, which make every recount fail.
fn recount_finding(
    (counted, recount): (&str, Result<Option<Finding>>),
    is_explained: bool,
) -> Option<Finding> {
    recount.unwrap_or_else(|error| {
        let what = format!("cannot recount the {counted}: {error}");
        (!is_explained).then(|| Finding { what, ..Finding::default() })
    })
}

fn finding(found: Found) -> Finding {
    let shown = found.path.map(|path| super::paths::shown(&path));
    let (path, raw_path) = shown.unzip();
    Finding {
        file_id: found.ino.map_or(0, |ino| original(ino).0),
        store: found.store.unwrap_or_default(),
        path,
        raw_path: raw_path.unwrap_or_default().into(),
        what: found.what,
        repair: found.repaired.unwrap_or_default(),
    }
}

async fn next(stream: &mut Streaming<BackupReq>) -> Result<Option<BackupReq>> {
    stream.message().await.map_err(|status| dfs_proto::status::to_error(&status))
}

/// A delta that fails just ends early; the client then requests the whole file.
async fn send_delta(backup: &Backup, digests: Vec<u8>, replies: &Replies<BackupRep>) -> Result<()> {
    let path = backup.metadata_path().to_path_buf();
    // The thread must end if this future is dropped, so it gets a queue that closes then.
    let (parts, mut queued) = mpsc::channel(1);
    let writer = dfs_threads::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK, Replies::<BackupRep>(parts));
        let written = Database::open(&path).and_then(|new| new.write_delta(&digests, &mut out));
        if let Err(error) = written.and_then(|()| Ok(out.flush()?)) {
            tracing::info!(%error, "cannot send only the changed metadata to a backup");
        }
    });
    while let Some(Ok(part)) = queued.recv().await {
        replies.send(part).await?;
    }
    writer.await.map_err(|_| FsError::new(Code::Io, "the metadata read was interrupted"))?;
    replies.send(BackupRep { end: true, ..BackupRep::default() }).await
}

async fn send_file(
    mut file: Box<dyn Read + Send>,
    damaged: Vec<String>,
    replies: &Replies<BackupRep>,
) -> Result<()> {
    loop {
        let mut data = Vec::with_capacity(CHUNK);
        let read = file.by_ref().take(CHUNK as u64).read_to_end(&mut data);
        read.map_err(|e| crate::storage::disk::failed("read a file of the backup", &e))?;
        let (crc, end) = (crc32c::crc32c(&data), data.len() < CHUNK);
        let damaged = if end { damaged.clone() } else { Vec::new() };
        let data = data.into();
        replies.send(BackupRep { data, crc, end, damaged, ..BackupRep::default() }).await?;
        if end {
            return Ok(());
        }
    }
}

#[tonic::async_trait]
impl Care for Services {
    type CheckStream = ReceiverStream<StreamItem<CheckRep>>;

    async fn check(&self, req: Request<CheckReq>) -> Answer<Self::CheckStream> {
        self.stream("check", |services, replies| services.check_all(req.into_inner(), replies))
    }

    type BackupStream = ReceiverStream<StreamItem<BackupRep>>;

    async fn backup(&self, req: Request<Streaming<BackupReq>>) -> Answer<Self::BackupStream> {
        self.stream("backup", |services, replies| services.back_up(req.into_inner(), replies))
    }

    async fn clean(&self, req: Request<CleanReq>) -> Answer<CleanRep> {
        self.answer("clean", NOBODY, self.clean_now(req.into_inner())).await
    }
}

#[test]
fn failed_recount_is_a_finding_unless_the_tree_check_explains_it() {
    let failed = || ("usage", Err(FsError::new(Code::NoSpace, "the disk is full")));
    let found = recount_finding(failed(), false).unwrap();
    assert!(found.what.starts_with("cannot recount the usage: ") && found.repair.is_empty());
    assert!(found.what.contains("the disk is full"));
    assert_eq!(recount_finding(failed(), true), None);
    assert_eq!(recount_finding(("usage", Ok(None)), false), None);
}
