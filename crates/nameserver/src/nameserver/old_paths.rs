//! Finds what a live path was at a point.
//!
//! A directory is followed by its identity, so its history survives a rename. Where that fails, for
//! example after a tree was removed and created again, the rest of the path is looked up by name.

use super::catalog::Tables;
use super::resolve::{self, Context};
use super::views::{demand_old_dir, demand_old_path};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::At;
use crate::storage::metadata::records::{Anchor, Point};
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};

/// A path from the root of the file system, which need not exist.
#[derive(Clone, Debug)]
pub struct Location {
    /// Its components.
    pub names: Vec<Name>,
    /// The root, and the live directory that each further component leads to, as far as they exist.
    pub dirs: Vec<Attr>,
    /// The user who has named the path in a request.
    pub named_by: Option<u32>,
}

/// The components of a path, joined by `/`.
pub fn joined(names: &[Name]) -> Vec<u8> {
    names.iter().map(Name::as_bytes).collect::<Vec<_>>().join(&b'/')
}

/// The inverse of [`joined`]. Fails with `Invalid`.
pub fn split(path: &[u8]) -> Result<Vec<Name>> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(Name::new).collect()
}

/// The attributes of a directory that has not been removed.
pub fn live_dir(store: &dyn Read, dir: Ino) -> Result<Option<Attr>> {
    Ok(store.inode(dir)?.map(|row| row.attr).filter(|attr| attr.nlink > 0))
}

impl Location {
    /// The location of a live directory. Scans its ancestors. Fails with `Stale`.
    pub fn of_dir(store: &dyn Read, dir: Ino) -> Result<Location> {
        let (mut names, mut dirs) = (Vec::new(), vec![resolve::attr(store, Ino::ROOT)?]);
        for ino in resolve::lineage(store, dir)?.into_iter().rev().filter(|ino| *ino != Ino::ROOT) {
            let entry =
                resolve::find_entry(store, dirs[names.len()].ino, |entry| entry.ino == ino)?;
            names.push(entry.ok_or_else(|| resolve::stale(dir))?.name);
            dirs.push(resolve::attr(store, ino)?);
        }
        match dirs[names.len()].ino == dir {
            true => Ok(Location { names, dirs, named_by: None }),
            false => Err(resolve::stale(dir)),
        }
    }

    /// The location of a path from the caller's root. Fails with `AccessDenied`.
    pub fn of_path(cx: &Context<'_>, store: &dyn Read, path: &[Name]) -> Result<Location> {
        let mut location = Location::of_dir(store, cx.who.reach.root)?;
        for name in path {
            if let Some(dir) = location.dir() {
                let found = resolve::lookup(cx, store, dir.ino, name)?;
                location.dirs.extend(found.filter(|attr| attr.kind == Kind::Directory));
            }
            location.names.push(name.clone());
        }
        Ok(Location { named_by: Some(cx.who.uid), ..location })
    }

    /// Where an anchor is now: at its directory, or after that was removed, at its path.
    pub fn of_anchor(store: &dyn Read, key: &[u8; 16], anchor: &Anchor) -> Result<Location> {
        if live_dir(store, Ino(anchor.dir))?.is_some() {
            return Location::of_dir(store, Ino(anchor.dir));
        }
        let cx = Context { who: &Credentials::root(), cookie_key: key };
        Ok(Location { named_by: None, ..Location::of_path(&cx, store, &split(&anchor.path)?)? })
    }

    /// The live directory at this location.
    pub fn dir(&self) -> Option<&Attr> {
        self.dirs.get(self.names.len())
    }

    /// An anchor for the live directory. Fails with `NotFound` or, for a file, `NotDirectory`.
    pub fn anchor(&self, store: &dyn Read, key: &[u8; 16]) -> Result<Anchor> {
        if let Some(dir) = self.dir() {
            return Ok(Anchor { dir: dir.ino.0, owner: dir.uid, path: joined(&self.names) });
        }
        let depth = self.dirs.len() - 1;
        Err(match resolve::entry(key, store, self.dirs[depth].ino, &self.names[depth])? {
            Some(_) => FsError::new(Code::NotDirectory, "it is not a directory"),
            None => FsError::new(Code::NotFound, "the directory does not exist"),
        })
    }

