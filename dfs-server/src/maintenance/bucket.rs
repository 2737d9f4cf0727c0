//! The commands that read a bucket without a running server: restore, verification, extraction and
//! key rotation. They treat a backup and the volume of a server alike, and delete nothing.

use super::extract;
use super::restore::{Restored, cannot, examine, private_directory};
use super::storage::Storage;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::{BUCKET_HOME, BUCKET_VOLUME, COUNTED_EPOCH};
use crate::storage::metadata::{self, Batch, Durability, MetaStore, SqliteStore};
use crate::storage::objects::{
    BucketLimits, BucketObjects, Depth, Health, ObjectStore, Objects, Options,
};
use dfs_bucket::{
    Bucket, Catalog, Contents, Generation, GenerationId, KeyFile, Location, LogPart, Loss, Volume,
    object_key,
};
use dfs_core::data_dir::LOST_FOUND;
use dfs_core::extent::ObjectName;
use dfs_core::fsck::Inconsistency;
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use futures_util::{StreamExt, TryStreamExt, future, stream};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::runtime::{Builder, Runtime};

/// Requests in flight.
const WINDOW: usize = 16;
/// The same for segments of the log, which are larger.
const SEGMENT_WINDOW: usize = 4;
/// Holds the objects of the stripe that is being extracted.
const LIMITS: BucketLimits = BucketLimits { cache: 64 << 20, capacity: None };
const ONE_DESCRIPTOR: &str = "one of the two `dfs-volume.*` is missing or corrupt; the next backup or \
    `dfs health` of its server replaces it";
const CORRUPT_SEGMENT: &str = "a segment of the log is corrupt, so later changes are lost";

/// A bucket that a command reads.
#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) location: Location,
    pub(crate) key_file: Option<PathBuf>,
    /// `None` for the newest.
    pub(crate) generation: Option<GenerationId>,
}

/// What a command does with a [`Source`].
#[derive(Clone, Debug)]
pub enum Action {
    /// Checks every byte.
    Verify,
    /// Creates this data directory.
    Restore(PathBuf),
    /// Copies a path of the file system to a new local path.
    Extract(PathBuf, PathBuf),
    /// Replaces the key with those in these files, one after the other.
    RotateKey(Vec<PathBuf>),
}

/// Executes a command and prints its result. Returns whether everything is intact.
pub fn run(source: &Source, action: &Action) -> Result<bool> {
    let runtime = Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|e| disk::failed("start", &e))?;
    let (bucket, key_file) = (Bucket::connect(&source.location)?, source.key_file.as_deref());
    let key_file = key_file.map(KeyFile::read).transpose()?;
    let open = || {
        runtime.block_on(async {
            let volume = Volume::open_existing(&bucket, key_file.as_ref()).await?;
            Reader::open(volume, source.generation).await
        })
    };
    match action {
        Action::Verify => Ok(runtime.block_on(Box::pin(open()?.verify()))?.print("were verified")),
        Action::Restore(to) => restore(&runtime, source, &open()?, to),
        Action::Extract(path, to) => extract_path(&runtime, &open()?, path, to),
        Action::RotateKey(later) => {
            let (Some(old), [between @ .., new]) = (&key_file, &later[..]) else {
                fail!(Invalid, "a rotation needs --key-file and --new-key-file");
            };
            let between = between.iter().map(|it| KeyFile::read(it)).collect::<Result<Vec<_>>>()?;
            let last = KeyFile::read(new)?;
            let rotation = Volume::rotate_key_through(&bucket, old, &between, &last);
            runtime.block_on(rotation)?.require_retired(old)?;
            let (location, new) = (&source.location, new.display());
            println!("{location} now needs {new}; keep the old key if other prefixes use it");
            Ok(true)
        }
    }
}

fn restore(runtime: &Runtime, source: &Source, reader: &Reader, to: &Path) -> Result<bool> {
    let data = DataDir::begin(to)?;
    let restored = runtime.block_on(Box::pin(reader.restore(&data))).inspect_err(|_| {
        // The directory was empty, and must be so for the next attempt.
        for entry in fs::read_dir(to).into_iter().flatten().flatten() {
            if entry.file_name() != LOST_FOUND {
                let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
            }
        }
    })?;
    let is_intact = restored.print_restored(to)?;
    if reader.volume.contents() == Contents::FileSystem {
        let key = source.key_file.iter().map(|path| format!(" --key-file {}", path.display()));
        let (to, term) = (to.display(), reader.catalog.head().unwrap_or_default().owner.term);
        println!(
            "file data stays in the bucket: `dfs-server --data {to} --bucket {}{}` serves it \
             read-only\nif the original server is gone for good, add `--adopt {term}` to allow changes",
            source.location,
            String::from_iter(key)
        );
    }
    Ok(is_intact)
}

