//! A generation: a copy of the metadata database in packs of rows, and a manifest that lists them.
//!
//! The rows decide where a pack ends, so a change affects only the packs next to it. A generation
//! shares the other packs with the previous one, and needs no other generation to be restored.
//! The name of a pack has a tag of its content, so a listing shows what an interrupted attempt has
//! uploaded already.

use crate::catalog::{PackId, marker_key, pack_key};
use crate::{CONCURRENCY, Catalog, GenerationId, LogPart, Owner, Volume, is_damaged};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::backup::delta::{self, Database, Import};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// The limits of the mean size of a pack. A change costs the upload of a pack, but each pack costs
/// requests, so the size grows with the database, which has about `PACKS_WANTED` packs.
const PACK_BYTES_MIN: u64 = 64 << 10;
const PACK_BYTES_MAX: u64 = 4 << 20;
const PACKS_WANTED: u64 = 4096;
/// This many consecutive samples cover all values: a week, with one per hour.
const SAMPLE_ROUNDS: usize = 7 * 24;
/// The fewest values in a sample.
const SAMPLE_MIN: usize = 16;

/// The segments of the log that belong to a generation of a running server.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct LogRange {
    /// The stream of the generation's owner.
    #[prost(uint64, tag = "1")]
    pub stream: u64,
    /// Earlier segments have no change that the generation lacks.
    #[prost(uint64, tag = "2")]
    pub first: u64,
    /// The generation may have changes up to this segment, so a replay must get that far or not
    /// begin.
    #[prost(uint64, tag = "3")]
    pub through: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Pack {
    #[prost(uint64, repeated, tag = "1")]
    id: Vec<u64>,
    /// SHA-256 of its content.
    #[prost(bytes = "vec", tag = "2")]
    digest: Vec<u8>,
}

/// The manifest of a generation.
#[derive(Clone, PartialEq, Message)]
pub struct Generation {
    #[prost(string, tag = "1")]
    id: String,
    /// A database without rows.
    #[prost(bytes = "vec", tag = "2")]
    schema: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    rows: Vec<Pack>,
    /// The names of the objects of a backup.
    #[prost(message, repeated, tag = "4")]
    objects: Vec<Pack>,
    /// Whether the file system requires authentication.
    #[prost(bool, tag = "5")]
    pub is_secured: bool,
    /// The changes that follow it; `None` in a backup.
    #[prost(message, optional, tag = "6")]
    pub log: Option<LogRange>,
    /// The start of the history position of a backup.
    #[prost(uint64, tag = "7")]
    pub start: u64,
    /// The checkpoint of that position.
    #[prost(uint64, tag = "8")]
    pub seq: u64,
    /// What the server could not supply intact to a backup.
    #[prost(string, repeated, tag = "9")]
    pub defects: Vec<String>,
    /// The retention rule of a backup.
    #[prost(string, tag = "10")]
    pub retention: String,
    /// The IDs of earlier generations of a backup that never expire.
    #[prost(string, repeated, tag = "11")]
    pub preserved: Vec<String>,
    /// Earlier runs of a backup that had no manifest when the next run began. Their
    /// data is deleted, so a manifest that arrives later does not count.
    #[prost(message, repeated, tag = "12")]
    pub abandoned: Vec<Owner>,
    /// The mean size of its packs; 0 in earlier releases.
    #[prost(uint64, tag = "13")]
    pack_bytes: u64,
}

impl Generation {
    /// Reads a manifest.
    pub async fn read(volume: &Volume, id: GenerationId) -> Result<Generation> {
        let generation = Generation::decode(volume.get(&id.key()).await?).map_err(malformed)?;
        Some(generation).filter(|it| it.id() == id).ok_or_else(|| malformed("wrong ID"))
    }

    /// Writes the manifest, which completes the generation.
    pub async fn write(&self, volume: &Volume) -> Result<()> {
        volume.put(&self.id().key(), self.encode_to_vec().into()).await.map(drop)
    }

    /// Its name.
    pub fn id(&self) -> GenerationId {
        self.id.parse().unwrap_or_default()
    }

    fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.rows.iter().chain(&self.objects)
    }

    pub(crate) fn pack_ids(&self) -> impl Iterator<Item = PackId> {
        self.packs().filter_map(|pack| pack.id[..].try_into().ok())
    }

    /// Creates the database file `to`. Blocks on the disk, and does not sync the file.
    pub async fn download(&self, volume: &Volume, to: &Path) -> Result<()> {
        self.download_with(volume, to, None).await
    }

    /// Like [`download`](Generation::download), and keeps the decrypted packs in the private
    /// directory `cache`, so that a later attempt downloads only the others.
    pub async fn download_with(
        &self,
        volume: &Volume,
        to: &Path,
        cache: Option<&Path>,
    ) -> Result<()> {
        let failed = |error| database_error(to, error);
        let import = Import::begin(&self.schema, to).map_err(failed)?;
        read_packs(volume, &self.rows, cache, |chunk| import.insert(chunk).map_err(failed)).await?;
        import.finish().map_err(failed)
    }

    /// Reads the manifest, the end marker and a sample of the packs and of the log. Fails with the
    /// error of the first one that [is damaged](is_damaged). Each `round` has the next sample.
    pub async fn verify_sample(
        &self,
        volume: &Volume,
        catalog: &Catalog,
        round: u64,
    ) -> Result<()> {
        let packs = self.packs().map(|pack| pack_key(&pack.id));
        let mut keys = sample(packs.chain(catalog.log_of(self).map(LogPart::key)).collect(), round);
        keys.extend([self.id().key(), marker_key(self.id().owner)]);
        read_all(volume, keys).await
    }

    /// Removes the objects that these generations of a backup refer to from `objects`.
    pub async fn remove_referenced(
        generations: &[Generation],
        volume: &Volume,
        objects: &mut BTreeSet<ObjectName>,
    ) -> Result<()> {
        let packs = generations.iter().flat_map(|generation| &generation.objects);
        let packs = BTreeMap::from_iter(packs.map(|pack| (&pack.id, pack.clone())));
        let remove = |record: &[u8]| {
            let object = str::from_utf8(record).ok().and_then(name::parse);
            objects.remove(&object.ok_or_else(|| malformed("invalid object name"))?);
            Ok(())
        };
        read_packs(volume, &Vec::from_iter(packs.into_values()), None, remove).await
    }
}

/// The items that follow those of the previous round.
fn sample<T>(mut items: Vec<T>, round: u64) -> Vec<T> {
    let len = items.len().div_ceil(SAMPLE_ROUNDS).max(SAMPLE_MIN);
    let first = round.wrapping_mul(len as u64).checked_rem(items.len() as u64).unwrap_or(0);
    items.rotate_left(first as usize);
    items.truncate(len);
    items
}

async fn read_all(volume: &Volume, keys: Vec<String>) -> Result<()> {
    let read = |key: String| async move { volume.get(&key).await.map(drop) };
    stream::iter(keys).map(read).buffer_unordered(CONCURRENCY).try_collect().await
}

async fn is_intact(volume: &Volume, pack: &Pack) -> Result<bool> {
    match read_pack(volume, pack).await {
        Err(error) if is_damaged(&error) => Ok(false),
        content => content.map(|_| true),
    }
}

async fn read_pack(volume: &Volume, pack: &Pack) -> Result<Bytes> {
    let content = volume.get(&pack_key(&pack.id)).await?;
    let is_intact = digest(&SHA256, &content).as_ref() == pack.digest;
    Some(content).filter(|_| is_intact).ok_or_else(|| malformed("a pack has another digest"))
}

async fn read_cached_pack(volume: &Volume, pack: &Pack, cache: Option<&Path>) -> Result<Bytes> {
    let Some(cache) = cache else { return read_pack(volume, pack).await };
    let path = cache.join(String::from_iter(pack.digest.iter().map(|byte| format!("{byte:02x}"))));
    match std::fs::read(&path) {
        Ok(content) if digest(&SHA256, &content).as_ref() == pack.digest => Ok(content.into()),
        _ => read_pack(volume, pack).await.inspect(|content| {
            // A file that is missing or incomplete only costs another download.
            let _ = std::fs::write(&path, content);
        }),
    }
}

/// Calls `each` for the records of these packs.
async fn read_packs(
    volume: &Volume,
    packs: &[Pack],
    cache: Option<&Path>,
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut packs =
        stream::iter(packs).map(|pack| read_cached_pack(volume, pack, cache)).buffered(CONCURRENCY);
    while let Some(pack) = packs.try_next().await? {
        let mut rest = &pack[..];
        while let Some((len, after)) = rest.split_first_chunk() {
            let split = after.split_at_checked(u32::from_le_bytes(*len) as usize);
            let (record, after) = split.ok_or_else(|| malformed("a pack is cut off"))?;
            each(record)?;
            rest = after;
        }
    }
    Ok(())
}

/// The mean size of the packs of a database. Another size shares no pack with the `previous`
/// generation, so that is kept until it is off by a factor of four.
fn pack_bytes(database_bytes: u64, previous: u64) -> u64 {
    let best = 1 << (database_bytes / PACKS_WANTED).clamp(PACK_BYTES_MIN, PACK_BYTES_MAX).ilog2();
    if (best / 2..=best * 2).contains(&previous) { previous } else { best }
}

/// Collects records, each after its length, into packs.
struct Packer {
    content: Vec<u8>,
    mean_bytes: usize,
}

/// The content of a pack, and its digest.
type Packed = (Bytes, Vec<u8>);

