//! The keys below `metadata/` of a volume. Their names are numbers, so one listing describes them.
//!
//! Every key carries its [`Owner`], so two processes never write the same key, and ownership needs
//! no conditional write: a process adds a claim, and the highest claim wins.

use crate::{EndMarker, Generation, Volume, stored};
use bytes::Bytes;
use dfs_core::Result;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::ready;
use std::str::FromStr;

const METADATA: &str = "metadata/";
const CLAIMS: &str = "owners/";
const GENERATIONS: &str = "generations/";
const PACKS: &str = "packs/";
const LOG: &str = "log/";
const MARKERS: &str = "markers/";

/// One run of a server or of `dfs backup`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Owner {
    /// Higher than that of every earlier owner.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The start of the process, in nanoseconds since 1970.
    #[prost(fixed64, tag = "2")]
    pub start: u64,
}

/// An owner, and a checkpoint of its start that it has published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The owner.
    pub owner: Owner,
    /// The sequence number of the checkpoint; 0 for a backup.
    pub seq: u64,
}

/// The name of a [`Generation`]. Their order does not depend on a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GenerationId {
    /// Its writer.
    pub owner: Owner,
    /// Counts the generations that the owner has begun.
    pub number: u64,
    /// The time of its snapshot, in seconds since 1970.
    pub time_s: u64,
}

/// A part of a segment of the log of changes. A segment counts only with all its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPart {
    /// Its writer.
    pub owner: Owner,
    /// Rises after a gap in the changes.
    pub stream: u64,
    /// Counts the segments of the owner.
    pub segment: u64,
    /// Its index in the segment.
    pub part: u64,
    /// The number of parts of the segment.
    pub parts: u64,
    /// The last checkpoint in the segment.
    pub seq: u64,
}

/// What a log has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A segment, and with it all later changes.
    Segment,
    /// Its [`EndMarker`], and possibly its last segments.
    Marker,
}

/// The owner and the number of the generation that has uploaded a pack, and the tag of its content.
/// Earlier releases have an index in place of the tag.
pub(crate) type PackId = [u64; 4];

fn text(numbers: &[u64]) -> String {
    Vec::from_iter(numbers.iter().map(u64::to_string)).join(".")
}

/// Parses exactly what [`text`] writes, after `prefix`.
fn numbers<const N: usize>(key: &str, prefix: &str) -> Option<[u64; N]> {
    let key = key.strip_prefix(prefix)?;
    let numbers: Vec<u64> = key.split('.').map(|it| it.parse().ok()).collect::<Option<_>>()?;
    <[u64; N]>::try_from(numbers).ok().filter(|numbers| text(numbers) == key)
}

pub(crate) fn pack_key(id: &[u64]) -> String {
    format!("{METADATA}{PACKS}{}", text(id))
}

pub(crate) fn marker_key(owner: Owner) -> String {
    format!("{METADATA}{MARKERS}{}", text(&[owner.term, owner.start]))
}

impl Claim {
    fn key(self) -> String {
        format!("{METADATA}{CLAIMS}{}", text(&[self.owner.term, self.owner.start, self.seq]))
    }

    /// Writes the claim, which supersedes all with a lower term.
    pub async fn write(self, volume: &Volume) -> Result<()> {
        volume.put(&self.key(), Bytes::new()).await.map(drop)
    }

    /// The owner with the highest claim.
    pub async fn current(volume: &Volume) -> Result<Option<Owner>> {
        Ok(Catalog::list(volume, CLAIMS).await?.claims.last().map(|claim| claim.owner))
    }
}

impl GenerationId {
    pub(crate) fn key(self) -> String {
        format!("{METADATA}{GENERATIONS}{self}")
    }
}

impl fmt::Display for GenerationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text(&[self.owner.term, self.owner.start, self.number, self.time_s]))
    }
}

impl FromStr for GenerationId {
    type Err = String;

    fn from_str(text: &str) -> Result<GenerationId, String> {
        let [term, start, number, time_s] =
            numbers(text, "").ok_or("not the ID of a generation")?;
        Ok(GenerationId { owner: Owner { term, start }, number, time_s })
    }
}

impl LogPart {
    /// Its key in the volume.
    pub fn key(self) -> String {
        let LogPart { owner: Owner { term, start }, stream, segment, part, parts, seq } = self;
        format!("{METADATA}{LOG}{}", text(&[term, start, stream, segment, part, parts, seq]))
    }
}

/// The result of one listing. Keys with other names are left out, and so are never deleted.
#[derive(Debug, Default)]
pub struct Catalog {
    claims: BTreeSet<Claim>,
    /// The generations, from old to new.
    pub generations: BTreeSet<GenerationId>,
    /// See [`Generation::abandoned`].
    abandoned: BTreeSet<GenerationId>,
    pub(crate) packs: BTreeSet<PackId>,
    log: BTreeSet<LogPart>,
    /// A marker that was only listed names nothing, and a corrupt one is `None`.
    markers: BTreeMap<Owner, Option<EndMarker>>,
    /// The keys whose values are too short to be intact.
    truncated: BTreeSet<String>,
}

