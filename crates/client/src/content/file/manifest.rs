//! The known part of a file's extent map at one version.

use dfs_core::extent::{Extent, Source};
use dfs_core::range::{Range, RangeSet};
use std::collections::BTreeMap;

/// Memory that inline extents of this client's own commits may take in one manifest. The cache has
/// the same bytes, and the server lists the extents again when they are needed.
const COMMITTED_INLINE_MAX: u64 = 256 * 1024;
/// Approximate memory of one extent without its bytes.
const EXTENT_BYTES: u64 = 128;

/// The extents of one version of a file, as far as they were fetched.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    ver: u64,
    size: u64,
    /// Parts of the file whose extents are known.
    known: RangeSet,
    /// Known extents by first byte, not overlapping; what none covers is a hole.
    extents: BTreeMap<u64, Extent>,
    /// Memory that commits have added in inline extents since those were last dropped.
    committed_inline: u64,
}

impl Manifest {
    /// Nothing but version and size.
    pub(crate) fn new(ver: u64, size: u64) -> Manifest {
        Manifest {
            ver,
            size,
            known: RangeSet::new(),
            extents: BTreeMap::new(),
            committed_inline: 0,
        }
    }

    /// The version the extents belong to.
    pub(crate) fn ver(&self) -> u64 {
        self.ver
    }

    /// Size of that version in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Records the extents that a reply lists for `part`.
    pub(crate) fn record_extents(&mut self, part: Range, extents: Vec<Extent>) {
        self.clear(part);
        for extent in extents {
            let inside = extent.range.intersect(part);
            if let Some(piece) = slice(&extent, inside) {
                self.extents.insert(inside.start, piece);
            }
        }
        self.known.insert(part);
    }

    /// The first part of `r` whose extents are unknown.
    pub(crate) fn unknown(&self, r: Range) -> Option<Range> {
        self.known.gaps(r.intersect(Range::new(0, self.size))).first().copied()
    }

    /// What makes up `r`, in order and without gaps: zeros are [`Source::Hole`]. `None` if a part
    /// is unknown.
    pub(crate) fn known_sources(&self, r: Range) -> Option<Vec<Extent>> {
        self.unknown(r).is_none().then(|| self.sources(r))
    }

    /// The same, but unknown parts look like holes, so data must not be read through it.
    pub(crate) fn sources(&self, r: Range) -> Vec<Extent> {
        let mut sources = Vec::new();
        let mut at = r.start;
        let hole =
            |from: u64, to: u64| Extent { range: Range::new(from, to), source: Source::Hole };
        for extent in self.overlapping(r) {
            let inside = extent.range.intersect(r);
            if at < inside.start {
                sources.push(hole(at, inside.start));
            }
            sources.extend(slice(extent, inside));
            at = inside.end;
        }
        if at < r.end {
            sources.push(hole(at, r.end));
        }
        sources
    }

    /// Applies a commit that creates version `ver`: truncates to `min_size`, then applies
    /// `changes`. Inline parts may become unknown.
    pub(crate) fn commit(&mut self, ver: u64, min_size: u64, size: u64, changes: &[Extent]) {
        let behind = Range::new(min_size, u64::MAX);
        self.clear(behind);
        self.known.insert(behind);
        for change in changes {
            self.record_extents(change.range, vec![change.clone()]);
            if matches!(change.source, Source::Inline(_)) {
                self.committed_inline += change.range.len() + EXTENT_BYTES;
            }
        }
        self.ver = ver;
        self.size = size;
        if self.committed_inline > COMMITTED_INLINE_MAX {
            self.forget_inline();
        }
    }

    /// Makes the inline extents unknown, which frees their memory.
    pub(crate) fn forget_inline(&mut self) {
        self.extents.retain(|_, extent| {
            let is_inline = matches!(extent.source, Source::Inline(_));
            if is_inline {
                self.known.remove(extent.range);
            }
            !is_inline
        });
        self.committed_inline = 0;
    }

    /// The bytes that are certainly the same in `other`: the same part of the same object, equal
    /// inline bytes, or holes in both.
    pub(crate) fn same_as(&self, other: &Manifest) -> RangeSet {
        let both = Range::new(0, self.size.min(other.size));
        let mut same = RangeSet::new();
        for known in self.known.within(both).flat_map(|r| other.known.within(r)) {
            for theirs in other.sources(known) {
                for ours in self.sources(theirs.range) {
                    let equal = match theirs.source {
                        Source::Hole => ours.source == Source::Hole,
                        _ => slice(&theirs, ours.range).is_some_and(|part| part == ours),
                    };
                    if equal {
                        same.insert(ours.range);
                    }
                }
            }
        }
        same
    }

    /// Removes the extents inside `r`, trimming those that overlap its ends.
    fn clear(&mut self, r: Range) {
        let hit: Vec<u64> = self.overlapping(r).map(|extent| extent.range.start).collect();
        for start in hit {
            let Some(extent) = self.extents.remove(&start) else { continue };
            let before = Range::new(extent.range.start, r.start.min(extent.range.end));
            let after = Range::new(r.end.max(extent.range.start), extent.range.end);
            for rest in [before, after] {
                if let Some(piece) = slice(&extent, rest) {
                    self.extents.insert(rest.start, piece);
                }
            }
        }
    }

