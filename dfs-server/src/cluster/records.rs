//! Names in the file stores: what the metadata says of each file is there, too, at most half a minute old, so that lost
//! metadata can be made anew (`rebuild`). Small contents are part of it.
//!
//! The rows of neighbouring inodes are one object, in the form that the log of the metadata has (`metastore::pack`),
//! cut into parts if it is long. A newer one of the same inodes takes its place.

use super::Cluster;
use crate::metastore::{self, Batch, Read, Row};
use dfs_core::extent::ObjectName;
use dfs_core::hub::Item;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Inode numbers from here on are those of records: no inode has one.
pub(super) const RECORDS: u64 = 1 << 61;
const END: u64 = 1 << 62;
/// Inodes whose rows are together.
pub(super) const GROUP: u64 = 64;
/// How often what has changed is written.
const EVERY: Duration = Duration::from_secs(20);
/// A new leader writes again what was changed so lately: the last one may not have done it.
const LATELY: i64 = 3600;

/// The number of each group's newest record.
#[derive(Default)]
pub struct Records(Mutex<BTreeMap<u64, u64>>);

/// The group and the place of a record: which part it is, and of how many.
pub fn place_of(name: ObjectName) -> Option<(u64, u32, u32)> {
    let group = name.ino.0.checked_sub(RECORDS).filter(|_| name.ino.0 < END)?;
    Some((group, name.n & 0xffff, name.n >> 16))
}

impl Records {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it is a record that a newer one has replaced; none: it is no record.
    pub fn is_old(&self, name: ObjectName) -> Option<bool> {
        let (group, ..) = place_of(name)?;
        Some(self.lock().get(&group).is_some_and(|newest| name.born < *newest))
    }

    /// There is one of a group with this number.
    fn saw(&self, group: u64, born: u64) {
        let mut newest = self.lock();
        let newest = newest.entry(group).or_default();
        *newest = born.max(*newest);
    }
}

/// All rows about the inodes of a group.
fn rows_of(store: &dyn Read, cookie_key: [u8; 16], group: u64) -> Result<Batch> {
    let mut batch = Batch::default();
    for ino in (group * GROUP..(group + 1) * GROUP).map(Ino) {
        let Some(row) = store.inode(ino)? else { continue };
        if row.attr.has_xattrs {
            let xattrs = store.xattrs(ino)?.into_iter();
            batch.xattrs.extend(xattrs.map(|(name, value)| ((ino, name), Some(value))));
        }
        let stripes = store.stripes(ino, 0, u64::MAX)?.into_iter();
        batch.stripes.extend(stripes.map(|(index, stripe)| ((ino, index), Some(stripe))));
        let names = store.names_of(ino)?.into_iter();
        batch.dentries.extend(names.map(|name| ((name.dir, name.cookie), Some(name))));
        batch.inodes.insert(ino, Some(row));
    }
    metastore::note_key(&mut batch, cookie_key);
    Ok(batch)
}

impl Cluster {
    /// Writes records of what changes until the process ends.
    pub async fn keep_records(self: Arc<Self>) {
        let (mut changes, mut all) = (self.server.changes.listen(), true);
        let mut groups = BTreeSet::new();
        loop {
            let until = Instant::now() + EVERY;
            while let Ok(told) = timeout_at(until, changes.next()).await {
                match told {
                    Some(told) => told.iter().flat_map(|told| told.iter()).for_each(|item| {
                        groups.extend(self.inodes_of(item).map(|ino| ino.0 / GROUP));
                    }),
                    None => (changes, all) = (self.server.changes.listen(), true),
                }
            }
            if self.is_ready().is_err() {
                continue;
            }
            let written = async {
                if all {
                    groups.extend(self.stale_groups().await?);
                    all = false;
                }
                while let Some(group) = groups.first().copied() {
                    self.record(group).await?;
                    groups.remove(&group);
                }
                Ok(())
            };
            match written.await {
                Ok(()) => {}
                Err(FsError { code: Code::Grace(_), .. }) => {}
                Err(error) => tracing::warn!(%error, "names are not in the file stores yet"),
            }
        }
    }

    /// Inodes that a change was about.
    fn inodes_of(&self, item: &Item) -> impl Iterator<Item = Ino> {
        let (ino, names) = match item {
            Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => (*ino, &[][..]),
            Item::DirNames { dir, names } => (*dir, &names[..]),
            Item::DirAll { dir } | Item::Undelegate { dir } => (*dir, &[][..]),
        };
        let named = names.iter().filter_map(|name| self.server.named(ino, name));
        named.collect::<Vec<_>>().into_iter().chain([ino])
    }

    /// Groups without a record, and those that were changed lately.
    async fn stale_groups(self: &Arc<Self>) -> Result<BTreeSet<u64>> {
        let me = self.clone();
        let looked = self.server.beside(async move {
            let mut after = String::new();
            loop {
                let page = me.table.page(&after)?;
                let Some((last, _)) = page.last() else { break };
                after.clone_from(last);
                for (name, _) in &page {
                    let name = crate::filestore::ObjectStore::named(name);
                    if let Some((name, (group, ..))) = name.and_then(|n| Some((n, place_of(n)?))) {
                        me.records.saw(group, name.born);
                    }
                }
            }
            me.server.store.index_names()?;
            let lately = me.server.clock.wall().seconds - LATELY;
            let (known, mut stale) = (me.records.lock().clone(), BTreeSet::new());
            me.server.store.each_row(&mut |row| {
                if let Ok(Row::Inode(row)) = row {
                    let group = row.attr.ino.0 / GROUP;
                    if row.attr.ctime.seconds >= lately || !known.contains_key(&group) {
                        stale.insert(group);
                    }
                }
            })?;
            Ok(stale)
        });
        looked.await.map_err(|_| FsError::new(Code::Io, "the metadata was not read"))?
    }

    async fn record(self: &Arc<Self>, group: u64) -> Result<()> {
        let me = self.clone();
        let packed = self.server.beside(async move {
            let rows = rows_of(&*me.server.store, me.server.cookie_key(), group)?;
            Ok::<_, FsError>(metastore::pack(&rows))
        });
        let cut = |_| FsError::new(Code::Io, "the metadata was not read");
        let packed = packed.await.map_err(cut)??;
        let born = self.number().await?;
        let parts: Vec<_> = packed.chunks(STRIPE_UNIT as usize).map(<[u8]>::to_vec).collect();
        for (part, bytes) in parts.iter().enumerate() {
            let n = (parts.len() as u32) << 16 | part as u32;
            let name = ObjectName { ino: Ino(RECORDS + group), born, n };
            self.write(name, born, bytes.clone().into()).await?;
        }
        self.records.saw(group, born);
        Ok(())
    }
}

#[test]
fn record_is_old_when_a_newer_one_of_its_inodes_is_there() {
    let name = |ino, born| ObjectName { ino: Ino(ino), born, n: (3 << 16) | 2 };
    assert_eq!(place_of(name(RECORDS + 7, 1)), Some((7, 2, 3)));
    assert_eq!((place_of(name(7, 1)), place_of(name(END, 1))), (None, None));
    let records = Records::default();
    records.saw(7, 5);
    records.saw(7, 4);
    let old = |born| records.is_old(name(RECORDS + 7, born));
    assert_eq!((old(4), old(5), old(6)), (Some(true), Some(false), Some(false)));
    assert_eq!(records.is_old(name(RECORDS + 8, 1)), Some(false), "nothing newer is known");
    assert_eq!(records.is_old(name(7, 1)), None);
}