fn extract_path(runtime: &Runtime, reader: &Reader, path: &Path, to: &Path) -> Result<bool> {
    extract::require_absent(to)?;
    let temp = private_directory()?;
    let (store, problem) = runtime.block_on(reader.metadata(&temp.path().join(datadir::META)))?;
    let (local, in_bucket) = reader.objects(temp.path())?;
    let objects = Objects::new(local, None, Threads::Many).in_bucket(in_bucket);
    let read = |name, offset, len| runtime.block_on(objects.read(name, offset, len));
    extract::extract(&store, &read, problem, path, to)
}

/// One generation of a volume.
pub struct Reader {
    volume: Volume,
    catalog: Catalog,
    generation: Generation,
    /// No generation was named, so the caller expects the latest state.
    wants_newest: bool,
}

impl Reader {
    /// Reads the manifest of a generation, by default the newest.
    pub async fn open(volume: Volume, id: Option<GenerationId>) -> Result<Reader> {
        let (catalog, location) =
            (Catalog::read_with_markers(&volume).await?, volume.bucket().location());
        let wants_newest = id.is_none();
        if wants_newest {
            volume.require_current_keys(&catalog).await?;
        }
        let Some(id) = id.or(catalog.generations.last().copied()) else {
            fail!(NotFound, "{location} has no complete copy of the metadata");
        };
        let generation = Generation::read(&volume, id).await.map_err(replaced)?;
        Ok(Reader { volume, catalog, generation, wants_newest })
    }

    /// Creates the database `path` from the generation and its log. Also describes why it may
    /// lack changes that the bucket has had.
    pub async fn metadata(&self, path: &Path) -> Result<(SqliteStore, Option<&'static str>)> {
        let (mut segments, loss) = self.catalog.segments(&self.generation);
        self.generation.download(&self.volume, path).await.map_err(replaced)?;
        let store = SqliteStore::open(path)?;
        let commit = |rows: &Batch| {
            store.commit(store.epoch()?, store.last_commit()?, rows, Durability::Relaxed)
        };
        let through = self.generation.log.map_or(0, |log| log.through);
        let mut problem = self.describe_loss(loss);
        // Replaying only some of these would return parts of the snapshot to an earlier state.
        if self.is_any_corrupt(segments.iter().filter(|parts| parts[0].segment <= through)).await? {
            (segments, problem) = (Vec::new(), Some(CORRUPT_SEGMENT));
        }
        let read =
            |parts: Vec<LogPart>| async move { (parts[0].segment, self.segment(parts).await) };
        let mut segments = stream::iter(segments).map(read).buffered(SEGMENT_WINDOW);
        while let Some((number, rows)) = segments.next().await {
            match rows {
                Err(error) if error.code == Code::BadChecksum && number > through => {
                    problem = Some(CORRUPT_SEGMENT);
                    break;
                }
                rows => commit(&rows.map_err(replaced)?)?,
            }
        }
        if self.volume.contents() == Contents::FileSystem {
            // The copy is not the owner. A base from PostgreSQL has no reference counts.
            let numbers =
                [(BUCKET_VOLUME, self.volume.id()), (BUCKET_HOME, 0), (COUNTED_EPOCH, u64::MAX)];
            let numbers = numbers.map(|(name, value)| (name.into(), value)).into();
            commit(&Batch { numbers, ..Batch::default() })?;
        }
        Ok((store, problem))
    }

    async fn is_any_corrupt(&self, segments: impl Iterator<Item = &Vec<LogPart>>) -> Result<bool> {
        for parts in segments {
            match self.segment(parts.clone()).await {
                Err(error) if error.code == Code::BadChecksum => return Ok(true),
                rows => drop(rows.map_err(replaced)?),
            }
        }
        Ok(false)
    }

