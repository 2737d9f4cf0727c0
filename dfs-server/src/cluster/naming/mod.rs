//! Gives directory entries to the files that stores report (PROTOCOL 6.5).
//!
//! A report never undoes what clients did: a version is named once, which a durable
//! [`PathRecord`] ensures, and content that was written in another way is replaced only at a
//! client's request. All work on one path is serialized.

mod import;
mod queue;

use super::inventory::Inventory;
use super::table::{Holders, held};
use super::{RETRY_DELAY, Replicas, server_user};
use crate::nameserver::NameServer;
use crate::paths::{DIR_MODE, ExpectedEntry, FILE_MODE, Paths, Place, StoreOptions};
use crate::storage::metadata::path_records;
use crate::storage::objects::ObjectStore;
use crate::storeserver::Peers;
use crate::storeserver::names::{Name, VERSION_MAX, object_of, objects_of};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::stores::{Naming, PathRecord, PathReport, newest};
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::held_from;
use dfs_proto::v1;
pub(super) use queue::NamingQueue;
use std::sync::Arc;
use std::time::Duration;

/// How long the reply to an ordinary report waits for the directory entry. A store sends its
/// reports one at a time.
const REPORT_WAIT: Duration = Duration::from_secs(1);

/// Converts a path to its store name and its namespace location. The leading `/` distinguishes it
/// from an object name.
pub(super) fn place_of(path: &str) -> Result<(String, Place)> {
    let path = Name::parse(&format!("/{path}"))?.to_string();
    let place = Place::of_names(path.split('/'))?;
    Ok((path, place))
}

/// A reported replica with its name in canonical form and, for a file, with `born` set. Fails with
/// `Invalid` for a malformed name or version.
pub(super) fn canonical(mut copy: v1::Copy) -> Result<v1::Copy> {
    if copy.version.max(copy.born) > VERSION_MAX {
        fail!(Invalid, "the version of '{}' is above {VERSION_MAX}", copy.name);
    }
    if let Name::File(path) = Name::parse(&copy.name)? {
        copy.name = path;
        copy.born = if copy.born == 0 { copy.version } else { copy.born };
    }
    Ok(copy)
}

/// The version with which the file at `path` was written at the stores; `None` if it has been
/// changed since, or was written in another way.
pub(super) fn written_with(
    path: &str,
    record: &PathRecord,
    (attr, extents): &(Attr, Vec<Extent>),
) -> Option<u64> {
    record.version_of(attr.content_ver).or_else(|| {
        let Source::Object(first, _) = extents.first()?.source else { return None };
        let whole = objects_of(path, first.born, attr.size).map(extent_of);
        whole.eq(extents.iter().cloned()).then_some(first.born)
    })
}

fn extent_of((name, range): (ObjectName, Range)) -> Extent {
    Extent { range, source: Source::Object(name, 0) }
}

/// Whether a retry cannot give the file its directory entry.
fn is_permanent(code: Code) -> bool {
    use Code::{FileTooBig, Invalid, IsDirectory, Loop, NameTooLong, NotDirectory, StaleVersion};
    matches!(
        code,
        FileTooBig | Invalid | IsDirectory | Loop | NameTooLong | NotDirectory | StaleVersion
    )
}

fn superseded(copy: &v1::Copy, why: &str) -> FsError {
    let text = format!("version {} of {} gets no directory entry: {why}", copy.born, copy.name);
    FsError::new(Code::StaleVersion, text)
}

/// Applies the stores' reports of whole files to the namespace.
pub(super) struct Namer {
    pub(super) server: Arc<NameServer>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) paths: Paths,
    pub(super) peers: Peers,
    pub(super) queue: NamingQueue,
}

impl Namer {
    /// See [`Cluster::record_replica`](super::Cluster::record_replica).
    pub(super) async fn record_replica(
        self: &Arc<Self>,
        store: &str,
        copy: v1::Copy,
        is_new: bool,
    ) -> Result<()> {
        let copy = canonical(copy)?;
        let is_file = copy.name.starts_with('/');
        if is_file && !self.is_member(store) {
            let text = format!("file store {store} is not registered");
            return Err(FsError::new(Code::Grace(RETRY_DELAY), text));
        }
        self.replicas.table.add(store, std::slice::from_ref(&copy))?;
        self.replicas.note_recent(&copy.name);
        if let Some(object) = ObjectStore::named(&copy.name).filter(|_| !copy.tombstone) {
            self.server.uploads.note_stored(object);
        }
        if !is_file {
            return Ok(());
        }
        // In a task, because the work may wait for a dead mount longer than the store does.
        let (me, store) = (self.clone(), store.to_owned());
        if is_new && !copy.tombstone {
            let named = dfs_threads::spawn(async move { Box::pin(me.name_new(store, copy)).await });
            return named.await.map_err(|_| FsError::new(Code::Io, "naming was interrupted"))?;
        }
        let settled = dfs_threads::spawn(async move { me.settle_or_queue(copy.name).await });
        // The task queues what it cannot complete.
        let _ = tokio::time::timeout(REPORT_WAIT, settled).await;
        Ok(())
    }

