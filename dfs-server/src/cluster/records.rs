//! The copy of the metadata in the file stores, from which `rebuild` recovers it
//! (`docs/internals/design/durability.md`). It includes inline data.
//!
//! A record holds all rows of a group of neighbouring inodes, and a segment of the log holds
//! changed rows. Both have the format of the metadata log (`metastore::pack`), in several objects
//! if they are long. A record is obsolete only when all parts of a newer one of its group exist,
//! and a segment when records have all its changes.

use super::Replicas;
use crate::nameserver::NameServer;
use crate::storage::metadata::{self, Batch};
use crate::storage::objects::METADATA_INODES;
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Inode numbers from here on are reserved for records.
pub(super) const RECORDS: u64 = METADATA_INODES.start;
/// The segments of the log are named like the records of this group, which has no inodes.
pub(super) const LOG_GROUP: u64 = 1 << 50;
/// The number in a record or segment that holds the leader epoch of its writer.
pub(super) const EPOCH: &str = "leader_epoch";

/// The records that the file stores hold.
#[derive(Default)]
pub struct Records {
    /// The version of each group's newest complete record.
    pub(super) newest: Mutex<BTreeMap<u64, u64>>,
    /// Segments with a lower version are obsolete.
    pub(super) log_start: AtomicU64,
    /// The part whose write has failed last.
    unwritten: Mutex<Option<(ObjectName, Bytes)>>,
    /// Ends the writer's wait for more changes.
    pub(super) requested: Notify,
}

/// The bytes of a record or segment.
pub(super) fn pack(server: &NameServer, mut rows: Batch) -> Bytes {
    metadata::note_key(&mut rows, server.cookie_key());
    rows.numbers.insert(EPOCH.into(), server.leader_epoch.into());
    metadata::pack(&rows).into()
}

/// Fails while deletion is suspended, because the stores may then hold newer metadata.
pub(super) fn require_writable(server: &NameServer) -> Result<()> {
    let is_suspended = server.history.is_deletion_suspended();
    require!(!is_suspended, Unavailable, "it is not updated while deletion is suspended");
    Ok(())
}

/// The group of a record object, its part index and the part count.
pub fn place_of(name: ObjectName) -> Option<(u64, u32, u32)> {
    let group = name.ino.0.checked_sub(RECORDS).filter(|_| name.ino.0 < METADATA_INODES.end)?;
    Some((group, name.n & 0xffff, name.n >> 16))
}

impl Records {
    /// Writes all parts of a record or segment. A failed write is repeated first, so that further
    /// attempts do not fill the stores that work.
    pub(super) async fn write(
        &self,
        server: &NameServer,
        replicas: &Replicas,
        (group, born, bytes): (u64, u64, Bytes),
    ) -> Result<()> {
        let count = bytes.len().div_ceil(STRIPE_UNIT as usize) as u32;
        let parts = (0..).zip(bytes.chunks(STRIPE_UNIT as usize)).map(|(index, part)| {
            let name = ObjectName { ino: Ino(RECORDS + group), born, n: count << 16 | index };
            (name, bytes.slice_ref(part))
        });
        let unwritten = self.unwritten.lock().take();
        for (name, part) in Vec::from_iter(unwritten.into_iter().chain(parts)) {
            require_writable(server)?;
            let written = replicas.write_metadata(name, part.clone()).await;
            written.inspect_err(|_| *self.unwritten.lock() = Some((name, part)))?;
        }
        Ok(())
    }

    /// Whether a newer record has replaced this one; `None` if the object is not a record.
    pub fn is_old(&self, name: ObjectName) -> Option<bool> {
        let oldest_needed = match place_of(name)? {
            (LOG_GROUP, ..) => self.log_start.load(Ordering::Acquire),
            (group, ..) => self.newest.lock().get(&group).copied().unwrap_or(0),
        };
        Some(name.born < oldest_needed)
    }

    /// Makes nothing obsolete.
    pub(super) fn forget(&self) {
        self.newest.lock().clear();
        self.unwritten.lock().take();
        self.log_start.store(0, Ordering::Release);
    }

    /// Notes the complete records among these parts. Returns the groups with a newer record that
    /// lacks parts.
    pub(super) fn load(&self, parts: &[ObjectName]) -> BTreeSet<u64> {
        let mut found = BTreeMap::<(u64, u64), u32>::new();
        for name in parts {
            let place = place_of(*name).filter(|(group, ..)| *group != LOG_GROUP);
            let Some((group, _, count)) = place else { continue };
            let found = found.entry((group, name.born)).or_default();
            *found += 1;
            if *found == count {
                self.note_complete(group, name.born);
            }
        }
        let newest = self.newest.lock();
        let interrupted = found.into_keys().filter(|(group, born)| newest.get(group) < Some(born));
        interrupted.map(|(group, _)| group).collect()
    }

    /// A group has a complete record with this version.
    pub(super) fn note_complete(&self, group: u64, born: u64) {
        let mut newest = self.newest.lock();
        let newest = newest.entry(group).or_default();
        *newest = born.max(*newest);
    }
}

#[test]
fn record_is_obsolete_when_its_group_has_a_newer_one() {
    let name = |ino, born| ObjectName { ino: Ino(ino), born, n: (3 << 16) | 2 };
    assert_eq!(place_of(name(RECORDS + 7, 1)), Some((7, 2, 3)));
    assert_eq!((place_of(name(7, 1)), place_of(name(METADATA_INODES.end, 1))), (None, None));
    let records = Records::default();
    records.note_complete(7, 5);
    records.note_complete(7, 4);
    let old = |born| records.is_old(name(RECORDS + 7, born));
    assert_eq!((old(4), old(5), old(6)), (Some(true), Some(false), Some(false)));
    assert_eq!(records.is_old(name(RECORDS + 8, 1)), Some(false), "nothing newer is known");
    assert_eq!(records.is_old(name(7, 1)), None);
}

#[test]
fn regression_interrupted_record_does_not_replace_the_last_complete_one() {
    let part = |born, index: u32| ObjectName { ino: Ino(RECORDS + 7), born, n: (2 << 16) | index };
    let records = Records::default();
    assert_eq!(records.load(&[part(4, 0), part(4, 1), part(5, 0)]), BTreeSet::from([7]));
    assert_eq!(records.is_old(part(4, 0)), Some(false));
    assert_eq!(records.load(&[part(4, 0), part(5, 0), part(5, 1)]), BTreeSet::new());
    assert_eq!(records.is_old(part(4, 0)), Some(true));
}