impl Packer {
    fn new(mean_bytes: u64) -> Packer {
        Packer { content: Vec::new(), mean_bytes: mean_bytes.max(PACK_BYTES_MIN) as usize }
    }

    /// Returns the pack if it ends with this record.
    fn add(&mut self, record: &[u8]) -> Option<Packed> {
        self.content.extend((record.len() as u32).to_le_bytes());
        self.content.extend_from_slice(record);
        let (min, max) = (self.mean_bytes / 4, self.mean_bytes * 4);
        let spread = self.mean_bytes - min;
        // Records end where the low bits of their checksum are small, so these are not used.
        let is_boundary = crc32c::crc32c(record).swap_bytes() as usize % spread < record.len();
        let ends = self.content.len() >= if is_boundary { min } else { max };
        if ends { self.finish() } else { None }
    }

    fn finish(&mut self) -> Option<Packed> {
        let content =
            Some(std::mem::take(&mut self.content)).filter(|content| !content.is_empty())?;
        let digest = digest(&SHA256, &content).as_ref().to_vec();
        Some((content.into(), digest))
    }
}

/// Uploads the packs of a new generation.
pub struct GenerationWriter<'a> {
    volume: &'a Volume,
    /// The packs that can be shared, by their digests.
    known: BTreeMap<Vec<u8>, Pack>,
    /// Those that are missing or corrupt. Uploading one again also repairs the earlier generations.
    corrupt: BTreeMap<Vec<u8>, Pack>,
    /// The packs of interrupted attempts, by their tags.
    unfinished: BTreeMap<u64, PackId>,
    /// Whether one of those is read before it is shared.
    verifies: bool,
    /// The manifest so far. The caller completes and writes it.
    pub generation: Generation,
    /// Bytes of all packs, before compression.
    pub all_bytes: u64,
    /// The same for the packs that were uploaded.
    pub new_bytes: u64,
}

impl<'a> GenerationWriter<'a> {
    /// Begins a generation that shares those packs of `previous` that the catalog lists, and those
    /// of later attempts.
    pub fn new(
        volume: &'a Volume,
        id: GenerationId,
        catalog: &Catalog,
        previous: Option<&Generation>,
    ) -> GenerationWriter<'a> {
        let exists = |(_, pack): &(_, Pack)| {
            PackId::try_from(&pack.id[..]).is_ok_and(|id| catalog.has_pack(id))
        };
        let packs = previous.into_iter().flat_map(Generation::packs);
        let (known, corrupt) =
            packs.map(|pack| (pack.digest.clone(), pack.clone())).partition(exists);
        let pack_bytes = previous.map_or(0, |previous| previous.pack_bytes);
        GenerationWriter {
            volume,
            known,
            corrupt,
            unfinished: catalog.unfinished_packs(previous.map(Generation::id)),
            verifies: false,
            generation: Generation { id: id.to_string(), pack_bytes, ..Generation::default() },
            all_bytes: 0,
            new_bytes: 0,
        }
    }

    /// Reads the packs that could be shared, and returns how many are corrupt or unreadable.
    pub async fn verify_shared(&mut self) -> Result<u64> {
        let (volume, packs) = (self.volume, Vec::from_iter(self.known.values().cloned()));
        let check = |pack: Pack| async move {
            is_intact(volume, &pack).await.map(|is_intact| (!is_intact).then_some(pack))
        };
        let mut checks = stream::iter(packs).map(check).buffer_unordered(CONCURRENCY);
        while let Some(checked) = checks.try_next().await? {
            let Some(corrupt) = checked else { continue };
            self.known.remove(&corrupt.digest);
            self.corrupt.insert(corrupt.digest.clone(), corrupt);
        }
        self.verifies = true;
        Ok(self.corrupt_packs())
    }

    /// Reads a sample of the packs that could be shared, and all if one of those is damaged. Each
    /// `round` has the next sample.
    pub async fn verify_sample(&mut self, round: u64) -> Result<()> {
        let keys = self.known.values().map(|pack| pack_key(&pack.id)).collect();
        match read_all(self.volume, sample(keys, round)).await {
            Err(error) if is_damaged(&error) => self.verify_shared().await.map(drop),
            read => read,
        }
    }

    /// The number of corrupt packs of the previous generation that were not uploaded again.
    pub fn corrupt_packs(&self) -> u64 {
        self.corrupt.len() as u64
    }

    /// Adds the rows of a database file that does not change.
    pub async fn add_database(&mut self, path: &Path) -> Result<()> {
        let file = path.metadata().map_err(|error| database_error(path, error.into()))?;
        self.generation.pack_bytes = pack_bytes(file.len(), self.generation.pack_bytes);
        let (path, packer) = (path.to_path_buf(), Packer::new(self.generation.pack_bytes));
        if let Threads::One(_) = self.volume.threads {
            // The simulator has no other thread.
            let mut packs = Vec::new();
            self.generation.schema = export(path, packer, |pack| packs.push(pack), || false)?;
            self.generation.rows = self.upload(stream::iter(packs)).await?;
            return Ok(());
        }
        let (sender, mut packs) = mpsc::channel(1);
        let reader = dfs_threads::spawn_blocking(move || {
            export(path, packer, |pack| drop(sender.blocking_send(pack)), || sender.is_closed())
        });
        self.generation.rows = self.upload(stream::poll_fn(move |cx| packs.poll_recv(cx))).await?;
        let interrupted = |_| FsError::new(Code::Io, "the metadata read was interrupted");
        self.generation.schema = reader.await.map_err(interrupted)??;
        Ok(())
    }

    /// Adds the names of the objects of a backup.
    pub async fn add_objects(&mut self, objects: &BTreeSet<ObjectName>) -> Result<()> {
        let mut packer = Packer::new(self.generation.pack_bytes);
        let packs = objects.iter().map(Some).chain([None]).filter_map(|object| match object {
            Some(object) => packer.add(name::text(*object).as_bytes()),
            None => packer.finish(),
        });
        self.generation.objects = self.upload(stream::iter(packs)).await?;
        Ok(())
    }

    async fn upload(&mut self, packs: impl stream::Stream<Item = Packed>) -> Result<Vec<Pack>> {
        let GenerationId { owner: Owner { term, start }, number, .. } = self.generation.id();
        let (volume, verifies) = (self.volume, self.verifies);
        let uploads = packs.enumerate().map(|(index, (content, digest)): (usize, Packed)| {
            let (tag, len) = (volume.keys.tag(&digest), content.len() as u64);
            self.all_bytes += len;
            let known = self.known.get(&digest).cloned();
            let repaired = self.corrupt.remove(&digest).map(|pack| pack.id);
            let unfinished = self.unfinished.get(&tag).filter(|_| repaired.is_none());
            let unfinished = unfinished.map(|id| Pack { id: id.to_vec(), digest: digest.clone() });
            let id = repaired.unwrap_or_else(|| vec![term, start, number, tag]);
            async move {
                let (pack, uploaded) = match (known, unfinished) {
                    (Some(pack), _) => (pack, 0),
                    (_, Some(pack)) if !verifies || is_intact(volume, &pack).await? => (pack, 0),
                    _ => {
                        volume.put(&pack_key(&id), content).await?;
                        (Pack { id, digest }, len)
                    }
                };
                Ok::<_, FsError>((index, (pack, uploaded)))
            }
        });
        // Unordered, so that the shared packs between two uploads do not fill the buffer.
        let done: BTreeMap<_, _> = uploads.buffer_unordered(CONCURRENCY).try_collect().await?;
        self.new_bytes += done.values().map(|(_, uploaded)| uploaded).sum::<u64>();
        Ok(done.into_values().map(|(pack, _)| pack).collect())
    }
}