    fn is_member(&self, store: &str) -> bool {
        self.replicas.registry().infos().iter().any(|info| info.address == store)
    }

    /// Names a file whose writer waits. After a final failure, no other report names it.
    async fn name_new(&self, store: String, copy: v1::Copy) -> Result<()> {
        let _alone = self.queue.lock(&copy.name).await;
        let named = self.give_entry(&[store], &copy, true).await;
        match &named {
            Ok(()) => {}
            Err(error) if error.code.is_repeated() => {
                // A store of an earlier release does not ask again.
                self.queue.expect(&copy.name, copy.born, Vec::new());
                self.queue.retry(copy.name.clone());
            }
            Err(_) => self.refuse(&copy).await?,
        }
        named.map_err(|error| match error.code {
            // This code has no wire form that tells the store to retry.
            Code::Unavailable => FsError::new(Code::Retry(RETRY_DELAY), error.message),
            _ => error,
        })
    }

    async fn settle_or_queue(&self, path: String) {
        if let Err(error) = Box::pin(self.settle(&path)).await {
            tracing::debug!(path, %error, "cannot apply a file store's report yet");
            self.queue.retry(path);
        }
    }

    /// Brings the namespace up to date with the newest state of a path in the stores.
    async fn settle(&self, path: &str) -> Result<()> {
        // A store that has yet to register may hold a tombstone.
        self.replicas.is_ready()?;
        let _alone = self.queue.lock(path).await;
        let holders = self.replicas.table.holders(path)?;
        let Some(last) = newest(&held(&holders)) else { return Ok(()) };
        let doubtful = self.queue.expected(path, last.born);
        if doubtful.is_none() {
            // So may one that is still listing, unless this leader has allocated the version.
            self.replicas.is_listed()?;
        }
        let is_source = |(store, copy): &(String, v1::Copy)| {
            let is_doubtful = doubtful.as_ref().is_some_and(|stores| stores.contains(store));
            held_from(copy).age() == last.age() && !is_doubtful && self.is_member(store)
        };
        let sources: Holders = holders.into_iter().filter(is_source).collect();
        let Some(copy) = sources.values().max_by_key(|copy| copy.version) else { return Ok(()) };
        if copy.tombstone {
            return self.remove_deleted(path, copy.born).await;
        }
        match self
            .give_entry(&Vec::from_iter(sources.keys().cloned()), copy, doubtful.is_some())
            .await
        {
            Err(error) if is_permanent(error.code) => {
                tracing::debug!(path, %error, "a reported file gets no directory entry");
                self.refuse(copy).await
            }
            named => named,
        }
    }

    /// Gives a file that `sources` hold its directory entry. Fails with `StaleVersion` if it must
    /// not get one.
    async fn give_entry(
        &self,
        sources: &[String],
        copy: &v1::Copy,
        is_requested: bool,
    ) -> Result<()> {
        let (path, place) = place_of(&copy.name)?;
        let record = self.path_record(&path).await?;
        let naming = record.judge(&self.report_of(copy, is_requested).await?);
        if naming == Naming::Obsolete {
            return Err(superseded(copy, "it is obsolete or was deleted"));
        }
        let copy = &match self.with_length(sources, copy).await {
            Err(error) if error.code == Code::NotFound => Err(superseded(copy, &error.message)),
            measured => measured,
        }?;
        if naming == Naming::Done && !is_requested {
            return self.restore_objects(sources, copy).await;
        }
        let present = self.file_at(&place).await?;
        let current = present.as_ref().and_then(|file| written_with(&path, &record, file));
        let present = present.map(|(attr, _)| attr);
        let content_ver = match &present {
            Some(attr) if current == Some(copy.born) && attr.size == copy.len => attr.content_ver,
            // The client has written this version again, with another length.
            Some(_) if current == Some(copy.born) && is_requested => {
                self.install(sources, copy, present, is_requested).await?
            }
            _ if naming == Naming::Done => return Ok(()),
            // The previous leader stopped before it wrote the record, and a client moved on.
            _ if self.was_referenced(copy).await? => 0,
            Some(_) if current > Some(copy.born) || (current.is_none() && !is_requested) => {
                return Err(superseded(copy, "the path has newer content"));
            }
            _ => self.install(sources, copy, present, is_requested).await?,
        };
        self.replicas.clock.lock().await.saw(copy.born);
        let named = PathRecord { named: copy.born, content_ver, ..record };
        if named != record {
            self.put_path_record(&path, Some(named)).await?;
        }
        self.queue.forget(&path, copy.born);
        self.server.uploads.file_arrived(copy.born);
        Ok(())
    }

