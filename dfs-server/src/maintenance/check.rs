//! `fsck` and `scrub` (`dfs_core::fsck`): all rows of one snapshot, then the objects they refer to.

pub use super::contents::{Contents, Found};
use super::repair::repair;
use super::storage::Storage;
use crate::nameserver::NameServer;
use crate::nameserver::old_paths::joined;
use crate::nameserver::snapshot::Snapshot;
use crate::nameserver::timeline::{each_past_stripe, each_stripe_of_snapshots, trash};
use crate::paths;
use crate::storage::metadata::{MetaStore, Row, Stripe};
use crate::storage::objects::Depth;
use dfs_core::extent::Source;
use dfs_core::fsck::{CheckOutcome, Inconsistency, ObjectUse, Tree};
use dfs_core::history::view::{Numbered, in_view, numbered, original, snapshots_dir};
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[deprecated]
#[doc(hidden)]
pub type Wish = Options;

#[deprecated = "use `add_paths`"]
#[doc(hidden)]
pub fn named(store: &dyn MetaStore, damages: Vec<Inconsistency>) -> Result<Vec<Found>> {
    let mut found: Vec<Found> = damages.into_iter().map(Found::from).collect();
    add_paths(store, &mut found)?;
    Ok(found)
}

/// The options of a check.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Read all file data.
    pub data: bool,
    /// Repair the tree where that loses nothing. Only one check at a time may do so, because a
    /// count is corrected by the difference that the check saw.
    pub repair: bool,
    /// Rewrite corrupt replicas from intact ones.
    pub repair_replicas: bool,
    /// Most bytes of file data to read per second; 0: no limit.
    pub rate: u64,
}

/// A check of a running server.
pub struct Check {
    snapshot: Snapshot,
    options: Options,
    /// Findings in the metadata, which are reported first.
    first: Option<Vec<Found>>,
    /// The check of the objects.
    pub contents: Contents,
    /// Number of inodes.
    pub inodes: u64,
    has_unreadable_rows: bool,
}

impl Check {
    /// Reads a snapshot of the tree without blocking clients.
    pub async fn begin(
        server: &Arc<NameServer>,
        storage: Storage,
        options: Options,
    ) -> Result<Check> {
        let read = if options.data { read_rows_with_history } else { read_rows };
        let (snapshot, (checked, mut first)) = server.snapshot(read).await?;
        let has_unreadable_rows = !first.is_empty();
        // An unreadable inode looks like a name without one, which a repair would remove.
        let options = Options { repair: options.repair && !has_unreadable_rows, ..options };
        let mut damages = checked.damages;
        for ino in checked.removed {
            if server.references.is_forgotten(ino).await? {
                damages.push(Inconsistency::Removed { ino });
            }
        }
        // Repairs of names change counts, which must be right by then.
        let is_count = |damage: &Inconsistency| {
            matches!(damage, Inconsistency::Links { .. } | Inconsistency::Entries { .. })
        };
        damages.sort_by_key(|damage| !is_count(damage));
        first.extend(damages.into_iter().map(Found::from));
        let depth = if options.data { Depth::Content } else { Depth::Footers };
        let mut contents = Contents::new(storage, depth, checked.uses, options.rate);
        contents.repairs_replicas = options.repair_replicas;
        let (first, inodes) = (Some(first), checked.inodes);
        Ok(Check { snapshot, options, first, contents, inodes, has_unreadable_rows })
    }

    /// Whether the findings include metadata that cannot be read.
    pub fn has_unreadable_rows(&self) -> bool {
        self.has_unreadable_rows
    }

    /// Checks some more and returns the findings; `None` at the end. Blocks on the disk.
    pub async fn next(&mut self) -> Result<Option<Vec<Found>>> {
        let server = &self.snapshot.server;
        let mut found = match self.first.take() {
            Some(first) => first,
            None => match self.contents.next().await? {
                Some(found) => found,
                None => return Ok(None),
            },
        };
        add_paths(&*server.store, &mut found)?;
        if self.options.repair {
            for found in found.iter_mut().filter(|found| !found.is_in_history()) {
                let Some(damage) = &found.damage else { continue };
                match repair(server, damage).await {
                    Ok(done) => found.repaired = done,
                    Err(error) => found.what += &format!("; not repaired: {error}"),
                }
            }
        }
        Ok(Some(found))
    }
}

