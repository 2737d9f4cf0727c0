//! Finds the inodes of an old tree that have another name in the live one, so that a restore can
//! rename them back.

use super::compare::{Trees, is_dir};
use crate::nameserver::resolve;
use dfs_core::access::{self, EXEC, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// A live entry that belongs elsewhere.
pub(super) struct MisplacedEntry {
    pub ino: Ino,
    pub dir: Ino,
    /// Its path from the restored directory.
    pub path: Vec<Name>,
}

/// The result of a comparison of two trees.
#[derive(Default)]
pub(super) struct Moves {
    /// Deepest first, so that moving one leaves the paths of the rest intact.
    pub misplaced: Vec<MisplacedEntry>,
    /// Inodes whose old name the caller cannot restore. They keep their present one.
    pub spared: HashSet<Ino>,
}

/// A live directory that the caller can search from the restored one.
struct Listing {
    path: Vec<Name>,
    names: HashMap<Ino, Name>,
}

struct Survey<'a> {
    trees: Trees<'a>,
    root: Ino,
    listings: HashMap<Ino, Option<Listing>>,
}

/// Compares everything below an old and a live directory.
pub(super) fn find(trees: Trees<'_>, old: &Attr, live: &Attr) -> Result<Moves> {
    let mut survey = Survey { trees, root: live.ino, listings: HashMap::new() };
    let can_move = resolve::permits(trees.cx, trees.live, live, WRITE | EXEC)?;
    let (mut moves, mut dirs) = (Moves::default(), vec![(old.ino, Some(live.ino), true)]);
    while let Some((dir, partner, is_dir_restored)) = dirs.pop() {
        let live_dir = partner.map(|dir| resolve::attr(trees.live, dir)).transpose()?;
        let present = partner.map(|dir| resolve::all_entries(trees.live, dir)).transpose()?;
        let present: HashMap<_, _> =
            present.into_iter().flatten().map(|entry| (entry.name, entry.ino)).collect();
        for entry in resolve::all_entries(&trees.old, dir)? {
            let mut partner = present.get(&entry.name).copied();
            if partner == Some(entry.ino) && entry.kind != Kind::Directory {
                continue;
            }
            let old = resolve::attr(&trees.old, entry.ino)?;
            let mut is_restored = is_dir_restored && trees.may_copy(&old)?;
            if let Some(now) = trees.linked(old.ino)?.filter(|_| partner != Some(old.ino)) {
                let taken = partner.map(|ino| trees.linked(ino)).transpose()?.flatten();
                if !is_restored || !trees.may_change_name(live_dir.as_ref(), taken.as_ref())? {
                    moves.spared.insert(old.ino);
                } else if can_move && let Some(found) = survey.locate(&old, &now)? {
                    moves.misplaced.push(found);
                    partner = Some(old.ino);
                }
            }
            if is_dir(&old) {
                let live =
                    partner.map(|ino| trees.linked(ino)).transpose()?.flatten().filter(is_dir);
                is_restored &=
                    live.as_ref().map_or(Ok(true), |it| trees.may_enter(Some(&old), it))?;
                dirs.push((old.ino, live.map(|live| live.ino), is_restored));
            }
        }
    }
    moves.misplaced.sort_by_key(|found| Reverse(found.path.len()));
    Ok(moves)
}

impl Survey<'_> {
    /// The only name of an inode, if that is below the restored directory and the caller may move it.
    fn locate(&mut self, old: &Attr, now: &Attr) -> Result<Option<MisplacedEntry>> {
        let Trees { cx, live, .. } = self.trees;
        if now.ino == self.root || !is_dir(now) && (old.nlink, now.nlink) != (1, 1) {
            return Ok(None);
        }
        let Some(listing) = self.listing(now.parent)? else { return Ok(None) };
        let Some(name) = listing.names.get(&now.ino) else { return Ok(None) };
        let path = [&listing.path[..], std::slice::from_ref(name)].concat();
        let dir = resolve::attr(live, now.parent)?;
        let may_move = resolve::permits(cx, live, &dir, WRITE)?
            && access::may_remove_entry(cx.who, &dir, now)
            && (!is_dir(now) || resolve::permits(cx, live, now, WRITE)?);
        Ok(may_move.then_some(MisplacedEntry { ino: now.ino, dir: dir.ino, path }))
    }

    fn listing(&mut self, dir: Ino) -> Result<Option<&Listing>> {
        if !self.listings.contains_key(&dir) {
            let lineage = resolve::lineage(self.trees.live, dir)?;
            let inside = lineage.iter().position(|dir| *dir == self.root).map_or(0, |at| at + 1);
            for dir in lineage[..inside].iter().rev() {
                if !self.listings.contains_key(dir) {
                    let listing = self.read(*dir)?;
                    self.listings.insert(*dir, listing);
                }
            }
        }
        Ok(self.listings.entry(dir).or_default().as_ref())
    }

    /// Lists a directory whose parent has been listed.
    fn read(&self, dir: Ino) -> Result<Option<Listing>> {
        let Trees { cx, live, .. } = self.trees;
        let attr = resolve::attr(live, dir)?;
        let below_parent = || {
            let parent = self.listings.get(&attr.parent)?.as_ref()?;
            Some([&parent.path[..], std::slice::from_ref(parent.names.get(&dir)?)].concat())
        };
        let path = if dir == self.root { Some(Vec::new()) } else { below_parent() };
        let (Some(path), true) = (path, resolve::permits(cx, live, &attr, EXEC)?) else {
            return Ok(None);
        };
        let entries = resolve::all_entries(live, dir)?.into_iter();
        Ok(Some(Listing { path, names: entries.map(|entry| (entry.ino, entry.name)).collect() }))
    }
}