    async fn report_of(&self, copy: &v1::Copy, is_requested: bool) -> Result<PathReport> {
        let tombstones = held(&self.replicas.table.holders(&copy.name)?).into_values();
        let deleted = tombstones.filter(|held| held.tombstone).map(|held| held.born).max();
        Ok(PathReport {
            replica: held_from(copy),
            deleted: deleted.unwrap_or(0),
            is_requested,
            minver: self.replicas.minver(),
            unrecorded: self.unrecorded().await?,
        })
    }

    /// Creates the file or replaces the content of `present`, and returns its content version.
    async fn install(
        &self,
        sources: &[String],
        copy: &v1::Copy,
        present: Option<Attr>,
        is_requested: bool,
    ) -> Result<u64> {
        let (path, place) = place_of(&copy.name)?;
        self.server.uploads.expect_file(copy.born);
        let may_wait = present.is_none() && !self.server.history.is_deletion_suspended();
        match self.provide_objects(sources, copy).await {
            Ok(()) => {}
            Err(error) if error.code == Code::NotFound => {
                return Err(superseded(copy, &error.message));
            }
            // Like any file on an unreachable store, it has a name and its readers wait.
            Err(error) if error.code == Code::Unavailable && may_wait => {
                self.queue.retry(path.clone());
            }
            Err(error) => return Err(error),
        }
        let user = server_user();
        if let Place::Path(names) = &place
            && names.len() > 1
        {
            let above = Place::Path(names[..names.len() - 1].to_vec());
            self.paths.make_dir(&user, &above, DIR_MODE, true).await?;
        }
        let if_version = (!is_requested).then(|| present.map_or(0, |attr| attr.content_ver));
        let how = StoreOptions { mode: FILE_MODE, if_version, ..StoreOptions::default() };
        let extents = objects_of(&path, copy.born, copy.len).map(extent_of).collect();
        match Box::pin(self.paths.adopt(&user, &place, how, (copy.len, extents))).await {
            // Another client has changed the path meanwhile.
            Err(error) if matches!(error.code, Code::Exists | Code::NotFound) => {
                Err(FsError::new(Code::Retry(RETRY_DELAY), error.message))
            }
            adopted => Ok(adopted?.content_ver),
        }
    }

    /// Whether a commit has referred to the data of this version.
    async fn was_referenced(&self, copy: &v1::Copy) -> Result<bool> {
        let first = vec![object_of(&copy.name, copy.born, 0)];
        Ok(self.server.references.holds(first).await?.iter().any(|holds| holds.count.is_some()))
    }

    /// Applies a tombstone to the namespace, unless the file has been changed since it was written.
    pub(super) async fn apply_tombstone(&self, path: &str, deleted: u64) -> Result<()> {
        let _alone = self.queue.lock(path).await;
        self.remove_deleted(path, deleted).await
    }

    /// The caller holds the lock of the path.
    async fn remove_deleted(&self, path: &str, deleted: u64) -> Result<()> {
        self.replicas.clock.lock().await.saw(deleted);
        let file = async {
            let (path, place) = place_of(path)?;
            let Some(file) = self.file_at(&place).await? else { return Ok(()) };
            let current = written_with(&path, &self.path_record(&path).await?, &file);
            if current.is_none_or(|born| born > deleted) {
                return Ok(());
            }
            let seen = ExpectedEntry { ino: Some(file.0.ino), version: Some(file.0.content_ver) };
            self.paths.remove_expected(&server_user(), &place, seen).await
        };
        match file.await {
            Err(error) if is_permanent(error.code) || error.code == Code::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Keeps later reports of this version from naming it.
    async fn refuse(&self, copy: &v1::Copy) -> Result<()> {
        self.queue.forget(&copy.name, copy.born);
        let record = self.path_record(&copy.name).await?;
        if record.judge(&self.report_of(copy, false).await?) != Naming::Due {
            return Ok(());
        }
        tracing::info!(path = copy.name, version = copy.born, "refused to name a reported file");
        self.server.uploads.file_arrived(copy.born);
        self.put_path_record(&copy.name, Some(PathRecord { refused: copy.born, ..record })).await
    }

    /// The file at a place with its extents. Fails for other kinds of entries.
    async fn file_at(&self, place: &Place) -> Result<Option<(Attr, Vec<Extent>)>> {
        match self.paths.layout(&server_user(), place, 0).await {
            Ok(file) if file.0.kind == Kind::File => Ok(Some(file)),
            Ok(_) => Err(FsError::new(Code::Invalid, "the path is not a regular file")),
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn path_record(&self, path: &str) -> Result<PathRecord> {
        let (ino, path) = (object_of(path, 0, 0).ino, path.to_owned());
        self.server.blocking(move |server| path_records::get(&*server.store, ino, &path)).await
    }

    async fn put_path_record(&self, path: &str, record: Option<PathRecord>) -> Result<()> {
        self.server.commit_rows(path_records::put(object_of(path, 0, 0).ino, path, record)).await
    }
}
