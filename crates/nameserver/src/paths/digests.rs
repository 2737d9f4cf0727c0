//! Computes the block digests of stored data, stripe by stripe.

use super::{HeldVersion, Paths};
use dfs_core::Result;
use dfs_core::extent::{Extent, ObjectName, Source, plan};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_proto::blocks::{Digest, Hasher, UNREADABLE, file_digest};
use futures_util::{StreamExt, stream};
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// The stripes whose digests are remembered: 32 GiB of data in about 17 MiB.
const CACHED_STRIPES: NonZeroUsize = NonZeroUsize::new(8192).expect("not 0");
/// A page has the digests of this many stripes.
const PAGE_STRIPES: usize = 16;

/// The block size, and the length and object of each part of a stripe. Objects are immutable, so
/// this determines the digests.
type Key = (u64, Vec<(u64, Option<(ObjectName, u64)>)>);

/// The digests of recently read stripes.
pub(super) struct Cache(Mutex<LruCache<Key, Vec<Digest>>>);

impl Default for Cache {
    fn default() -> Cache {
        Cache(Mutex::new(LruCache::sparse(CACHED_STRIPES)))
    }
}

/// Yields the digests of the beginning of a file. The caller holds its objects.
pub struct Digests {
    paths: Paths,
    extents: Arc<[Extent]>,
    rest: Range,
    block: u64,
    is_for_reuse: bool,
}

impl Paths {
    /// The digests of a held version.
    pub fn digests(&self, held: &HeldVersion, block: u64) -> Digests {
        Digests::new(self, held.version.extents[..].into(), held.attr().size, block)
    }
}

impl HeldVersion {
    /// A digest of where the data is stored. Objects are immutable, so versions with equal digests
    /// have equal data.
    pub fn layout_digest(&self) -> Digest {
        let mut hasher = Hasher::new(STRIPE_UNIT);
        for part in plan(&self.version.extents, Range::new(0, self.attr().size)) {
            let (source, data) = match &part.source {
                Source::Hole => ([0; 5], &[][..]),
                Source::Inline(data) => ([1, 0, 0, 0, 0], &data[..]),
                Source::Object(name, off) => {
                    ([2, name.ino.0, name.born, name.n.into(), *off], &[][..])
                }
            };
            hasher.add(&part.range.len().to_le_bytes());
            hasher.add(source.map(u64::to_le_bytes).as_flattened());
            hasher.add(data);
        }
        file_digest(&hasher.finish())
    }
}

impl Digests {
    pub(super) fn new(paths: &Paths, extents: Arc<[Extent]>, len: u64, block: u64) -> Digests {
        let (paths, rest) = (paths.clone(), Range::new(0, len));
        Digests { paths, extents, rest, block, is_for_reuse: false }
    }

    /// For data that a new version may keep. It is always read, and unreadable blocks match
    /// nothing, so that an upload repairs a corrupt file.
    pub(super) fn for_reuse(self) -> Digests {
        Digests { is_for_reuse: true, ..self }
    }

    /// The next digests; `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Digest>>> {
        let mut page = Vec::new();
        let stripes = Vec::from_iter(self.rest.cut(STRIPE_UNIT).take(PAGE_STRIPES));
        let objects = &self.paths.server.objects;
        let permits = Vec::from_iter((1..stripes.len()).map_while(|count| objects.overlap(count)));
        let reads = Vec::from_iter(stripes.iter().map(|stripe| self.of_stripe(*stripe)));
        let mut results = stream::iter(reads).buffered(1 + permits.len());
        let mut end = self.rest.start;
        for stripe in &stripes {
            let Some(result) = results.next().await else { break };
            page.extend(match result {
                Err(error) if self.is_for_reuse => {
                    tracing::debug!(%error, "an upload cannot keep a part of the old data");
                    vec![UNREADABLE; stripe.len().div_ceil(self.block) as usize]
                }
                digests => digests?,
            });
            end = stripe.end;
        }
        drop(results);
        self.rest.start = end;
        Ok((!page.is_empty()).then_some(page))
    }

    async fn of_stripe(&self, stripe: Range) -> Result<Vec<Digest>> {
        let (parts, cache) = (plan(&self.extents, stripe), &self.paths.digest_cache);
        let key = parts.iter().map(|part| match part.source {
            Source::Object(name, off) => Some((part.range.len(), Some((name, off)))),
            Source::Hole => Some((part.range.len(), None)),
            Source::Inline(_) => None,
        });
        let key = key.collect::<Option<Vec<_>>>().map(|key| (self.block, key));
        let is_hole = parts.iter().all(|part| part.source == Source::Hole);
        let trusted = key.as_ref().filter(|_| is_hole || !self.is_for_reuse);
        if let Some(digests) = trusted.and_then(|key| cache.0.lock().get(key).cloned()) {
            return Ok(digests);
        }
        let digests = Box::pin(self.paths.server.objects.hash(&parts, stripe, self.block)).await?;
        if let Some(key) = key {
            cache.0.lock().put(key, digests.clone());
        }
        Ok(digests)
    }
}
