//! The server's side of a backup: the files of a single server's data directory, as of one
//! snapshot, whatever the configuration is.
//!
//! Objects are listed first, so a client that installs the files in order has a complete tree at
//! all times. The CA key never leaves the server: unlike a certificate, it cannot be revoked.

use super::check::{add_paths, read_rows};
use super::contents::Found;
use super::storage::{Storage, intact};
use crate::cluster::Prober;
use crate::nameserver::NameServer;
use crate::nameserver::snapshot::Snapshot;
use crate::storage::metadata::{MetaStore, forget_bucket};
use crate::storage::objects::{BucketObjects, Depth, Health, ObjectStore, Temp};
use crate::storeserver::VERIFY_BATCH_MAX;
use dfs_bucket::{CONCURRENCY, is_unreadable};
use dfs_core::extent::ObjectName;
use dfs_core::fsck::Inconsistency;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::backup::{self as layout, object_path};
use dfs_proto::object_file;
use dfs_proto::v1::BackupFile;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Objects in a bucket that are read ahead. The other requests are left for clients.
const READ_AHEAD: usize = CONCURRENCY / 2;
/// Most searches for the paths of damaged files in one backup, because each scans all names.
const SEARCHES_MAX: usize = 100;
/// Most paths in the description of one object.
const PATHS_MAX: usize = 3;

/// The contents of a file to send, and a description if it is corrupt.
pub type Opened = (Box<dyn Read + Send>, Option<String>);

/// The objects of files and snapshots with their inodes, sorted.
type Needed = Vec<(ObjectName, Ino)>;

/// A backup in progress. The server keeps its objects until it is dropped.
pub struct Backup {
    _snapshot: Snapshot,
    storage: Storage,
    metadata: Temp,
    /// With the lengths of their files.
    objects: Vec<(ObjectName, u64)>,
    others: Vec<NonObjectFile>,
    needed: Needed,
    searches: AtomicUsize,
    /// Corrupt metadata and missing objects, as `BackupRep.damaged` describes them.
    pub damaged: Vec<String>,
    /// See `BackupRep.omitted`.
    pub(crate) omitted: Vec<String>,
}

/// A file that is not an object.
enum NonObjectFile {
    Metadata,
    Text(&'static str, &'static str),
    /// A file whose transfer fails. See [`Backup::prevent_pruning`].
    Stop,
}

impl Backup {
    /// Collects the changes that clients have deferred, and takes the snapshot. Fails with `Grace`,
    /// `NoSpace` (for the copy of the metadata) or `Io`.
    pub async fn begin(
        server: &Arc<NameServer>,
        storage: Storage,
        secured: bool,
    ) -> Result<Backup> {
        server.coherence.recall_delegations().await?;
        // The client recognizes a later rollback by this checkpoint. A server whose disk is full
        // must still be backed up, so the previous checkpoint has to do then.
        if let Err(error) = server.history.checkpoint().await {
            tracing::warn!(%error, "cannot record a checkpoint for the backup");
        }
        // Without the checkpoint, a restore from the server's bucket would look like a rollback.
        server.activity.changes.mark_due();
        let (metadata, has_bucket) =
            (server.objects.local().temp(), server.objects.bucket().is_some());
        let copy = server.snapshot(move |store| {
            let mut names = Vec::new();
            store.copy_to(metadata.path(), &mut |name| names.push(name))?;
            if has_bucket {
                forget_bucket(metadata.path())?;
            }
            names.sort_unstable();
            names.dedup();
            Ok((metadata, names, metadata_losses(store)?))
        });
        let (_snapshot, (metadata, names, (damaged, needed))) = copy.await?;
        let others = match secured {
            false => vec![
                NonObjectFile::Metadata,
                NonObjectFile::Text(layout::FORMAT, layout::FORMAT_OPEN),
            ],
            true => vec![
                NonObjectFile::Text(layout::SECURED_MARKER, layout::SECURED_MARKER_TEXT),
                NonObjectFile::Metadata,
                NonObjectFile::Text(layout::FORMAT, layout::FORMAT_SECURED),
            ],
        };
        let (objects, omitted) = (Vec::with_capacity(names.len()), Vec::new());
        let searches = AtomicUsize::new(0);
        let mut backup = Backup {
            _snapshot,
            storage,
            metadata,
            objects,
            others,
            needed,
            searches,
            damaged,
            omitted,
        };
        for batch in names.chunks(VERIFY_BATCH_MAX) {
            backup.list(batch).await?;
        }
        let damaged = std::mem::take(&mut backup.damaged);
        backup.damaged = backup.with_paths(server, damaged).await;
        Ok(backup)
    }