impl Catalog {
    /// Lists the metadata of a volume.
    pub async fn read(volume: &Volume) -> Result<Catalog> {
        Catalog::list(volume, "").await
    }

    /// Like [`read`](Catalog::read), and also reads the end markers.
    pub async fn read_with_markers(volume: &Volume) -> Result<Catalog> {
        // First, so that they name nothing that is newer than the listing.
        let mut markers = Catalog::list(volume, MARKERS).await?.markers;
        for (owner, marker) in &mut markers {
            *marker = EndMarker::read(volume, *owner).await?;
        }
        let mut catalog = Catalog::read(volume).await?;
        catalog.markers.extend(markers);
        Ok(catalog)
    }

    async fn list(volume: &Volume, below: &str) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        let add = |page: Vec<(String, u64)>| {
            page.iter().for_each(|(key, bytes)| catalog.add(&format!("{below}{key}"), *bytes));
            ready(Ok(()))
        };
        volume.list(&format!("{METADATA}{below}"), add).await?;
        Ok(catalog)
    }

    fn add(&mut self, key: &str, bytes: u64) {
        if bytes <= stored::HEADER as u64 {
            self.truncated.insert(format!("{METADATA}{key}"));
        }
        let claim = |[term, start, seq]: [u64; 3]| Claim { owner: Owner { term, start }, seq };
        let part = |[term, start, stream, segment, part, parts, seq]: [u64; 7]| LogPart {
            owner: Owner { term, start },
            stream,
            segment,
            part,
            parts,
            seq,
        };
        let marker = |[term, start]: [u64; 2]| (Owner { term, start }, Some(EndMarker::default()));
        self.markers.extend(numbers(key, MARKERS).map(marker));
        self.claims.extend(numbers(key, CLAIMS).map(claim));
        self.log.extend(numbers(key, LOG).map(part));
        self.packs.extend(numbers::<4>(key, PACKS));
        self.generations
            .extend(key.strip_prefix(GENERATIONS).and_then(|id| id.parse::<GenerationId>().ok()));
    }

    /// The last owner, with the highest checkpoint that it has published.
    pub fn head(&self) -> Option<Claim> {
        let log = self.log.iter().map(|part| Claim { owner: part.owner, seq: part.seq });
        let generations = self.generations.iter().map(|id| Claim { owner: id.owner, seq: 0 });
        let markers = self.markers.iter().map(|(owner, marker)| Claim {
            owner: *owner,
            seq: marker.as_ref().map_or(0, |it| it.seq),
        });
        self.claims.iter().copied().chain(log).chain(generations).chain(markers).max()
    }

    /// The owners from new to old, each with the last checkpoint that a restore could reach.
    pub fn restorable_checkpoints(&self) -> impl Iterator<Item = (Owner, Option<u64>)> {
        let mut owners = BTreeMap::from_iter(self.claims.iter().map(|claim| (claim.owner, None)));
        owners.extend(self.generations.iter().map(|id| (id.owner, Some(0))));
        for part in &self.log {
            if let Some(Some(seq)) = owners.get_mut(&part.owner) {
                *seq = part.seq.max(*seq);
            }
        }
        owners.into_iter().rev()
    }

    /// Whether there was a generation that is newer than all that exist.
    pub fn lacks_newest_generation(&self) -> bool {
        let written = self.markers.values().flatten().filter_map(EndMarker::generation_id);
        // These keys are pruned only after a later owner has written a generation.
        let is_superseded = |id: &GenerationId| {
            !self.markers.contains_key(&id.owner)
                && self.claims.iter().all(|it| it.owner != id.owner)
        };
        let last = self.generations.last();
        written.max().as_ref() > last || last.is_some_and(is_superseded)
    }

    /// Whether the end marker of `owner` exists, and is not known to be corrupt.
    pub fn has_marker(&self, owner: Owner) -> bool {
        self.markers.get(&owner).is_some_and(Option::is_some)
    }

    /// Whether a backup has never had a generation. Its first run writes an empty end marker before
    /// any data, so data without a marker belongs to a generation that is lost.
    pub fn is_new_backup(&self, has_objects: bool) -> bool {
        let is_empty = |marker: &Option<EndMarker>| *marker == Some(EndMarker::default());
        let has_data = has_objects || !self.packs.is_empty();
        self.generations.is_empty()
            && self.markers.values().all(is_empty)
            && !(has_data && self.markers.is_empty())
    }

    /// The owner that follows the last one.
    pub fn next_owner(&self, start: u64) -> Owner {
        Owner { term: self.head().map_or(0, |head| head.owner.term).saturating_add(1), start }
    }

    /// The owners before `owner` that have a claim but no generation.
    pub fn unfinished_before(&self, owner: Owner) -> impl Iterator<Item = Owner> {
        let earlier = self.claims.iter().map(|claim| claim.owner).filter(move |it| *it < owner);
        earlier.filter(|it| self.generations.iter().all(|id| id.owner != *it))
    }

    /// Leaves out the generations that the `newest` one has abandoned. Pruning deletes them.
    pub fn hide_abandoned(&mut self, newest: &Generation) {
        let is_abandoned = |id: &GenerationId| {
            newest.abandoned.contains(&id.owner) && !newest.preserved.contains(&id.to_string())
        };
        (self.abandoned, self.generations) =
            self.generations.iter().partition(|id| is_abandoned(id));
    }

    /// The parts of the log that follow a generation.
    pub(crate) fn log_of(&self, generation: &Generation) -> impl Iterator<Item = LogPart> {
        let (owner, range) = (generation.id().owner, generation.log);
        self.log.iter().copied().filter(move |part| {
            range.is_some_and(|it| {
                (part.owner, part.stream) == (owner, it.stream) && part.segment >= it.first
            })
        })
    }

    /// The complete segments that follow a generation up to the first gap, and why they may not be
    /// the whole log. There are none if they end before [`through`](crate::LogRange::through).
    pub fn segments(&self, generation: &Generation) -> (Vec<Vec<LogPart>>, Option<Loss>) {
        let Some(range) = generation.log else { return (Vec::new(), None) };
        let parts = Vec::from_iter(self.log_of(generation));
        let complete = parts.chunk_by(|a, b| a.segment == b.segment).zip(range.first..).take_while(
            |(parts, number)| parts[0].segment == *number && parts[0].parts == parts.len() as u64,
        );
        let segments = Vec::from_iter(complete.map(|(parts, _)| parts.to_vec()));
        let missing = range.first + segments.len() as u64;
        if missing <= range.through {
            return (Vec::new(), Some(Loss::Segment));
        }
        // An incomplete last segment that no marker names is an interrupted upload.
        let has_gap = parts.last().is_some_and(|last| last.segment > missing);
        let loss = match self.markers.get(&generation.id().owner) {
            _ if has_gap => Some(Loss::Segment),
            Some(Some(marker)) => (marker.segments > missing).then_some(Loss::Segment),
            _ => Some(Loss::Marker),
        };
        (segments, loss)
    }

    /// Whether a generation and all its packs exist, and none of its values is truncated.
    pub fn has(&self, generation: &Generation) -> bool {
        let (id, log) = (generation.id(), self.log_of(generation).map(LogPart::key));
        self.generations.contains(&id)
            && generation.pack_ids().all(|id| self.has_pack(id))
            && log.chain([id.key(), marker_key(id.owner)]).all(|key| !self.truncated.contains(&key))
    }

    pub(crate) fn is_truncated(&self, key: &str) -> bool {
        self.truncated.contains(key)
    }

    pub(crate) fn has_pack(&self, id: PackId) -> bool {
        self.packs.contains(&id) && !self.truncated.contains(&pack_key(&id))
    }

    /// The packs of attempts after the last generation, by their tags. A deletion follows a
    /// generation and spares later packs, so not even one that arrives late can remove these.
    pub(crate) fn unfinished_packs(&self, last: Option<GenerationId>) -> BTreeMap<u64, PackId> {
        let last = last.max(self.generations.last().copied()).unwrap_or_default();
        let after = [last.owner.term, last.owner.start, last.number, u64::MAX];
        let packs = self.packs.iter().filter(|id| **id > after && self.has_pack(**id));
        packs.map(|id| (id[3], *id)).collect()
    }

    /// Deletes the listed keys that `kept` does not need. The caller must have confirmed after the
    /// listing that it is the `owner`.
    pub async fn prune(&self, volume: &Volume, owner: Owner, kept: &[Generation]) -> Result<()> {
        let is_kept = |id: &GenerationId| kept.iter().any(|generation| generation.id() == *id);
        let generations = self.generations.union(&self.abandoned).filter(|id| !is_kept(id));
        // First, so that every generation that exists is complete.
        volume.delete(Vec::from_iter(generations.map(|id| id.key()))).await?;
        let packs = kept.iter().flat_map(Generation::pack_ids).collect();
        let log = kept.iter().flat_map(|generation| self.log_of(generation)).collect();
        let mut keys = Vec::from_iter(self.packs.difference(&packs).map(|id| pack_key(id)));
        keys.extend(self.log.difference(&log).map(|part| part.key()));
        keys.extend(self.claims.iter().filter(|it| it.owner < owner).map(|claim| claim.key()));
        keys.extend(self.markers.range(..owner).map(|(earlier, _)| marker_key(*earlier)));
        volume.delete(keys).await
    }
}
