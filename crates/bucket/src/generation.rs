//! A generation: a copy of the metadata database in packs of rows, and a manifest that lists them.
//!
//! The rows decide where a pack ends, so a change affects only the packs next to it. A generation
//! shares the other packs with the previous one, and needs no other generation to be restored.

use crate::catalog::{PackId, pack_key};
use crate::{Catalog, GenerationId, Owner, Volume};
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

/// A pack has at least `PACK_MIN` bytes, and on average `PACK_SPREAD` more.
const PACK_MIN: usize = 1 << 20;
const PACK_SPREAD: usize = 3 << 20;
const PACK_MAX: usize = 16 << 20;
/// Packs in flight.
const WINDOW: usize = 4;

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
        let failed = |error| database_error(to, error);
        let import = Import::begin(&self.schema, to).map_err(failed)?;
        read_packs(volume, &self.rows, |chunk| import.insert(chunk).map_err(failed)).await?;
        import.finish().map_err(failed)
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
        read_packs(volume, &Vec::from_iter(packs.into_values()), remove).await
    }
}

async fn read_pack(volume: &Volume, pack: &Pack) -> Result<Bytes> {
    let content = volume.get(&pack_key(&pack.id)).await?;
    let is_intact = digest(&SHA256, &content).as_ref() == pack.digest;
    Some(content).filter(|_| is_intact).ok_or_else(|| malformed("a pack has another digest"))
}

/// Calls `each` for the records of these packs.
async fn read_packs(
    volume: &Volume,
    packs: &[Pack],
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut packs = stream::iter(packs).map(|pack| read_pack(volume, pack)).buffered(WINDOW);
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

/// Collects records, each after its length, into packs.
#[derive(Default)]
struct Packer(Vec<u8>);

/// The content of a pack, and its digest.
type Packed = (Bytes, Vec<u8>);

impl Packer {
    /// Returns the pack if it ends with this record.
    fn add(&mut self, record: &[u8]) -> Option<Packed> {
        self.0.extend((record.len() as u32).to_le_bytes());
        self.0.extend_from_slice(record);
        // Records end where the low bits of their checksum are small, so these are not used.
        let is_boundary = crc32c::crc32c(record).swap_bytes() as usize % PACK_SPREAD < record.len();
        let ends = self.0.len() >= if is_boundary { PACK_MIN } else { PACK_MAX };
        if ends { self.finish() } else { None }
    }

    fn finish(&mut self) -> Option<Packed> {
        let content = Some(std::mem::take(&mut self.0)).filter(|content| !content.is_empty())?;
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
    /// The manifest so far. The caller completes and writes it.
    pub generation: Generation,
    /// Bytes of all packs, before compression.
    pub all_bytes: u64,
    /// The same for the packs that were uploaded.
    pub new_bytes: u64,
}

impl<'a> GenerationWriter<'a> {
    /// Begins a generation that shares those packs of `previous` that the catalog lists.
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
        let generation = Generation { id: id.to_string(), ..Generation::default() };
        GenerationWriter { volume, known, corrupt, generation, all_bytes: 0, new_bytes: 0 }
    }

    /// Reads the packs that could be shared, and returns how many are corrupt.
    pub async fn verify_shared(&mut self) -> Result<u64> {
        for (digest, pack) in std::mem::take(&mut self.known) {
            match read_pack(self.volume, &pack).await {
                Ok(_) => self.known.insert(digest, pack),
                Err(error) if matches!(error.code, Code::BadChecksum | Code::NotFound) => {
                    self.corrupt.insert(digest, pack)
                }
                Err(error) => return Err(error),
            };
        }
        Ok(self.corrupt_packs())
    }

    /// The number of corrupt packs of the previous generation that were not uploaded again.
    pub fn corrupt_packs(&self) -> u64 {
        self.corrupt.len() as u64
    }

    /// Adds the rows of a database file that does not change.
    pub async fn add_database(&mut self, path: &Path) -> Result<()> {
        let path = path.to_path_buf();
        if let Threads::One(_) = self.volume.threads {
            // The simulator has no other thread.
            let mut packs = Vec::new();
            self.generation.schema = export(path, |pack| packs.push(pack), || false)?;
            self.generation.rows = self.upload(stream::iter(packs)).await?;
            return Ok(());
        }
        let (sender, mut packs) = mpsc::channel(1);
        let reader = dfs_threads::spawn_blocking(move || {
            export(path, |pack| drop(sender.blocking_send(pack)), || sender.is_closed())
        });
        self.generation.rows = self.upload(stream::poll_fn(move |cx| packs.poll_recv(cx))).await?;
        let interrupted = |_| FsError::new(Code::Io, "the metadata read was interrupted");
        self.generation.schema = reader.await.map_err(interrupted)??;
        Ok(())
    }

    /// Adds the names of the objects of a backup.
    pub async fn add_objects(&mut self, objects: &BTreeSet<ObjectName>) -> Result<()> {
        let mut packer = Packer::default();
        let packs = objects.iter().map(Some).chain([None]).filter_map(|object| match object {
            Some(object) => packer.add(name::text(*object).as_bytes()),
            None => packer.finish(),
        });
        self.generation.objects = self.upload(stream::iter(packs)).await?;
        Ok(())
    }

    async fn upload(&mut self, packs: impl stream::Stream<Item = Packed>) -> Result<Vec<Pack>> {
        let GenerationId { owner: Owner { term, start }, number, .. } = self.generation.id();
        let (volume, mut index) = (self.volume, self.generation.packs().count() as u64);
        let uploads = packs.map(|(content, digest): Packed| {
            let known = self.known.get(&digest).cloned();
            self.all_bytes += content.len() as u64;
            self.new_bytes += if known.is_none() { content.len() as u64 } else { 0 };
            index += 1;
            let repaired = self.corrupt.remove(&digest).map(|pack| pack.id);
            let id = repaired.unwrap_or_else(|| vec![term, start, number, index]);
            async move {
                match known {
                    Some(pack) => Ok(pack),
                    None => volume.put(&pack_key(&id), content).await.map(|_| Pack { id, digest }),
                }
            }
        });
        uploads.buffered(WINDOW).try_collect().await
    }
}

/// Calls `each` for the packs of a database, and returns its schema.
fn export(
    path: PathBuf,
    mut each: impl FnMut(Packed),
    is_cancelled: impl Fn() -> bool,
) -> Result<Vec<u8>> {
    let mut packer = Packer::default();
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