    fn describe_loss(&self, of_log: Option<Loss>) -> Option<&'static str> {
        if self.wants_newest && self.catalog.lacks_newest_generation() {
            return Some(
                "the newest generation is missing or unmarked, so this may be an older one",
            );
        }
        of_log.map(|loss| match loss {
            Loss::Segment => "a segment of the log is missing, so later changes are lost",
            Loss::Marker => "the end marker is missing or corrupt, so later changes may be lost",
        })
    }

    async fn segment(&self, parts: Vec<LogPart>) -> Result<Batch> {
        let mut bytes = Vec::new();
        for part in parts {
            bytes.extend_from_slice(&self.volume.get(&part.key()).await?);
        }
        metadata::unpack(&bytes)
    }

    /// The object directory below `dir`, and the bucket with that as its cache.
    fn objects(&self, dir: &Path) -> Result<(ObjectStore, BucketObjects)> {
        let path = dir.join(datadir::OBJECTS);
        fs::create_dir_all(&path).map_err(cannot("create", &path))?;
        let (local, _) =
            ObjectStore::open(&path, Options { durability: Durability::Relaxed, reserve: 0 })?;
        let objects = BucketObjects::open(
            local.clone(),
            &dir.join(datadir::BUCKET_INVENTORY),
            LIMITS,
            Threads::Many,
        )?;
        objects.attach(self.volume.clone(), false);
        Ok((local, objects))
    }

    async fn verify(self) -> Result<Restored> {
        let temp = private_directory()?;
        let (store, problem) = self.metadata(&temp.path().join(datadir::META)).await?;
        let is_complete = self.volume.has_both_descriptors().await?;
        let problem = problem.or((!is_complete).then_some(ONE_DESCRIPTOR));
        let (_, objects) = self.objects(temp.path())?;
        examine(&store, problem, Storage::Bucket(objects), Depth::Content).await
    }

    /// A backup becomes a complete data directory. The objects of a server stay in its bucket.
    async fn restore(&self, data: &DataDir) -> Result<Restored> {
        let (store, problem) = self.metadata(&data.meta_db()).await?;
        let is_backup = self.volume.contents() == Contents::Backup;
        let (storage, corrupt) = match is_backup {
            true => self.download_objects(&store, data).await?,
            false => (Storage::Bucket(self.objects(data.path())?.1), BTreeSet::new()),
        };
        let mut restored = examine(&store, problem, storage, Depth::Footers).await?;
        for found in &mut restored.found {
            if let Some(Inconsistency::Content { object, what, .. }) = &mut found.damage
                && corrupt.contains(object)
            {
                found.what = found.what.replace(*what, Health::MALFORMED);
                *what = Health::MALFORMED;
            }
        }
        let is_secured =
            self.generation.is_secured || crate::auth::requirement::is_recorded(&store)?;
        store.finish()?;
        drop(store);
        let path = data.meta_db();
        fs::File::open(&path).and_then(|file| file.sync_all()).map_err(cannot("sync", &path))?;
        super::restore::complete(data, is_secured)?;
        if !is_backup {
            data.set_uses_bucket()?;
        }
        Ok(restored)
    }

    /// Missing and corrupt objects are left out; the check then names their files. Also returns the
    /// corrupt ones.
    async fn download_objects(
        &self,
        store: &dyn MetaStore,
        data: &DataDir,
    ) -> Result<(Storage, BTreeSet<ObjectName>)> {
        let options = Options { durability: Durability::Relaxed, reserve: 0 };
        let (local, _) = ObjectStore::open(&data.objects(), options)?;
        let (objects, mut names) = (Objects::new(local.clone(), None, Threads::Many), Vec::new());
        store.each_object(&mut |name| names.push(name))?;
        names.sort_unstable();
        names.dedup();
        let download = async |name: ObjectName| match self.volume.get(&object_key(name)).await {
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) if error.code == Code::BadChecksum => Ok(Some(name)),
            content => objects.write(name, content?).await.map(|()| None),
        };
        let downloads = stream::iter(names).map(download).buffer_unordered(WINDOW);
        let corrupt = downloads.try_filter_map(future::ok).try_collect().await?;
        local.flush().map(|()| (Storage::Local(local), corrupt))
    }
}

/// A server or a backup may delete a generation while it is read.
fn replaced(error: FsError) -> FsError {
    let hint = match error.code {
        Code::NotFound => {
            "; if a server or a backup has just replaced this generation, try again. Otherwise \
             `dfs backup --list` shows any others for --generation"
        }
        Code::BadChecksum => "; `dfs backup --list` shows any other generations for --generation",
        _ => "",
    };
    FsError::new(error.code, error.message + hint)
}