    /// Adds the paths of the affected files to those `problems` that are about an object.
    pub(crate) async fn with_paths(
        &self,
        server: &Arc<NameServer>,
        mut problems: Vec<String>,
    ) -> Vec<String> {
        let (mut indexes, mut found) = (Vec::new(), Vec::new());
        for (index, problem) in problems.iter().enumerate() {
            let place = problem.split(' ').next().unwrap_or_default();
            let object = layout::object_at(&format!("{}/{place}", layout::OBJECTS));
            for (_, ino) in object.map_or(&[][..], |it| self.users(it)).iter().take(PATHS_MAX) {
                indexes.push(index);
                found.push(Found { ino: Some(*ino), ..Found::default() });
            }
        }
        if found.is_empty() || self.searches.fetch_add(1, Ordering::Relaxed) >= SEARCHES_MAX {
            return problems;
        }
        let search = server.snapshot(move |store| add_paths(store, &mut found).map(|()| found));
        // Without the paths, a problem still names its object.
        let found = search.await.map(|(_, found)| found).unwrap_or_default();
        for (index, Found { what, path, .. }) in indexes.into_iter().zip(found) {
            problems[index].extend(path.map(|path| format!(" ({what}/{})", path.escape_ascii())));
        }
        problems
    }

    /// The entries of `needed` for an object.
    fn users(&self, object: ObjectName) -> &[(ObjectName, Ino)] {
        let rest = &self.needed[self.needed.partition_point(|(name, _)| *name < object)..];
        &rest[..rest.partition_point(|(name, _)| *name == object)]
    }

    /// How many files should be [opened](Backup::open) concurrently.
    pub(crate) fn read_ahead(&self) -> usize {
        if matches!(self.storage, Storage::Bucket(_)) { READ_AHEAD } else { 1 }
    }

    /// A missing object is a fault only if a file or a snapshot needs it.
    async fn list(&mut self, names: &[ObjectName]) -> Result<()> {
        let lengths: Vec<_> = match &mut self.storage {
            Storage::Local(store) => {
                names.iter().map(|name| store.file_len(*name)).collect::<Result<_>>()?
            }
            Storage::Cluster(prober) => {
                let probed = prober.probe(names, Depth::Footers).await?;
                let lengths = probed.iter().map(|found| Some(intact(found).next()?.health.len));
                lengths.map(|len| len.map(object_file::file_len)).collect()
            }
            Storage::Bucket(bucket) => {
                let lengths = stream::iter(names.to_vec()).map(|name| bucket.content_len(name));
                let lengths = lengths.buffered(CONCURRENCY).map(|len| match len {
                    Err(error) if is_unreadable(&error) => Ok(None),
                    len => len.map(|len| len.map(object_file::file_len)),
                });
                lengths.try_collect().await?
            }
        };
        let fault = match &self.storage {
            Storage::Bucket(_) => "is missing or cannot be read",
            storage if storage.is_complete() => Health::MISSING,
            _ => "is unavailable",
        };
        for (name, len) in names.iter().zip(lengths) {
            match len {
                Some(len) => self.objects.push((*name, len)),
                None if self.users(*name).is_empty() => self.omitted.push(object_path(*name)),
                None => self.damaged.push(describe(*name, fault)),
            }
        }
        Ok(())
    }

    /// Reports the omitted objects as damaged, so that an earlier client keeps its copies.
    pub(crate) fn report_omitted(&mut self) {
        let omitted = self.omitted.drain(..).filter_map(|path| layout::object_at(&path));
        let fault = "of the trash or time travel is missing or unavailable";
        self.damaged.extend(omitted.map(|name| describe(name, fault)));
    }

    /// Protects the backup of a client that deletes every object that is not listed, including its
    /// last copy of a missing one. Such a client installs files one by one and deletes only after
    /// the last, so a final file that fails leaves the backup updated and complete.
    pub fn prevent_pruning(&mut self) {
        self.others.push(NonObjectFile::Stop);
    }

    /// All files, in the order of their numbers.
    pub fn files(&self) -> Result<impl Iterator<Item = BackupFile>> {
        let objects = self.objects.iter().map(|(name, bytes)| BackupFile {
            path: object_path(*name),
            bytes: *bytes,
            fixed: true,
        });
        let metadata = std::fs::metadata(self.metadata.path()).map_err(|e| read_error(&e))?.len();
        let others = self.others.iter().map(move |other| {
            let (path, bytes) = match other {
                NonObjectFile::Metadata => (layout::METADATA, metadata),
                NonObjectFile::Text(path, text) => (*path, text.len() as u64),
                NonObjectFile::Stop => ("incomplete", 0),
            };
            BackupFile { path: path.into(), bytes, fixed: false }
        });
        Ok(objects.chain(others))
    }

    /// The copy of the metadata, which does not change.
    pub fn metadata_path(&self) -> &Path {
        self.metadata.path()
    }

