//! A copy of the metadata in the file stores, from which `rebuild` recovers it. The copy includes
//! inline data and is at most half a minute old.
//!
//! A record holds the rows of a group of neighbouring inodes in the format of the metadata log
//! (`metastore::pack`), in several objects if it is long. A record is obsolete only when all parts
//! of a newer one of its group exist. While deletion is suspended the stores may hold newer
//! metadata than this name server, so no record is written and none is obsolete.

use super::Replicas;
use crate::nameserver::NameServer;
use crate::outcomes::Task;
use crate::storage::metadata::{self, Batch, MetaStore, Row, records};
use crate::storage::objects::ObjectStore;
use crate::timers::timers;
use dfs_core::callback::Item;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{BootTime, Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Inode numbers from here on are reserved for records.
pub(super) const RECORDS: u64 = 1 << 61;
const END: u64 = 1 << 62;
/// The number of inodes per record.
pub(super) const GROUP: u64 = 64;
/// The group whose record also holds the member list.
const MEMBERS_GROUP: u64 = 0;
/// The number in a record that holds the leader epoch of its writer.
pub(super) const EPOCH: &str = "leader_epoch";
/// A new leader rewrites groups changed within this many seconds: its predecessor may not have.
const RECENT_S: i64 = 3600;
/// A new leader writes its first records this soon after the stores have registered.
const CATCH_UP: Duration = Duration::from_secs(2);

/// Which groups a scan of the metadata selects, apart from those without a complete record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    /// Those that changed within [`RECENT_S`].
    Recent,
    All,
}

/// The records that the file stores hold.
#[derive(Default)]
pub struct Records {
    /// The version of each group's newest complete record.
    newest: Mutex<BTreeMap<u64, u64>>,
    /// Ends the writer's wait for more changes.
    pub(super) requested: Notify,
}

/// The group of a record object, its part index and the part count.
pub fn place_of(name: ObjectName) -> Option<(u64, u32, u32)> {
    let group = name.ino.0.checked_sub(RECORDS).filter(|_| name.ino.0 < END)?;
    Some((group, name.n & 0xffff, name.n >> 16))
}

impl Records {
    /// Whether a newer record has replaced this one; `None` if the object is not a record.
    pub fn is_old(&self, name: ObjectName) -> Option<bool> {
        let (group, ..) = place_of(name)?;
        Some(self.newest.lock().get(&group).is_some_and(|newest| name.born < *newest))
    }

    /// Notes the complete records among these parts. Returns the groups with a newer record that
    /// lacks parts.
    fn load(&self, parts: &[ObjectName]) -> BTreeSet<u64> {
        let mut found = BTreeMap::<(u64, u64), u32>::new();
        for name in parts {
            let Some((group, _, count)) = place_of(*name) else { continue };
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
    fn note_complete(&self, group: u64, born: u64) {
        let mut newest = self.newest.lock();
        let newest = newest.entry(group).or_default();
        *newest = born.max(*newest);
    }
}

/// All rows about the inodes of a group, and in one group the member list.
fn rows_of(store: &dyn MetaStore, cookie_key: [u8; 16], group: u64) -> Result<Batch> {
    let inos: Vec<Ino> = (group * GROUP..(group + 1) * GROUP).map(Ino).collect();
    let mut batch = store.rows_about(&inos)?;
    if group == MEMBERS_GROUP {
        let members = records::Scan::new(records::Table::Member.key(&[]));
        members.each(store, |key, value| {
            batch.records.insert(key, Some(value));
            Ok(())
        })?;
    }
    metadata::note_key(&mut batch, cookie_key);
    Ok(batch)
}

/// Writes the records of the groups that change.
#[derive(Clone)]
pub(super) struct RecordWriter {
    pub(super) server: Arc<NameServer>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) records: Arc<Records>,
}

impl RecordWriter {
    pub(super) async fn run(self) {
        let (mut changes, mut scan) = (self.server.changes.listen(), Some(Scan::Recent));
        let (mut groups, mut verified) = (BTreeSet::new(), self.replicas.now());
        // The previous leader may have left changes out, and this one may not last long either.
        let mut is_behind = self.server.leader_epoch > 1;
        loop {
            let until = Instant::now() + if is_behind { CATCH_UP } else { timers().repair };
            loop {
                let items = tokio::select! {
                    biased;
                    () = sleep_until(until) => break,
                    items = changes.next() => items,
                    () = self.records.requested.notified() => break,
                };
                match items {
                    Some(items) => items.iter().flat_map(|items| items.iter()).for_each(|item| {
                        groups.extend(self.inodes_of(item).map(|ino| ino.0 / GROUP));
                    }),
                    None => {
                        changes = self.server.changes.listen();
                        scan.get_or_insert(Scan::Recent);
                    }
                }
            }
            groups.extend(self.server.activity.take_members_changed().then_some(MEMBERS_GROUP));
            if self.server.history.is_deletion_suspended() {
                self.records.newest.lock().clear();
                // Once this history is accepted, any record may be of the abandoned one.
                (scan, is_behind) = (Some(Scan::All), false);
                let cause = "it is not updated while deletion is suspended";
                self.note_outcome(Some(&FsError::new(Code::Unavailable, cause)));
                continue;
            }
            if self.replicas.is_ready().is_err() {
                continue;
            }
            // Changes are copied meanwhile, but a scan must know which records exist.
            let listed = self.replicas.is_listed();
            is_behind &= listed.is_err();
            let written = async {
                if let Some(wanted) = scan.filter(|_| listed.is_ok()) {
                    groups.extend(self.stale_groups(wanted).await?);
                    scan = None;
                }
                groups.extend(self.lost_groups(&mut verified).await?);
                while let Some(group) = groups.first().copied()
                    && !self.server.history.is_deletion_suspended()
                {
                    self.server.activity.outcomes.begin(Task::MetadataCopy, self.replicas.now());
                    self.record(group).await?;
                    groups.remove(&group);
                }
                if scan.is_some() { listed } else { Ok(()) }
            };
            self.note_outcome(written.await.err().as_ref());
        }
    }