    /// The number of components that lead to the anchor, if it is on this path.
    pub fn depth_of(&self, store: &dyn Read, anchor: &Anchor) -> Result<Option<usize>> {
        if let Some(depth) = self.dirs.iter().position(|dir| dir.ino.0 == anchor.dir) {
            return Ok(Some(depth));
        }
        let path = split(&anchor.path)?;
        // Another user's new directory does not inherit snapshots, but does not hide them either.
        let is_claimed = self.named_by.is_some_and(|uid| uid == anchor.owner || uid == 0);
        let is_heir = self.names.starts_with(&path)
            && (is_claimed || self.dirs.get(path.len()).is_none_or(|dir| dir.uid == anchor.owner))
            && live_dir(store, Ino(anchor.dir))?.is_none();
        Ok(is_heir.then_some(path.len()))
    }

    /// Whether the anchor is exactly here.
    pub fn has(&self, store: &dyn Read, anchor: &Anchor) -> Result<bool> {
        Ok(self.depth_of(store, anchor)? == Some(self.names.len()))
    }

    /// What was here at a point. Fails with `AccessDenied` if the caller could not have reached it.
    pub fn find(&self, cx: &Context<'_>, at: &At<'_>, point: &Point) -> Result<Option<Attr>> {
        let anchor = point.snapshot.as_ref().map(|snapshot| &snapshot.anchor);
        let anchored = anchor.map(|anchor| self.depth_of(at.store, anchor)).transpose()?.flatten();
        for depth in (0..=self.names.len()).rev() {
            let start = match self.dirs.get(depth) {
                _ if anchored == Some(depth) => point.scope(),
                Some(dir) if was_in(at, point, dir.ino)? => dir.ino,
                _ => continue,
            };
            return descend(cx, at, start, &self.names[depth..]);
        }
        Ok(None)
    }

    /// The snapshots that retain this location, with what it was in each. Of several with one name,
    /// only that of the nearest directory counts.
    pub fn snapshots(
        &self,
        (cx, store): (&Context<'_>, &dyn Read),
        candidates: Vec<(u64, Point)>,
    ) -> Result<Vec<(u64, Point, Attr)>> {
        let mut nearest = std::collections::BTreeMap::new();
        for (id, point) in candidates {
            let Some(snapshot) = point.snapshot.clone() else { continue };
            let found = match self.find(cx, &At { store, point: id }, &point) {
                Ok(Some(found)) => found,
                Err(error) if !is_hidden(&error) => return Err(error),
                _ => continue,
            };
            let depth = self.depth_of(store, &snapshot.anchor)?;
            if nearest.get(&snapshot.name).is_none_or(|(other, _)| *other <= depth) {
                nearest.insert(snapshot.name, (depth, (id, point, found)));
            }
        }
        Ok(nearest.into_values().map(|(_, found)| found).collect())
    }
}

/// Whether an error only means that the caller does not get to see an old path.
pub fn is_hidden(error: &FsError) -> bool {
    matches!(error.code, Code::AccessDenied | Code::Stale)
}

/// The points of the snapshots of this name, or of all snapshots.
pub fn snapshots_named(tables: &Tables, name: Option<&[u8]>) -> Vec<(u64, Point)> {
    let named = tables
        .snapshots()
        .filter(|(_, _, snapshot)| name.is_none_or(|name| snapshot.name.as_bytes() == name));
    named.map(|(id, point, _)| (id, point.clone())).collect()
}

/// Whether a directory was in the part of the tree that a point retains.
fn was_in(at: &At<'_>, point: &Point, dir: Ino) -> Result<bool> {
    if dir.0 >= point.next_ino || live_dir(at, dir)?.is_none() {
        return Ok(false);
    }
    if point.snapshot.is_none() {
        return Ok(true);
    }
    // Outside a snapshot, rows can have later values. Its own entries are reliable.
    let lineage = resolve::lineage(at, dir)?;
    let Some(top) = lineage.iter().position(|dir| *dir == point.scope()) else { return Ok(false) };
    for pair in lineage[..=top].windows(2).rev() {
        if resolve::find_entry(at, pair[1], |entry| entry.ino == pair[0])?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn descend(cx: &Context<'_>, at: &At<'_>, start: Ino, names: &[Name]) -> Result<Option<Attr>> {
    let (mut found, mut parent) = (resolve::attr(at, start)?, None);
    for name in names {
        if found.kind != Kind::Directory {
            return Ok(None);
        }
        let Some(entry) = resolve::entry(cx.cookie_key, at, found.ino, name)? else {
            return demand_old_path(cx, at, found.ino).map(|()| None);
        };
        (parent, found) = (Some(found.ino), resolve::attr(at, entry.ino)?);
    }
    match parent {
        Some(dir) => demand_old_path(cx, at, dir)?,
        None => demand_old_dir(cx, at, start)?,
    }
    Ok(Some(found).filter(|found| found.nlink > 0))
}