    /// Opens the file with this number. An object that cannot be read is empty. Fails with
    /// `Invalid` if there is no such file, or `Io`.
    pub async fn open(&self, number: u64) -> Result<Opened> {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        if let Some(&(name, file_len)) = self.objects.get(number) {
            let opened = match &self.storage {
                Storage::Local(store) => open_local(store, name),
                Storage::Cluster(prober) => open_remote(prober, name, file_len).await,
                Storage::Bucket(bucket) => match open_in_bucket(bucket, name).await {
                    // An outage is not damage.
                    Err(error) if matches!(error.code, Code::Retry(_)) => return Err(error),
                    opened => opened,
                },
            };
            return Ok(opened.unwrap_or_else(|error| {
                (Box::new(io::empty()), Some(describe(name, &format!("cannot be read: {error}"))))
            }));
        }
        match self.others.get(number - self.objects.len()) {
            Some(NonObjectFile::Metadata) => {
                Ok((Box::new(File::open(self.metadata.path()).map_err(|e| read_error(&e))?), None))
            }
            Some(NonObjectFile::Text(_, text)) => Ok((Box::new(Cursor::new(*text)), None)),
            Some(NonObjectFile::Stop) => {
                let text = "data is missing or corrupt at the server (see `dfs fsck`); the rest \
                            was copied, and nothing was removed from the backup";
                Err(FsError::new(Code::Io, text))
            }
            None => Err(FsError::new(Code::Invalid, format!("there is no file {number}"))),
        }
    }
}

/// Describes the corruption of metadata that loses data; wrong counts lose none. Also returns the
/// objects of files and snapshots with their inodes, sorted.
fn metadata_losses(store: &dyn MetaStore) -> Result<(Vec<String>, Needed)> {
    let (checked, mut found) = read_rows(store)?;
    let is_harmless = |damage: &Inconsistency| {
        use Inconsistency::{Entries, Kind, Links, Parent};
        matches!(damage, Links { .. } | Entries { .. } | Kind { .. } | Parent { .. })
    };
    found.extend(checked.damages.into_iter().filter(|d| !is_harmless(d)).map(Found::from));
    add_paths(store, &mut found)?;
    let describe = |Found { path, what, .. }| match path {
        Some(path) => format!("/{}: {what}", path.escape_ascii()),
        None => format!("metadata: {what}"),
    };
    let mut needed = Vec::from_iter(checked.uses.iter().map(|used| (used.object, used.ino)));
    needed.dedup();
    Ok((found.into_iter().map(describe).collect(), needed))
}

fn open_local(store: &ObjectStore, name: ObjectName) -> Result<Opened> {
    let health = store.examine(name, Depth::Content);
    let fault = health.lost.or((!health.bad.is_empty()).then_some("is damaged"));
    let (file, _) = store.file(name)?.ok_or(FsError::from(Code::NotFound))?;
    Ok((Box::new(file), fault.map(|fault| describe(name, fault))))
}

/// Does not fill the cache, because a backup reads each object once.
async fn open_in_bucket(bucket: &BucketObjects, name: ObjectName) -> Result<Opened> {
    let content = match bucket.local().read_whole(name) {
        Ok(content) => content,
        Err(_) => {
            // The download must continue while the caller waits for a slow client.
            let bucket = bucket.clone();
            let download = dfs_threads::spawn(async move { bucket.download(name).await });
            let stopped = |_| FsError::new(Code::Retry(Duration::ZERO), "the server is stopping");
            download.await.map_err(stopped)??
        }
    };
    Ok((Box::new(Cursor::new(object_file::seal(name, content.into()))), None))
}

async fn open_remote(prober: &Prober, name: ObjectName, file_len: u64) -> Result<Opened> {
    let cluster = prober.cluster();
    let len = object_file::content_len(file_len).unwrap_or_default();
    // Replicas may have moved since the listing. Stores that failed then come last.
    let mut stores = cluster.find(name).unwrap_or_default();
    let others = cluster.membership().registered.into_iter();
    stores.extend(others.filter(|store| !stores.contains(store)).collect::<Vec<_>>());
    stores.sort_by_key(|store| prober.failed.contains_key(store));
    let mut failure = None;
    for store in stores {
        match cluster.read_replica(&store, name, len).await {
            Ok(data) => return Ok((Box::new(Cursor::new(object_file::seal(name, data))), None)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| FsError::new(Code::Unavailable, "no file store is registered")))
}

fn describe(name: ObjectName, fault: &str) -> String {
    format!("{} {fault}", ObjectStore::place(name))
}

fn read_error(error: &io::Error) -> FsError {
    crate::storage::disk::failed("read the copy of the metadata", error)
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use dfs_proto::v1::BackupFile as Listed;
