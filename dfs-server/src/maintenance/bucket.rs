//! The commands that read a bucket without a running server: restore, verification, extraction and
//! key rotation. They treat a backup and the volume of a server alike, and delete nothing.

use super::extract;
use super::listing::Listing;
use super::private_directory::PrivateDirectory;
use super::restore::{Faults, Restored, cannot, examine, open_objects};
use super::staging::{Staging, WorkDirectory};
use super::storage::Storage;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::{BUCKET_HOME, BUCKET_VOLUME, COUNTED_EPOCH};
use crate::storage::metadata::{self, Batch, Durability, MetaStore, SqliteStore};
use crate::storage::objects::{
    BucketLimits, BucketObjects, Depth, Health, ObjectStore, Objects, Options,
};
use dfs_bucket::{
    Bucket, CONCURRENCY, Catalog, Contents, Generation, GenerationId, KeyFile, Location, LogPart,
    Loss, Volume, is_damaged, is_unreadable, object_key,
};
use dfs_core::extent::ObjectName;
use dfs_core::text::{quote, quote_path};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use futures_util::{StreamExt, TryStreamExt, future, stream};
use std::fs;
use std::path::{Path, PathBuf};
use tokio::runtime::{Builder, Runtime};

/// Segments of the log that are read ahead. They can be much larger than objects.
const SEGMENTS_AHEAD: usize = 8;
/// Holds the downloaded packs of the metadata until a restore is complete.
const PACKS: &str = "unfinished-restore.packs";
/// The commands read past the cache.
const LIMITS: BucketLimits = BucketLimits { cache: 64 << 20, capacity: None };
const ONE_DESCRIPTOR: &str = "one of the two `dfs-volume.*` is missing or corrupt; the next backup or \
    `dfs health` of its server replaces it";
const CORRUPT_SEGMENT: &str =
    "a segment of the log is corrupt or unreadable, so later changes are lost";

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
    let (runtime, bucket, key_file) = connect(source)?;
    let open = || runtime.block_on(open(&bucket, key_file.as_ref(), source.generation));
    match action {
        Action::Verify => verify(&runtime, open()?),
        Action::Restore(to) => restore(&runtime, source, &open()?, to),
        Action::Extract(path, to) => runtime.block_on(Box::pin(open()?.extract(path, to))),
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

/// Prints the files of a generation. Returns whether its metadata is intact.
pub(crate) fn list(source: &Source, listing: &Listing) -> Result<bool> {
    let (runtime, bucket, key_file) = connect(source)?;
    let reader = runtime.block_on(open(&bucket, key_file.as_ref(), source.generation))?;
    let temp = PrivateDirectory::new()?;
    let (store, problem) = runtime.block_on(reader.load(&temp.path().join(datadir::META), None))?;
    listing.print(&store, problem)
}

fn connect(source: &Source) -> Result<(Runtime, Bucket, Option<KeyFile>)> {
    let runtime = Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|e| disk::failed("start", &e))?;
    let bucket = Bucket::connect(&source.location)?;
    Ok((runtime, bucket, source.key_file.as_deref().map(KeyFile::read).transpose()?))
}

async fn open(
    bucket: &Bucket,
    key_file: Option<&KeyFile>,
    id: Option<GenerationId>,
) -> Result<Reader> {
    let volume = Volume::open_existing(bucket, key_file).await?;
    match Reader::open(volume.clone(), id).await {
        Err(error) => Err(Box::pin(with_alternative(error, &volume, id, None)).await),
        reader => reader,
    }
}

fn verify(runtime: &Runtime, reader: Reader) -> Result<bool> {
    let volume = reader.volume.clone();
    let verified = runtime.block_on(Box::pin(reader.verify()))?;
    let (is_intact, location) = (verified.print("were verified"), volume.bucket().location());
    match volume.contents() {
        _ if is_intact => {}
        Contents::FileSystem => eprintln!("hint: `dfs scrub` rewrites what the server has intact"),
        Contents::Backup if verified.lacks_data() => {
            let location = quote(location.to_string());
            eprintln!("hint: `dfs backup --repair {location}` copies it from the server");
        }
        Contents::Backup => {}
    }
    Ok(is_intact)
}