    fn overlapping(&self, r: Range) -> impl Iterator<Item = &Extent> {
        let first = self.extents.range(..=r.start).next_back().map_or(r.start, |(&start, _)| start);
        self.extents
            .range(first..r.end.max(first))
            .map(|(_, extent)| extent)
            .filter(move |extent| extent.range.overlaps(r))
    }
}

/// The part of `extent` inside `r`; `None` if there is none, or if it is a hole.
fn slice(extent: &Extent, r: Range) -> Option<Extent> {
    extent.part(r).filter(|part| part.source != Source::Hole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;
    use dfs_core::extent::ObjectName;
    use proptest::prelude::*;

    impl Manifest {
        /// A file without any byte stored.
        pub(crate) fn all_holes(ver: u64, size: u64) -> Manifest {
            let mut manifest = Manifest::new(ver, size);
            manifest.known.insert(Range::ALL);
            manifest
        }
    }

    fn inline(at: u64, bytes: &[u8]) -> Extent {
        Extent {
            range: Range::of_len(at, bytes.len() as u64),
            source: Source::Inline(bytes.to_vec().into()),
        }
    }

    fn bytes(manifest: &Manifest, r: Range) -> Vec<u8> {
        let mut bytes = Vec::new();
        for extent in manifest.sources(r) {
            match extent.source {
                Source::Inline(part) => bytes.extend(part),
                Source::Hole => bytes.resize(bytes.len() + extent.range.len() as usize, 0),
                Source::Object(..) => panic!("no objects here"),
            }
        }
        bytes
    }

    #[test]
    fn sources_cut_objects_and_keep_their_offset() {
        let name = ObjectName { ino: Ino(7), born: 3, n: 1 };
        let mut manifest = Manifest::new(3, 100);
        let object = Extent { range: Range::new(10, 90), source: Source::Object(name, 5) };
        manifest.record_extents(Range::new(0, 100), vec![object]);
        manifest.commit(4, 60, 70, &[inline(20, b"abc")]);
        let after = &manifest.sources(Range::new(22, 65))[1];
        assert_eq!(after.range, Range::new(23, 60));
        assert_eq!(after.source, Source::Object(name, 18));
        assert_eq!(manifest.sources(Range::new(60, 70))[0].source, Source::Hole);
    }

    #[test]
    fn unknown_returns_the_first_range_without_extents() {
        let mut manifest = Manifest::new(1, 100);
        manifest.record_extents(Range::new(0, 40), Vec::new());
        assert_eq!(manifest.unknown(Range::new(10, 60)), Some(Range::new(40, 60)));
        assert_eq!(manifest.unknown(Range::new(0, 40)), None);
        assert_eq!(manifest.unknown(Range::new(100, 200)), None);
    }

    #[test]
    fn same_as_finds_shared_objects_holes_and_equal_inline_bytes() {
        let name = ObjectName { ino: Ino(7), born: 3, n: 1 };
        let object = Extent { range: Range::new(10, 50), source: Source::Object(name, 0) };
        let mut old = Manifest::new(3, 80);
        old.record_extents(Range::ALL, vec![object, inline(60, b"abcd")]);
        let mut new = old.clone();
        new.commit(4, 80, 90, &[inline(20, b"xyz"), inline(62, b"cD")]);
        let same: Vec<Range> = old.same_as(&new).iter().collect();
        let want = [Range::new(0, 20), Range::new(23, 62), Range::new(64, 80)];
        assert_eq!(same, want, "what a commit did not touch is the same; inline is compared whole");
        let unknown = Manifest::new(4, 90);
        assert!(old.same_as(&unknown).is_empty());
    }

    #[test]
    fn regression_synced_appends_do_not_accumulate_in_memory() {
        for len in [10, 60_000] {
            let mut manifest = Manifest::all_holes(0, 0);
            for n in 0..5000 {
                let append = inline(n * len, &vec![7; len as usize]);
                manifest.commit(n + 1, n * len, (n + 1) * len, &[append]);
                let held = manifest.extents.len() as u64 * (len + EXTENT_BYTES);
                assert!(held <= COMMITTED_INLINE_MAX, "{held} bytes after {n} appends");
            }
            assert!(manifest.unknown(Range::new(0, len)).is_some(), "it must not pass for a hole");
        }
    }

    proptest! {
        #[test]
        fn manifest_equals_a_byte_array(commits in prop::collection::vec(
            (0..80u64, prop::collection::vec((0..60u64, 1..20usize), 0..4)), 0..12)) {
            let mut manifest = Manifest::all_holes(0, 0);
            let mut model: Vec<u8> = Vec::new();
            for (ver, (min_size, writes)) in commits.into_iter().enumerate() {
                let ver = ver as u64 + 1;
                model.truncate(min_size as usize);
                let mut changes = Vec::new();
                let mut end = 0;
                for (at, len) in writes {
                    if at < end {
                        continue;
                    }
                    end = at + len as u64;
                    changes.push(inline(at, &vec![ver as u8; len]));
                    model.resize(model.len().max(end as usize), 0);
                    model[at as usize..end as usize].fill(ver as u8);
                }
                let size = model.len() as u64;
                manifest.commit(ver, min_size, size, &changes);
                prop_assert_eq!(bytes(&manifest, Range::new(0, size)), model.clone());
                prop_assert_eq!(manifest.unknown(Range::ALL), None);
            }
        }
    }
}