/// Calls `each` for the packs of a database, and returns its schema.
fn export(
    path: PathBuf,
    mut packer: Packer,
    mut each: impl FnMut(Packed),
    is_cancelled: impl Fn() -> bool,
) -> Result<Vec<u8>> {
    let exported = Database::open(&path).and_then(|database| {
        database.each_chunk(|chunk| {
            packer.add(chunk).map(&mut each);
            if is_cancelled() { Err("the upload has failed".into()) } else { Ok(()) }
        })?;
        database.without_rows(&path.with_extension("schema"))
    });
    packer.finish().map(each);
    exported.map_err(|error| database_error(&path, error))
}

fn database_error(path: &Path, error: delta::Error) -> FsError {
    FsError::new(Code::Io, format!("metadata copy {}: {error}", path.display()))
}

fn malformed(why: impl ToString) -> FsError {
    let text = format!("the metadata in the bucket is malformed: {}", why.to_string());
    FsError::new(Code::BadChecksum, text)
}

#[test]
fn samples_cover_every_value_within_a_week() {
    for (len, first) in [(0, 0), (5, 3), (17, 1), (10_000, 500_000)] {
        let rounds = first..first + SAMPLE_ROUNDS as u64;
        let read = rounds.flat_map(|round| sample(Vec::from_iter(0..len), round));
        assert_eq!(BTreeSet::from_iter(read).len(), len);
    }
}

#[test]
fn size_of_packs_does_not_alternate() {
    assert_eq!([0, 1 << 30, u64::MAX].map(|it| pack_bytes(it, 0)), [64 << 10, 256 << 10, 4 << 20]);
    assert_eq!(pack_bytes((1 << 30) - 1, 256 << 10), 256 << 10);
    assert_eq!(pack_bytes((1 << 30) - 1, 64 << 10), 64 << 10);
    assert_eq!(pack_bytes(1 << 30, 64 << 10), 256 << 10);
}
