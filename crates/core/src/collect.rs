//! Decides what becomes of stored objects (`docs/admin/safety.md`).
//!
//! An object is deleted only on positive evidence: its reference count dropped to zero in a
//! committed transaction, or its upload ended without a commit. An object that the metadata merely
//! does not mention is quarantined instead.

mod compat;

use crate::extent::ObjectName;
use crate::refcount::RefCount;
use crate::time::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Most unexplained objects that one audit remembers; further ones wait for a later audit.
const SUSPECTS_MAX: usize = 1_000_000;

/// What the running name server knows about an object outside the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// An upload, a reader or a backup holds it.
    Held,
    /// This name server registered its upload, which has ended.
    UploadEnded,
    /// Nothing.
    Unknown,
}

/// What the audit does with an object that is in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// It is explained: leave it.
    Explained,
    /// Its upload was abandoned: put it in the garbage queue.
    Abandoned,
    /// Quarantine it if it stays unexplained.
    Unexplained,
}

/// Judges a stored object. `usage` must have been read before `count`: an upload that is committed
/// in between is then seen in at least one of them.
pub fn classify(usage: Usage, count: Option<RefCount>) -> Finding {
    match (usage, count) {
        (Usage::Held, _) | (_, Some(_)) => Finding::Explained,
        (Usage::UploadEnded, None) => Finding::Abandoned,
        (Usage::Unknown, None) => Finding::Unexplained,
    }
}

/// What becomes of a quarantined replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// It stays in quarantine.
    Keep,
    /// It returns to service.
    Restore,
    /// It is deleted.
    Purge,
}

/// The facts about a quarantined replica.
#[derive(Clone, Copy, Debug)]
pub struct Quarantined {
    /// Whether a file refers to the object.
    pub is_referenced: bool,
    /// Whether the object has fewer replicas in service than it should.
    pub lacks_replicas: bool,
    /// The time since it was quarantined.
    pub age: Duration,
}

/// Decides about a quarantined replica. Nothing expires if `retention` is `None`.
///
/// A replica of a referenced object is never purged. When it expires it returns to service, where
/// it is dropped as surplus only after the other replicas were verified.
pub fn release(replica: Quarantined, retention: Option<Duration>) -> Release {
    let is_expired = retention.is_some_and(|retention| replica.age >= retention);
    match replica.is_referenced {
        true if replica.lacks_replicas || is_expired => Release::Restore,
        false if is_expired => Release::Purge,
        _ => Release::Keep,
    }
}

/// Unexplained objects, with the time since which every audit has found them so.
#[derive(Clone, Debug, Default)]
pub struct Suspects(BTreeMap<ObjectName, BootTime>);

impl Suspects {
    /// Records the unexplained objects of a complete audit, and returns those that have been
    /// unexplained for `gap`. An object that was explained once starts over.
    pub fn update(
        &mut self,
        found: &[ObjectName],
        now: BootTime,
        gap: Duration,
    ) -> Vec<ObjectName> {
        let since = |name: &ObjectName| (*name, self.0.get(name).copied().unwrap_or(now));
        self.0 = found.iter().take(SUSPECTS_MAX).map(since).collect();
        let due = self.0.extract_if(.., |_, since| now.since(*since) >= gap);
        due.map(|(name, _)| name).collect()
    }

    /// Whether no object waits for a further audit.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::classify as judge;

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::{Candidates, Decision, Listed, Marks, View, sweep};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn absence_of_a_record_is_not_evidence() {
        assert_eq!(classify(Usage::Unknown, None), Finding::Unexplained);
        assert_eq!(classify(Usage::UploadEnded, None), Finding::Abandoned);
        assert_eq!(classify(Usage::Held, None), Finding::Explained);
        let used = Some(RefCount { refs: 1, released_s: 0 });
        assert_eq!(classify(Usage::UploadEnded, used), Finding::Explained);
    }

    #[test]
    fn quarantined_replica_is_purged_only_when_expired_and_unreferenced() {
        let decide = |is_referenced, lacks_replicas, age, retention| {
            release(Quarantined { is_referenced, lacks_replicas, age }, retention)
        };
        assert_eq!(decide(false, true, DAY, Some(DAY)), Release::Purge);
        assert_eq!(decide(false, true, DAY / 2, Some(DAY)), Release::Keep);
        assert_eq!(decide(false, true, 999 * DAY, None), Release::Keep);
        assert_eq!(decide(true, true, Duration::ZERO, None), Release::Restore);
        assert_eq!(decide(true, false, DAY / 2, Some(DAY)), Release::Keep);
        assert_eq!(decide(true, false, DAY, Some(DAY)), Release::Restore);
    }

    #[test]
    fn suspect_is_due_only_after_an_unbroken_gap() {
        let [a, b] = [1, 2].map(|ino| ObjectName { ino: Ino(ino), born: 1, n: 0 });
        let mut suspects = Suspects::default();
        assert_eq!(suspects.update(&[a, b], BootTime(Duration::ZERO), DAY), []);
        assert_eq!(suspects.update(&[a], BootTime(DAY / 2), DAY), []);
        assert_eq!(suspects.update(&[a, b], BootTime(DAY), DAY), [a]);
        assert_eq!(suspects.update(&[b], BootTime(2 * DAY), DAY), [b]);
        assert!(suspects.is_empty());
    }
}
