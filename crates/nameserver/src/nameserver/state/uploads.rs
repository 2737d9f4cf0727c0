//! Protects unreferenced objects from garbage collection: those of active uploads, pinned old
//! versions and snapshots (PROTOCOL 4.3, 6.8).

use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::{BootTime, Fence, Ino, SessionId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum duration of a direct upload. A slower client must start over.
const WRITTEN_WITHIN: Duration = Duration::from_secs(24 * 3600);

/// Most stored objects that are tracked until their uploads end; the audit finds the others.
const STORED_MAX: usize = if cfg!(test) { 1000 } else { 1_000_000 };

/// The objects that are protected from garbage collection.
pub struct Uploads {
    /// The session and grant of each upload, by version number. A reclaimed upload of a restricted
    /// client is valid only for the file that was checked.
    live: BTreeMap<(u64, Option<Ino>), (SessionId, Option<Fence>)>,
    /// One above the highest number given to an upload since this server started.
    next: u64,
    /// Version numbers from this one up to `next` were given out by this name server.
    first_own: u64,
    /// Uploaded objects that the collector has not examined yet.
    stored: BTreeSet<ObjectName>,
    /// Whether an upload of one of them may have ended.
    has_ended: bool,
    /// Objects of old versions that clients still read.
    pinned: HashMap<(Ino, u64), BTreeSet<ObjectName>>,
    /// Objects that the server itself reads, by the number of the reader.
    held: HashMap<u64, BTreeSet<ObjectName>>,
    /// The versions that path API clients are uploading to the file stores, with the start time.
    written: BTreeMap<u64, BootTime>,
    /// For each snapshot reader, the first version number allocated after its snapshot.
    snapshots: HashMap<u64, u64>,
}

impl Uploads {
    /// A session writes objects under this version number, as long as the grant with this fence
    /// lasts; without one, until it is committed or the session ends.
    pub fn begin(&mut self, ver: u64, sid: SessionId, fence: Option<Fence>) {
        self.insert(ver, None, sid, fence);
    }

    fn insert(&mut self, ver: u64, file: Option<Ino>, sid: SessionId, fence: Option<Fence>) {
        self.live.insert((ver, file), (sid, fence));
        self.next = if self.next == u64::MAX { ver + 1 } else { self.next.max(ver + 1) };
    }

    /// Reclaims an upload from before the restart, unless another session has already done so.
    pub fn reclaim(&mut self, ver: u64, file: Option<Ino>, sid: SessionId) {
        if !self.live.contains_key(&(ver, file)) {
            self.insert(ver, file, sid, None);
        }
    }

    /// Makes an upload of this session last only as long as the grant with this fence.
    pub(crate) fn bind(&mut self, ver: u64, sid: SessionId, fence: Fence) {
        let uploads = self.live.range_mut(all_of(ver)).map(|(_, upload)| upload);
        uploads.filter(|(owner, _)| *owner == sid).for_each(|(_, under)| *under = Some(fence));
    }

    /// Uploads of a session.
    pub fn count(&self, sid: SessionId) -> usize {
        self.live.values().filter(|(owner, _)| *owner == sid).count()
    }

    /// Objects of all pinned versions.
    pub fn pinned_objects(&self) -> usize {
        self.pinned.values().map(BTreeSet::len).sum()
    }

    /// Ends an upload that this session has committed.
    pub fn committed(&mut self, ver: u64, sid: SessionId) {
        self.live.extract_if(all_of(ver), |_, (owner, _)| *owner == sid).for_each(drop);
        self.has_ended = true;
    }

    /// Ends an upload, whichever session has it.
    pub fn end(&mut self, ver: u64) {
        self.live.extract_if(all_of(ver), |_, _| true).for_each(drop);
        self.has_ended = true;
    }

    /// Whether an object belongs to an upload of this session.
    pub fn is_live(&self, name: ObjectName, sid: SessionId) -> bool {
        let is_own = |file| self.live.get(&(name.born, file)).is_some_and(|(own, _)| *own == sid);
        is_own(None) || is_own(Some(name.ino))
    }

    /// Ends all uploads of a closed session.
    pub fn forget(&mut self, sid: SessionId) {
        self.live.retain(|_, (owner, _)| *owner != sid);
        self.has_ended = true;
    }

    /// A grant ended: no commit can follow under it.
    pub fn grant_ended(&mut self, fence: Fence) {
        self.live.retain(|_, (_, under)| *under != Some(fence));
        self.has_ended = true;
    }

    /// Version numbers up to `floor` may have been given out by another name server.
    pub fn disown_up_to(&mut self, floor: u64) {
        self.first_own = self.first_own.max(floor.saturating_add(1));
    }

    /// What is known about an object.
    pub fn usage(&self, name: ObjectName) -> Usage {
        if self.live.range(all_of(name.born)).next().is_some() || self.is_pinned(name) {
            Usage::Held
        } else if self.is_own(name) {
            Usage::UploadEnded
        } else {
            Usage::Unknown
        }
    }

    /// The lowest version number of an active upload, or without one, that of the next upload.
    pub(crate) fn lowest_live(&self) -> u64 {
        self.live.keys().next().map_or(self.next, |(ver, _)| *ver)
    }

    fn is_own(&self, name: ObjectName) -> bool {
        self.next != u64::MAX && (self.first_own..self.next).contains(&name.born)
    }

    /// Tracks an object if this name server knows its upload.
    pub fn note_stored(&mut self, name: ObjectName) {
        let is_live = self.live.range(all_of(name.born)).next().is_some();
        if (is_live || self.is_own(name)) && self.stored.len() < STORED_MAX {
            self.stored.insert(name);
            self.has_ended |= !is_live;
        }
    }

    /// Whether [`take_ended`](Uploads::take_ended) may have more to return since the last call.
    pub fn take_has_ended(&mut self) -> bool {
        std::mem::take(&mut self.has_ended) && !self.stored.is_empty()
    }

    /// Stops tracking the objects whose uploads have ended, and returns them.
    pub fn take_ended(&mut self) -> Vec<ObjectName> {
        self.stored
            .extract_if(.., |name| self.live.range(all_of(name.born)).next().is_none())
            .collect()
    }

    /// Keeps the objects of an old version.
    pub fn pin(&mut self, ino: Ino, ver: u64, objects: Vec<ObjectName>) {
        self.pinned.entry((ino, ver)).or_default().extend(objects);
    }

    /// Releases a pinned version.
    pub fn unpinned(&mut self, ino: Ino, ver: u64) {
        self.pinned.remove(&(ino, ver));
    }

    /// Holds all objects for a snapshot reader. A second call, after the metadata was read, narrows
    /// the hold to the objects that exist by then.
    pub fn hold_all(&mut self, reader: u64) {
        let first = !self.snapshots.contains_key(&reader);
        self.snapshots.insert(reader, if first { u64::MAX } else { self.next });
    }

    /// Whether a reader holds all objects.
    pub(crate) fn are_all_held(&self) -> bool {
        !self.snapshots.is_empty()
    }

    /// Records that a path API client will upload a file under this version.
    pub fn expect(&mut self, born: u64, now: BootTime) {
        self.written.retain(|_, since| now.since(*since) < WRITTEN_WITHIN);
        self.written.insert(born, now);
    }

    /// Records that the expected file has been committed.
    pub fn arrived(&mut self, born: u64) {
        self.written.remove(&born);
    }

    /// Whether a reader or a direct upload still holds this object.
    pub fn is_pinned(&self, name: ObjectName) -> bool {
        if self.written.contains_key(&name.born) {
            return true;
        }
        if self.snapshots.values().any(|later| name.born < *later) {
            return true;
        }
        let mut kept = self.pinned.values().chain(self.held.values());
        kept.any(|objects| objects.contains(&name))
    }

    /// Holds objects for a reader until it releases them.
    pub fn hold(&mut self, reader: u64, objects: Vec<ObjectName>) {
        self.held.insert(reader, objects.into_iter().collect());
    }

    /// Releases everything that a reader holds.
    pub fn release(&mut self, reader: u64) {
        self.held.remove(&reader);
        self.snapshots.remove(&reader);
    }
}

/// The keys of all uploads with this version number.
fn all_of(ver: u64) -> RangeInclusive<(u64, Option<Ino>)> {
    (ver, None)..=(ver, Some(Ino(u64::MAX)))
}

impl Default for Uploads {
    fn default() -> Uploads {
        Uploads {
            live: BTreeMap::new(),
            next: u64::MAX,
            first_own: 0,
            stored: BTreeSet::new(),
            has_ended: false,
            pinned: HashMap::new(),
            held: HashMap::new(),
            written: BTreeMap::new(),
            snapshots: HashMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);

    #[test]
    fn upload_protects_until_commit_grant_or_session_end() {
        let mut uploads = Uploads::default();
        let born = |born| ObjectName { ino: Ino(5), born, n: 0 };
        uploads.disown_up_to(6);
        assert_eq!(uploads.usage(born(7)), Usage::Unknown, "nothing was ever uploaded");
        uploads.begin(7, A, Some(Fence(70)));
        uploads.begin(8, A, Some(Fence(80)));
        uploads.begin(9, SessionId(2), None);
        (6..=10).for_each(|ver| uploads.note_stored(born(ver)));
        assert!(uploads.is_live(born(7), A) && !uploads.is_live(born(7), SessionId(2)));
        assert_eq!((uploads.usage(born(7)), uploads.take_ended()), (Usage::Held, vec![]));
        uploads.committed(7, SessionId(2));
        assert_eq!(uploads.take_ended(), [], "only its own session ends an upload");
        uploads.committed(7, A);
        assert_eq!(uploads.take_ended(), [born(7)]);
        uploads.grant_ended(Fence(80));
        assert_eq!(uploads.take_ended(), [born(8)]);
        uploads.forget(SessionId(2));
        assert_eq!(uploads.take_ended(), [born(9)]);
        let usage = [6, 9, 10].map(|ver| uploads.usage(born(ver)));
        assert_eq!(usage, [Usage::Unknown, Usage::UploadEnded, Usage::Unknown]);
    }

    #[test]
    fn snapshot_holds_objects_until_it_is_released() {
        let mut uploads = Uploads::default();
        let born = |born| ObjectName { ino: Ino(5), born, n: 0 };
        uploads.begin(7, A, None);
        uploads.hold_all(1);
        assert!(uploads.is_pinned(born(7)) && uploads.is_pinned(born(8)), "still reading");
        uploads.begin(8, A, None);
        uploads.hold_all(1);
        assert!(uploads.is_pinned(born(8)) && !uploads.is_pinned(born(9)));
        uploads.release(1);
        assert!(!uploads.is_pinned(born(7)));
    }

    #[test]
    fn upload_that_is_claimed_by_two_stays_with_the_first() {
        let (mut uploads, other) = (Uploads::default(), SessionId(2));
        let of = |ino| ObjectName { ino: Ino(ino), born: 7, n: 0 };
        uploads.reclaim(7, Some(Ino(5)), A);
        uploads.reclaim(7, Some(Ino(5)), other);
        assert!(uploads.is_live(of(5), A) && !uploads.is_live(of(5), other));
        assert_eq!((uploads.count(A), uploads.count(other)), (1, 0));
        uploads.reclaim(7, Some(Ino(6)), other);
        assert!(uploads.is_live(of(6), other) && !uploads.is_live(of(6), A));
        assert!(!uploads.is_live(of(5), other), "a claim is valid for one file");
    }

    #[test]
    fn pinned_objects_of_several_claims_are_all_kept() {
        let mut uploads = Uploads::default();
        let name = |n| ObjectName { ino: Ino(5), born: 3, n };
        uploads.pin(Ino(5), 3, vec![name(0), name(1)]);
        uploads.pin(Ino(5), 3, vec![name(1)]);
        uploads.pin(Ino(5), 3, vec![]);
        assert!(uploads.is_pinned(name(0)) && uploads.is_pinned(name(1)));
        assert_eq!(uploads.pinned_objects(), 2);
    }

    #[test]
    fn pinned_objects_are_kept_until_the_last_reader_goes() {
        let mut uploads = Uploads::default();
        let name = ObjectName { ino: Ino(5), born: 3, n: 0 };
        uploads.pin(Ino(5), 3, vec![name]);
        assert!(uploads.is_pinned(name));
        uploads.unpinned(Ino(5), 3);
        assert!(!uploads.is_pinned(name));
    }

    #[test]
    fn objects_beyond_the_tracked_ones_are_protected_and_then_left_to_the_audit() {
        let mut uploads = Uploads::default();
        let all =
            || (5..5 + 10 * STORED_MAX as u64).map(|n| ObjectName { ino: Ino(n), born: 7, n: 0 });
        uploads.begin(7, A, None);
        all().for_each(|name| uploads.note_stored(name));
        assert!(all().all(|name| uploads.usage(name) == Usage::Held));
        uploads.forget(A);
        assert_eq!(uploads.take_ended().len(), STORED_MAX);
        assert!(all().all(|name| uploads.usage(name) == Usage::UploadEnded));
    }
}