/// Reads all rows. The second result lists the unreadable ones. Fails with `Io` if the store cannot
/// be scanned.
pub fn read_rows(store: &dyn MetaStore) -> Result<(CheckOutcome, Vec<Found>)> {
    let (mut tree, mut unreadable) = (Tree::default(), Vec::new());
    store.each_row(&mut |row| match row {
        Ok(Row::Inode(row)) => tree.inode(&row.attr, row.unit),
        Ok(Row::Name(entry)) => tree.name(entry.dir, entry.name, entry.ino, entry.kind),
        Ok(Row::Stripe(ino, index, extents)) => tree.stripe(ino, index, &extents),
        Err(error) => unreadable.push(Found { what: error.message, ..Found::default() }),
    })?;
    let mut checked = tree.finish();
    let scanned = each_stripe_of_snapshots(store, |ino, extents| {
        // `add_paths` recognizes this number.
        checked.uses.extend(uses_in(snapshots_dir(ino).unwrap_or(ino), &extents));
    });
    unreadable.extend(scanned.err().map(|error| Found { what: error.message, ..Found::default() }));
    checked.uses.sort_unstable();
    Ok((checked, unreadable))
}

/// Like [`read_rows`], and with the data that only the trash and time travel have.
pub(super) fn read_rows_with_history(store: &dyn MetaStore) -> Result<(CheckOutcome, Vec<Found>)> {
    let ((mut checked, mut unreadable), mut past) = (read_rows(store)?, BTreeSet::new());
    let in_object = |used: &ObjectUse| Range::of_len(used.offset, used.range.len());
    let is_new = |used: &ObjectUse| {
        let first = checked.uses.partition_point(|other| other.object < used.object);
        let mut others = checked.uses[first..].iter().take_while(|it| it.object == used.object);
        !others.any(|other| in_object(other).covers(in_object(used)))
    };
    let scanned = each_past_stripe(store, |ino, extents| {
        // `Found::is_in_history` recognizes this number.
        past.extend(uses_in(in_view(1, ino).unwrap_or(ino), &extents).filter(is_new));
    });
    if let Err(error) = scanned
        && unreadable.is_empty()
    {
        unreadable.push(Found { what: error.message, ..Found::default() });
    }
    checked.uses.extend(past);
    checked.uses.sort_unstable();
    Ok((checked, unreadable))
}

fn uses_in(ino: Ino, extents: &Stripe) -> impl Iterator<Item = ObjectUse> {
    extents.iter().filter_map(move |extent| {
        let Source::Object(object, offset) = extent.source else { return None };
        Some(ObjectUse { object, ino, offset, range: extent.range })
    })
}

/// Fills in the path of each finding. Scans all names unless no finding concerns an inode.
pub fn add_paths(store: &dyn MetaStore, found: &mut [Found]) -> Result<()> {
    for found in found.iter_mut() {
        if let Some(Numbered::Snapshots(ino)) = found.ino.map(numbered) {
            found.ino = Some(ino);
            found.what.insert_str(0, "in a snapshot: ");
        } else if found.is_in_history() {
            found.what.insert_str(0, "in the trash or an earlier version: ");
        }
    }
    let inos: BTreeSet<Ino> = found.iter().filter_map(|found| found.ino.map(original)).collect();
    let paths = paths_of(store, inos.clone())?;
    let nameless = inos.into_iter().filter(|ino| !paths.contains_key(ino));
    // A corrupt record of the trash is a finding of its own.
    let removed = trash::paths_of(store, nameless).unwrap_or_default().into_iter();
    let removed: BTreeMap<_, _> = removed.map(|(ino, names)| (ino, joined(&names))).collect();
    for found in found {
        let Some(ino) = found.ino.map(original) else { continue };
        let in_trash = removed.get(&ino).filter(|_| found.is_in_history());
        found.path = paths.get(&ino).or(in_trash).cloned();
    }
    Ok(())
}

/// One path, relative to the root, for each inode that has any.
pub fn paths_of(store: &dyn MetaStore, inos: BTreeSet<Ino>) -> Result<BTreeMap<Ino, Vec<u8>>> {
    if inos.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found = paths::paths_to(store, inos, Ino::ROOT)?.into_iter();
    Ok(found.map(|(ino, names)| (ino, paths::Place::Path(names).path())).collect())
}