    fn note_outcome(&self, error: Option<&FsError>) {
        if let Some(error) = error.filter(|error| !matches!(error.code, Code::Grace(_))) {
            tracing::warn!(%error, "cannot copy metadata to the file stores");
        }
        self.server.activity.outcomes.record(Task::MetadataCopy, self.replicas.now(), error);
    }

    /// The groups whose newest record has lost all replicas of a part. Looks only if a store has
    /// joined or left since the time `verified`, which it then advances.
    async fn lost_groups(&self, verified: &mut BootTime) -> Result<Vec<u64>> {
        let (me, now) = (self.clone(), self.replicas.now());
        let has_changed = self.replicas.registry().stable_for(now) <= now.since(*verified);
        if !has_changed || self.replicas.is_listed().is_err() {
            return Ok(Vec::new());
        }
        let lost = self.server.blocking(move |_| {
            let (known, mut lost) = (me.records.newest.lock().clone(), Vec::new());
            for (group, born) in known {
                let mut all = me.replicas.table.objects_of(Ino(RECORDS + group))?;
                all.retain(|(_, holders)| holders.values().any(|copy| !copy.tombstone));
                let names = all.iter().filter_map(|(name, _)| ObjectStore::named(name));
                let parts = Vec::from_iter(names.filter(|it| it.born == born).filter_map(place_of));
                if parts.first().is_none_or(|(.., count)| parts.len() < *count as usize) {
                    lost.push(group);
                }
            }
            Ok(lost)
        });
        lost.await.inspect(|_| *verified = now)
    }

    /// The inodes that a change affects.
    fn inodes_of(&self, item: &Item) -> impl Iterator<Item = Ino> {
        let (ino, names) = match item {
            Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => (*ino, &[][..]),
            Item::DirNames { dir, names } => (*dir, &names[..]),
            Item::DirAll { dir } | Item::Undelegate { dir } => (*dir, &[][..]),
        };
        let named = names.iter().filter_map(|name| self.server.named(ino, name));
        named.collect::<Vec<_>>().into_iter().chain([ino])
    }

    /// The groups whose records have to be written.
    async fn stale_groups(&self, scan: Scan) -> Result<BTreeSet<u64>> {
        let me = self.clone();
        let scanned = self.server.spawn_blocking(async move {
            let (mut after, mut parts) = (String::new(), Vec::new());
            loop {
                let page = me.replicas.table.page(&after)?;
                let Some((last, _)) = page.last() else { break };
                after.clone_from(last);
                let live = page.iter().filter(|(_, all)| all.values().any(|copy| !copy.tombstone));
                let names = live.filter_map(|(name, _)| ObjectStore::named(name));
                parts.extend(names.filter(|name| place_of(*name).is_some()));
            }
            let interrupted = me.records.load(&parts);
            me.server.store.index_names()?;
            let recent_since = me.server.clock.wall().seconds - RECENT_S;
            let (known, mut stale) = (me.records.newest.lock().clone(), interrupted);
            stale.extend(known.keys().filter(|_| scan == Scan::All));
            me.server.store.each_row(&mut |row| {
                if let Ok(Row::Inode(row)) = row {
                    let group = row.attr.ino.0 / GROUP;
                    if row.attr.ctime.seconds >= recent_since || !known.contains_key(&group) {
                        stale.insert(group);
                    }
                }
            })?;
            Ok(stale)
        });
        scanned.await.map_err(|_| FsError::new(Code::Io, "the metadata scan was interrupted"))?
    }

    async fn record(&self, group: u64) -> Result<()> {
        let me = self.clone();
        let packed = self.server.spawn_blocking(async move {
            let mut rows = rows_of(&*me.server.store, me.server.cookie_key(), group)?;
            rows.numbers.insert(EPOCH.into(), me.server.leader_epoch.into());
            Ok::<_, FsError>(metadata::pack(&rows))
        });
        let cut = |_| FsError::new(Code::Io, "the metadata read was interrupted");
        let packed = packed.await.map_err(cut)??;
        let born = self.replicas.next_version().await?;
        let parts: Vec<_> = packed.chunks(STRIPE_UNIT as usize).map(<[u8]>::to_vec).collect();
        for (part, bytes) in parts.iter().enumerate() {
            let n = (parts.len() as u32) << 16 | part as u32;
            let name = ObjectName { ino: Ino(RECORDS + group), born, n };
            self.replicas.write(name, born, bytes.clone().into()).await?;
        }
        self.records.note_complete(group, born);
        Ok(())
    }
}

#[test]
fn record_is_obsolete_when_its_group_has_a_newer_one() {
    let name = |ino, born| ObjectName { ino: Ino(ino), born, n: (3 << 16) | 2 };
    assert_eq!(place_of(name(RECORDS + 7, 1)), Some((7, 2, 3)));
    assert_eq!((place_of(name(7, 1)), place_of(name(END, 1))), (None, None));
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
