//! Fetches file data: first the extents, then the objects they reference. Each byte is fetched
//! once, however many readers need it.

use crate::content::file::File;
use crate::content::file::view::{Claim, View};
use crate::content::remote::system;
use crate::content::services::Services;
use crate::content::space::CacheSpace;
use crate::content::task::joined;
use crate::content::version::REFETCHES;
use crate::interrupt;
use bytes::Bytes;
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::limits::{CHECKSUM_BLOCK, READ_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::window::Slot;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::task::{JoinHandle, JoinSet};

/// Maximum attempts per fetch. A retry means that the version changed or that the bytes were
/// evicted before they were read.
pub(crate) const ROUNDS: usize = 16;

component! {
    /// Fills the cache with missing ranges.
    pub(crate) struct Fetcher {
        services: Arc<Services>,
        space: Arc<CacheSpace>,
    }
}

impl Fetcher {
    /// Caches `range` of `view`. It may be outdated or evicted on return, so readers must recheck.
    pub(crate) async fn ensure(
        self: &Arc<Self>,
        file: &Arc<File>,
        view: &Arc<View>,
        range: Range,
    ) -> Result<()> {
        let mut refetches = 0;
        let passed = file.lock().is_passthrough();
        // A passthrough file is filled completely and in order.
        let range = if passed { Range::ALL } else { range };
        for _ in 0..ROUNDS {
            let missing = view.working.missing(range);
            if missing.is_empty() {
                return Ok(());
            }
            let Some(claim) = view.claim(&missing) else {
                interrupt::wait(view.wait_for_fetch(&missing)).await?;
                continue;
            };
            let fetched = interrupt::wait(Box::pin(self.fetch(file, view, &claim))).await?;
            match fetched {
                Ok(()) => {}
                // The objects may have been replaced or collected, so reload the extents.
                Err(e)
                    if refetches < REFETCHES
                        && matches!(e.code, Code::NotFound | Code::BadChecksum) =>
                {
                    refetches += 1;
                    self.services.versions.refetch_extents(file, view).await?;
                }
                Err(e) if matches!(e.code, Code::NotFound | Code::BadChecksum) => {
                    return Err(FsError::new(Code::Io, e.message));
                }
                Err(e) => return Err(e),
            }
            if !Arc::ptr_eq(view, &file.view()) && !self.is_kept(file, view) {
                return Ok(());
            }
        }
        let text = format!("{range:?} of inode {} does not stay in the cache", file.ino);
        Err(FsError::new(Code::Io, text))
    }

    /// Fetches the missing parts of `range` that no other task is fetching. Unlike
    /// [`ensure`](Self::ensure), it does not fetch again what was read and evicted meanwhile.
    pub(crate) async fn fetch_once(
        self: &Arc<Self>,
        file: &Arc<File>,
        view: &Arc<View>,
        range: Range,
    ) -> Result<()> {
        if file.lock().is_passthrough() {
            return self.ensure(file, view, range).await;
        }
        match view.claim(&view.working.missing(range)) {
            Some(claim) => Box::pin(self.fetch(file, view, &claim)).await,
            None => Ok(()),
        }
    }

    /// Whether a handle stays on `view`, which is not the current one any more.
    fn is_kept(&self, file: &File, view: &View) -> bool {
        file.lock().pins.contains_key(&view.working.version())
    }

    /// Fetches the claimed ranges into the cache.
    pub(crate) async fn fetch(
        self: &Arc<Self>,
        file: &Arc<File>,
        view: &Arc<View>,
        claim: &Claim,
    ) -> Result<()> {
        let mut pieces = Vec::new();
        for range in claim.ranges() {
            let ver = view.working.version();
            self.services.versions.load_extents(file, view, *range).await?;
            let manifest = view.manifest();
            // The version changed, or the data arrived with the extents.
            if manifest.ver() != ver || view.working.version() != ver {
                return Ok(());
            }
            // `missing` extends to whole blocks, whose other extents were not loaded.
            let gaps = view.working.missing(*range).into_iter().filter(|gap| gap.overlaps(*range));
            for gap in gaps.map(|gap| gap.intersect(*range)) {
                // Another task may have discarded the extents.
                let Some(sources) = manifest.known_sources(gap) else { return Ok(()) };
                pieces.extend(sources.into_iter().map(|extent| (ver, extent)));
            }
        }
        if file.lock().is_passthrough() {
            // Most of it overwrites older bytes. Its readers cannot bypass the cache, so the file may
            // exceed the limit; a full disk fails the fill.
            let grown = view.working.size().saturating_sub(view.working.disk_bytes());
            return match self.space.make_room_to_fetch(grown).await {
                Err(error) if error.code != Code::NoSpace => Err(error),
                _ => self.fill_in_order(view, pieces).await,
            };
        }
        let bytes =
            pieces.iter().filter(|(_, e)| e.source != Source::Hole).map(|(_, e)| e.range.len());
        self.space.make_room_to_fetch(bytes.sum()).await?;
        self.fill_all(view, claim, pieces).await
    }

    /// Fills holes and inline data immediately, and the rest with concurrent requests.
    async fn fill_all(
        self: &Arc<Self>,
        view: &Arc<View>,
        claim: &Claim,
        pieces: Vec<(u64, Extent)>,
    ) -> Result<()> {
        let mut parts = Vec::new();
        for (ver, extent) in pieces {
            parts.extend(fill_inline(view, ver, extent)?);
        }
        let requests = coalesce(parts);
        let transfer = self.services.client.rpc.window.transfer();
        if let [parts] = requests.as_slice() {
            let slot = transfer.slot(hull(parts).range.len()).await;
            return self.fetch_parts(view, parts, slot).await;
        }
        // Wakes the readers of each part as soon as it is filled.
        let done = |claim: &Claim, ended| {
            let parts: Vec<Part> = joined(ended)?;
            parts.iter().for_each(|part| claim.filled(part.range));
            Ok::<(), FsError>(())
        };
        let mut running: JoinSet<Result<Vec<Part>>> = JoinSet::new();
        for parts in requests {
            let (bytes, ended) = (hull(&parts).range.len(), |ended| done(claim, ended));
            let slot = transfer.slot_beside(bytes, &mut running, ended).await?;
            let (fetcher, view) = (self.services.dispatcher.retain(self), Arc::clone(view));
            let task =
                async move { fetcher.fetch_parts(&view, &parts, slot).await.map(|()| parts) };
            running.spawn_on(dfs_threads::boxed(task), &self.services.client.runtime);
        }
        while let Some(ended) = running.join_next().await {
            done(claim, ended)?;
        }
        Ok(())
    }

    /// Fetches one group of [`coalesce`] with one request.
    async fn fetch_parts(&self, view: &View, parts: &[Part], slot: Slot) -> Result<()> {
        let first = hull(parts);
        let pieces = slot.end(self.read_part(first).await)?;
        if let [part] = parts {
            return fill_part(view, part, &pieces);
        }
        let bytes = pieces.concat();
        for part in parts {
            let place = (part.off - first.off) as usize..(part.end() - first.off) as usize;
            let short = || FsError::new(Code::Io, format!("short read of {:?}", part.name));
            view.working.fill(part.ver, part.range.start, bytes.get(place).ok_or_else(short)?)?;
        }
        Ok(())
    }

    async fn read_part(&self, part: Part) -> Result<Vec<Bytes>> {
        let Part { file, name, off, range, .. } = part;
        let rpc = &self.services.client.rpc;
        rpc.read_object_pieces(&system(), file, name, off, range.len()).await
    }

    /// Like [`fill_all`](Self::fill_all), but in order, so that no reader sees a gap in a
    /// growing file.
    async fn fill_in_order(
        self: &Arc<Self>,
        view: &Arc<View>,
        pieces: Vec<(u64, Extent)>,
    ) -> Result<()> {
        let (transfer, mut running) = (self.services.client.rpc.window.transfer(), VecDeque::new());
        for (ver, extent) in pieces {
            while !matches!(extent.source, Source::Object(..)) && !running.is_empty() {
                fill_oldest(view, &mut running).await?;
            }
            for part in fill_inline(view, ver, extent)? {
                // Parts that wait for an earlier one take memory too.
                while running.len() as u64
                    > 1 + self.services.client.rpc.window.size(READ_MAX) / READ_MAX
                {
                    fill_oldest(view, &mut running).await?;
                }
                let (slot, fetcher) =
                    (transfer.slot(part.range.len()).await, self.services.dispatcher.retain(self));
                let fetch = async move { Ok((part, slot.end(fetcher.read_part(part).await)?)) };
                running.push_back(dfs_threads::spawn_on(&self.services.client.runtime, fetch));
            }
        }
        while !running.is_empty() {
            fill_oldest(view, &mut running).await?;
        }
        Ok(())
    }
}

/// The request for a part.
type PartFetch = JoinHandle<Result<(Part, Vec<Bytes>)>>;

async fn fill_oldest(view: &View, running: &mut VecDeque<PartFetch>) -> Result<()> {
    let Some(oldest) = running.pop_front() else { return Ok(()) };
    let (part, pieces) = joined(oldest.await)?;
    fill_part(view, &part, &pieces)
}

/// A part of an object.
#[derive(Clone, Copy, Debug)]
struct Part {
    file: Ino,
    ver: u64,
    range: Range,
    name: ObjectName,
    off: u64,
}

impl Part {
    /// The object offset just past its last byte.
    fn end(&self) -> u64 {
        self.off + self.range.len()
    }
}

/// The part of the object from the first of a group to the last.
fn hull(parts: &[Part]) -> Part {
    let (first, last) = (parts[0], parts[parts.len() - 1]);
    Part { range: Range::of_len(first.range.start, last.end() - first.off), ..first }
}

/// Groups parts that lie close together in one object, so that a stripe which scattered writes have
/// fragmented takes few requests. A gap never contains a whole checksum block.
fn coalesce(parts: Vec<Part>) -> Vec<Vec<Part>> {
    let mut groups: Vec<Vec<Part>> = Vec::new();
    let mut newest: BTreeMap<ObjectName, usize> = BTreeMap::new();
    for part in parts {
        let fits = |group: &[Part]| {
            let gap = part.off.checked_sub(group[group.len() - 1].end());
            gap.is_some_and(|gap| gap < CHECKSUM_BLOCK) && part.end() - group[0].off <= READ_MAX
        };
        match newest.get(&part.name).filter(|at| fits(&groups[**at])) {
            Some(at) => groups[*at].push(part),
            None => {
                newest.insert(part.name, groups.len());
                groups.push(vec![part]);
            }
        }
    }
    groups
}

/// Fills a hole or inline extent. For an object, returns the parts to fetch.
fn fill_inline(view: &View, ver: u64, extent: Extent) -> Result<Vec<Part>> {
    let Extent { range, source } = extent;
    match source {
        Source::Hole => view.working.fill_hole(ver, range)?,
        Source::Inline(bytes) => view.working.fill(ver, range.start, &bytes)?,
        Source::Object(name, off) => {
            let part = |part: Range| Part {
                file: view.working.ino(),
                ver,
                range: part,
                name,
                off: off + part.start - range.start,
            };
            return Ok(range.cut(READ_MAX).map(part).collect());
        }
    };
    Ok(Vec::new())
}

fn fill_part(view: &View, part: &Part, pieces: &[Bytes]) -> Result<()> {
    let slices: Vec<&[u8]> = pieces.iter().map(AsRef::as_ref).collect();
    view.working.fill_pieces(part.ver, part.range.start, &slices).map(drop)
}
