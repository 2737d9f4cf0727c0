//! Tells an unreadable value from an outage.
//!
//! Storage with its own checksums does not return a corrupt value. It breaks off or refuses each
//! download, as it would in an outage. The difference is that other values can be read meanwhile.

use dfs_core::{Code, FsError};
use std::collections::BTreeSet;
use std::time::Duration;

const OBJECTS: &str = "/objects/";
const UNREADABLE: &str = "is unreadable, although the bucket returns other objects";
/// A value is unreadable after this many failures in a row, each followed by a successful probe.
const FAILURES_MIN: u32 = 5;
/// Those failures must span this time.
const TIME_MIN: Duration = Duration::from_secs(5);
/// The same if only a value of another kind could be read, which may be stored elsewhere.
const TIME_MIN_WITHOUT_PEER: Duration = Duration::from_secs(20);
/// Most unreadable keys that are remembered.
const KNOWN_MAX: usize = 4096;

/// Whether the bucket fails to return this one value while it returns others. The value exists and
/// may be intact, so this is never a reason to delete anything. The code of such an error is `Io`.
pub fn is_unreadable(error: &FsError) -> bool {
    error.code == Code::Io && error.message.contains(UNREADABLE)
}

/// Whether one value is missing, corrupt or [unreadable](is_unreadable), so that work on other
/// values can continue.
pub fn is_damaged(error: &FsError) -> bool {
    matches!(error.code, Code::NotFound | Code::BadChecksum) || is_unreadable(error)
}

/// `reason` is that of the last failure.
pub(crate) fn error(name: &str, reason: &str) -> FsError {
    FsError::new(Code::Io, format!("{name} {UNREADABLE}: {reason}"))
}

fn is_object(key: &str) -> bool {
    key.contains(OBJECTS)
}

/// Keys of one kind that can be probed. Of two, one differs from any failing key.
#[derive(Default)]
struct Probes {
    transferred: Vec<String>,
    /// These stand in until a value was transferred.
    listed: Vec<String>,
}

impl Probes {
    fn other_than(&self, key: &str) -> Option<String> {
        self.transferred.iter().chain(&self.listed).find(|known| *known != key).cloned()
    }
}

/// Keeps the first two keys, or with `is_replacing` the last two.
fn remember(keys: &mut Vec<String>, key: &str, is_replacing: bool) {
    if (is_replacing || keys.len() < 2) && !keys.iter().any(|known| known == key) {
        keys.insert(0, key.into());
        keys.truncate(2);
    }
}

/// Which keys could be read, and which could not.
#[derive(Default)]
pub(crate) struct Readability {
    objects: Probes,
    /// The first of these are descriptors, which stay.
    others: Probes,
    unreadable: BTreeSet<String>,
    has_sought_objects: bool,
}

impl Readability {
    fn probes_of(&mut self, key: &str) -> &mut Probes {
        if is_object(key) { &mut self.objects } else { &mut self.others }
    }

    pub(crate) fn note_transferred(&mut self, key: &str) {
        self.unreadable.remove(key);
        remember(&mut self.probes_of(key).transferred, key, is_object(key));
    }

    pub(crate) fn note_listed(&mut self, key: &str) {
        remember(&mut self.probes_of(key).listed, key, false);
    }

    pub(crate) fn note_absent(&mut self, key: &str) {
        self.unreadable.remove(key);
        let Probes { transferred, listed } = self.probes_of(key);
        transferred.retain(|known| known != key);
        listed.retain(|known| known != key);
    }

    /// The directory of the object `key`, if no other object is known. It is returned only once.
    pub(crate) fn directory_to_list<'a>(&mut self, key: &'a str) -> Option<&'a str> {
        let directory = &key[..key.find(OBJECTS)? + OBJECTS.len()];
        let is_needed = self.objects.other_than(key).is_none();
        (is_needed && !std::mem::replace(&mut self.has_sought_objects, true)).then_some(directory)
    }

    /// The keys to probe after a failure of `key`, the most telling first.
    pub(crate) fn probes(&self, key: &str) -> Vec<String> {
        let object = self.objects.other_than(key).filter(|_| is_object(key));
        object.into_iter().chain(self.others.other_than(key)).collect()
    }

    /// Decides after `failures` downloads of `key` in `time`, the last of which was followed by a
    /// successful read of `probed`.
    pub(crate) fn decide(
        &mut self,
        key: &str,
        probed: &str,
        failures: u32,
        time: Duration,
    ) -> bool {
        let is_peer = is_object(key) == is_object(probed);
        let time_min = if is_peer { TIME_MIN } else { TIME_MIN_WITHOUT_PEER };
        // A client that has stopped waiting gets the result when it repeats its read.
        if self.unreadable.contains(key) {
            return true;
        }
        if failures < FAILURES_MIN || time < time_min {
            return false;
        }
        if self.unreadable.len() >= KNOWN_MAX {
            self.unreadable.pop_first();
        }
        self.unreadable.insert(key.into());
        true
    }
}