fn restore(runtime: &Runtime, source: &Source, reader: &Reader, to: &Path) -> Result<bool> {
    // Within a volume, the name of an object determines its content in every generation.
    let name = format!("{} (volume {:016x})", source.location, reader.volume.id());
    let data = DataDir::begin_restore(to, &name)?;
    let restored = runtime.block_on(Box::pin(reader.restore(&data))).map_err(resumable)?;
    let is_intact = restored.print_restored(to)?;
    if reader.volume.contents() == Contents::FileSystem {
        let key = source.key_file.iter().map(|path| format!(" --key-file {}", quote_path(path)));
        let (to, term) = (quote_path(to), reader.catalog.head().unwrap_or_default().owner.term);
        println!(
            "file data stays in the bucket: `dfs-server --data {to} --bucket {}{}` serves it \
             read-only\nif the original server is gone for good, add `--adopt {term}` to allow changes",
            quote(source.location.to_string()),
            String::from_iter(key)
        );
    } else {
        restored.print_recovery(source.location.to_string());
    }
    Ok(is_intact)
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
            let cause = match volume.contents() {
                Contents::Backup if catalog.is_new_backup(false) => ": no backup has finished yet",
                Contents::FileSystem if !catalog.lacks_newest_generation() => {
                    ": its server has not finished the first copy yet"
                }
                _ => "",
            };
            fail!(NotFound, "{location} has no complete copy of the metadata{cause}");
        };
        let generation = Generation::read(&volume, id).await.map_err(replaced)?;
        Ok(Reader { volume, catalog, generation, wants_newest })
    }

    /// Creates the database `path` from the generation and its log. Also describes why it may
    /// lack changes that the bucket has had.
    pub async fn metadata(&self, path: &Path) -> Result<(SqliteStore, Option<&'static str>)> {
        self.replay(path, None).await
    }

    /// As [`metadata`](Reader::metadata). It keeps the packs in the directory `packs` for another
    /// attempt, and a failure names an earlier generation that works.
    async fn load(
        &self,
        path: &Path,
        packs: Option<&Path>,
    ) -> Result<(SqliteStore, Option<&'static str>)> {
        let id = Some(self.generation.id());
        match Box::pin(self.replay(path, packs)).await {
            Err(error) => Err(Box::pin(with_alternative(error, &self.volume, id, packs)).await),
            loaded => loaded,
        }
    }

    async fn replay(
        &self,
        path: &Path,
        packs: Option<&Path>,
    ) -> Result<(SqliteStore, Option<&'static str>)> {
        let (mut segments, loss) = self.catalog.segments(&self.generation);
        dfs_private::prepare_database(path);
        self.generation.download_with(&self.volume, path, packs).await.map_err(replaced)?;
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
        let mut segments = stream::iter(segments).map(read).buffered(SEGMENTS_AHEAD);
        while let Some((number, rows)) = segments.next().await {
            match rows {
                Err(error) if is_corrupt(&error) && number > through => {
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
        let reads = stream::iter(Vec::from_iter(segments.cloned())).map(|it| self.segment(it));
        let mut reads = reads.buffer_unordered(SEGMENTS_AHEAD);
        while let Some(rows) = reads.next().await {
            match rows {
                Err(error) if is_corrupt(&error) => return Ok(true),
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

    /// The objects in the bucket, with their cache and inventory in `dir`.
    fn objects(&self, dir: &Path) -> Result<BucketObjects> {
        let path = dir.join(datadir::OBJECTS);
        super::restore::make_dir(&path).map_err(cannot("create", &path))?;
        let (local, _) =
            ObjectStore::open(&path, Options { durability: Durability::Relaxed, reserve: 0 })?;
        let objects = BucketObjects::open(
            local,
            &dir.join(datadir::BUCKET_INVENTORY),
            LIMITS,
            Threads::Many,
        )?;
        objects.attach(self.volume.clone(), false);
        Ok(objects)
    }

    async fn verify(self) -> Result<Restored> {
        let temp = PrivateDirectory::new()?;
        let (store, problem) = self.load(&temp.path().join(datadir::META), None).await?;
        let is_complete = self.volume.has_both_descriptors().await?;
        let problem = problem.or((!is_complete).then_some(ONE_DESCRIPTOR));
        let objects = self.objects(temp.path())?;
        examine(&store, problem, Storage::Bucket(objects), Depth::Content).await
    }

    async fn extract(self, path: &Path, to: &Path) -> Result<bool> {
        extract::require_absent(to)?;
        let mut staging = Staging::open(&self.volume, to)?;
        // The metadata has the small files of all users, so it stays away from the destination.
        let packs = WorkDirectory::open(&std::env::temp_dir(), "packs", &self.volume, to)?;
        let extracted = async {
            let temp = PrivateDirectory::new()?;
            let database = temp.path().join(datadir::META);
            let (store, problem) = self.load(&database, Some(&packs.path)).await?;
            staging
                .download(&self.volume, &store, &extract::resolve(&store, path, problem)?)
                .await?;
            extract::extract(&store, &staging, problem, path, to)
        };
        let extracted = Box::pin(extracted).await;
        if !extracted.as_ref().is_err_and(may_pass) {
            staging.directory.remove();
            packs.remove();
        }
        extracted.map_err(resumable)
    }

    /// A backup becomes a complete data directory. The objects of a server stay in its bucket.
    async fn restore(&self, data: &DataDir) -> Result<Restored> {
        let packs = data.path().join(PACKS);
        super::restore::make_dir(&packs).map_err(cannot("create", &packs))?;
        let (store, problem) = self.load(&data.meta_db(), Some(&packs)).await?;
        let is_backup = self.volume.contents() == Contents::Backup;
        let (storage, faults) = match is_backup {
            true => self.download_objects(&store, data).await?,
            false => (Storage::Bucket(self.objects(data.path())?), Faults::new()),
        };
        let mut restored = examine(&store, problem, storage, Depth::Footers).await?;
        restored.explain(&faults);
        fs::remove_dir_all(&packs).map_err(cannot("remove", &packs))?;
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
        data.end_restore().map(|()| restored)
    }

    /// Objects that cannot be read are left out; the check then names their files.
    async fn download_objects(
        &self,
        store: &dyn MetaStore,
        data: &DataDir,
    ) -> Result<(Storage, Faults)> {
        let mut names = Vec::new();
        store.each_object(&mut |name| names.push(name))?;
        names.sort_unstable();
        names.dedup();
        let local = open_objects(data, &|name| names.binary_search(&name).is_ok())?;
        names.retain(|name| !matches!(local.file_len(*name), Ok(Some(_))));
        let objects = Objects::new(local.clone(), None, Threads::Many);
        let download = async |name: ObjectName| match self.volume.get(&object_key(name)).await {
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) if error.code == Code::BadChecksum => Ok(Some((name, Health::MALFORMED))),
            Err(error) if is_unreadable(&error) => {
                eprintln!("{}", error.message);
                Ok(Some((name, Health::UNREADABLE)))
            }
            content => objects.write(name, content?).await.map(|()| None),
        };
        let downloads = stream::iter(names).map(download).buffer_unordered(CONCURRENCY);
        let faults = downloads.try_filter_map(future::ok).try_collect().await?;
        local.flush().map(|()| (Storage::Local(local), faults))
    }
}

/// Whether a value exists, but the bucket cannot supply it intact.
fn is_corrupt(error: &FsError) -> bool {
    error.code == Code::BadChecksum || is_unreadable(error)
}

/// Whether the same command may succeed after an outage, or with space or new credentials.
fn may_pass(error: &FsError) -> bool {
    matches!(error.code, Code::Unavailable | Code::Retry(_) | Code::NoSpace | Code::AccessDenied)
}

fn resumable(error: FsError) -> FsError {
    if may_pass(&error) { with_advice(&error, "repeat the command to continue") } else { error }
}

/// The text of a provider may end with a period.
fn with_advice(error: &FsError, advice: &str) -> FsError {
    FsError::new(error.code, format!("{}; {advice}", error.message.trim_end_matches('.')))
}

/// If `error` says that the metadata of a generation (by default the newest) is damaged, adds the
/// newest earlier one whose metadata can be read, and the command that repairs it.
async fn with_alternative(
    error: FsError,
    volume: &Volume,
    failed: Option<GenerationId>,
    packs: Option<&Path>,
) -> FsError {
    let search = async {
        let (catalog, temp) = (Catalog::read(volume).await?, PrivateDirectory::new()?);
        let failed = failed.or(catalog.generations.last().copied()).unwrap_or_default();
        for id in catalog.generations.range(..failed).rev() {
            let attempt = PrivateDirectory::new()?;
            let download = async {
                let (to, packs) =
                    (attempt.path().join(datadir::META), packs.unwrap_or(temp.path()));
                Generation::read(volume, *id).await?.download_with(volume, &to, Some(packs)).await
            };
            match download.await {
                Err(error) if is_damaged(&error) => {}
                downloaded => return downloaded.map(|()| Some(*id)),
            }
        }
        Ok(None)
    };
    if !is_damaged(&error) || error.code == Code::NotFound && !is_listed(volume, failed).await {
        return error;
    }
    let hint = match search.await {
        Ok(Some(id)) => {
            let (date, second) = Timestamp { seconds: id.time_s.cast_signed(), nanos: 0 }.date();
            let time = format!("{:02}{:02}{:02}", second / 3600, second / 60 % 60, second % 60);
            format!("an earlier generation has intact metadata: add `--generation {date}T{time}Z`")
        }
        Ok(None) => "no earlier generation has intact metadata".into(),
        Err(_) => "`dfs backup --list` shows any other generations for --generation".into(),
    };
    let cure = match volume.contents() {
        Contents::Backup => "a plain `dfs backup` writes intact metadata",
        Contents::FileSystem => "`dfs scrub` writes intact metadata",
    };
    let text = format!("{}\nhint: {hint}\nhint: if the server still runs, {cure}", error.message);
    FsError::new(error.code, text)
}

/// A manifest is deleted first, so a missing key is damage only while its generation is listed.
async fn is_listed(volume: &Volume, id: Option<GenerationId>) -> bool {
    let Some(id) = id else { return false };
    Catalog::read(volume).await.is_ok_and(|catalog| catalog.generations.contains(&id))
}

/// A server or a backup may delete a generation while it is read.
fn replaced(error: FsError) -> FsError {
    let advice = "if a server or a backup has just replaced this generation, try again";
    if error.code == Code::NotFound { with_advice(&error, advice) } else { error }
}
