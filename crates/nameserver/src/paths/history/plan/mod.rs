//! Plans the changes that give live paths an old state. They are ordinary changes with the caller's
//! permissions, and share the stored data.
//!
//! Identity decides: an inode that was renamed is renamed back, and content is written only into the
//! inode that had it. A directory gets its attributes before its entries. Every transaction ends
//! with the final modes and times, so an interrupted restore exposes nothing and can be repeated.

mod files;

use super::attributes::Attributes;
use super::compare::{Trees, is_dir};
use super::moves::{self, MisplacedEntry};
use crate::nameserver::op::Change;
use crate::nameserver::resolve::{self, Context, Place};
use crate::storage::metadata::{Read, records};
use dfs_core::access::Privilege;
use dfs_core::attr::{Attr, SetAttr};
use dfs_core::name::Name;
use dfs_core::quota::Limits;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Bytes of extents and attributes in one transaction.
const BYTES_MAX: u64 = 32 << 20;
const OWNER_ALL: u32 = 0o700;

/// Something to do at a path.
pub(super) enum Task {
    /// The first task for an `old` inode with all below it. The path has the `live` one, if any.
    Start { old: Ino, live: Option<Ino> },
    /// Makes the `live` inode, if any, like the `old` one, if any, with all below it.
    Mirror { old: Option<Ino>, live: Option<Ino> },
    /// Creates an inode that was removed from `dir`, but nothing below it. An interrupted restore
    /// may have made a `copy`.
    Create { old: Ino, dir: Ino, copy: Option<Ino> },
    /// Ends the changes in a directory.
    Finish,
    /// Removes a directory unless something in it was skipped, and `then` restores an old inode.
    Remove { skipped_before: usize, then: Option<Ino> },
    /// Moves an inode into the holding directory.
    Hold(Ino),
    /// Removes the holding directory.
    EndHolding,
}

/// The counts of a restore.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    pub restored: u64,
    pub removed: u64,
    pub skipped: Vec<Vec<Name>>,
    pub purged: u64,
    pub without_owner: u64,
    pub without_permissions: u64,
}

/// The rest of a restore.
#[derive(Default)]
pub(super) struct Plan {
    /// The point that is restored.
    pub point: u64,
    /// Its record; `None` for the trash.
    pub record: Option<records::Point>,
    /// The last one is next.
    pub tasks: Vec<(Vec<Name>, Task)>,
    pub counts: Counts,
    /// The directories that take the place of removed ones with quotas.
    pub quotas: Vec<(Vec<Name>, Limits)>,
    /// The user has named another place for the result.
    is_copy: bool,
    /// Where files with several names were restored first.
    links: HashMap<Ino, Vec<Name>>,
    /// The old inodes that live files stand for, where either has several names.
    kept: HashMap<Ino, Ino>,
    /// The caller's directories whose entries are being restored, outermost first.
    open: Vec<OpenDir>,
    /// Renamed inodes wait here until their old name is free, because renames can form cycles.
    holding: Vec<Name>,
    held: HashSet<Ino>,
    /// By live directory, the names that are in the store but count as gone.
    vacated: HashMap<Ino, HashSet<Name>>,
    spared: HashSet<Ino>,
    /// The results of [`Trees::is_as_restricted`].
    hidden: HashMap<Ino, bool>,
    /// The live directory that is restored in place.
    top: Option<Ino>,
    /// The live directories of other users, by path.
    foreign: HashMap<Vec<Name>, Attr>,
    /// A file gets no permissions for others that the live one lacks.
    pub keeps_private: bool,
}

struct OpenDir {
    path: Vec<Name>,
    /// Its final mode and times.
    last: SetAttr,
    /// The mode that lets the caller work in it, if the final one does not.
    working_mode: Option<u32>,
    /// It needs `last` even if no entry is restored or removed.
    is_changed: bool,
    /// It existed with other attributes.
    differed: bool,
    planned_before: u64,
}

/// The planning of one transaction.
struct Step<'a> {
    trees: Trees<'a>,
    plan: &'a mut Plan,
    changes: Vec<Change>,
    bytes: u64,
}

impl Plan {
    pub fn new(point: u64, tasks: Vec<(Vec<Name>, Task)>, is_copy: bool) -> Plan {
        Plan { point, tasks, is_copy, ..Plan::default() }
    }

    /// The changes of the next transaction, about `count` at most; none at the end.
    pub fn next(
        &mut self,
        cx: &Context<'_>,
        store: &dyn Read,
        count: usize,
    ) -> Result<Vec<Change>> {
        let changes = self.open.iter().filter_map(OpenDir::opening).collect();
        let record = self.record.clone();
        let trees = Trees { point: record.as_ref(), ..Trees::new(cx, store, self.point) };
        let mut step = Step { trees, plan: self, changes, bytes: 0 };
        let limit = step.changes.len() + count;
        while step.changes.len() < limit
            && step.bytes < BYTES_MAX
            && let Some((path, task)) = step.plan.tasks.pop()
        {
            step.run(path, task)?;
        }
        let mut changes = step.changes;
        changes.extend(self.open.iter().rev().map(OpenDir::closing));
        Ok(changes)
    }

    fn planned(&self) -> u64 {
        self.counts.restored + self.counts.removed
    }

    fn held_path(&self, ino: Ino) -> Result<Place> {
        Ok(Place::Path(below(&self.holding, Name::new(ino.to_string().as_bytes())?)))
    }
}

impl OpenDir {
    fn opening(&self) -> Option<Change> {
        self.working_mode.map(|mode| set_mode(&self.path, mode))
    }

    fn closing(&self) -> Change {
        Change::Set { place: Place::Path(self.path.clone()), set: self.last }
    }
}

fn set_mode(path: &[Name], mode: u32) -> Change {
    let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
    Change::Set { place: Place::Path(path.to_vec()), set }
}

fn below(dir: &[Name], name: Name) -> Vec<Name> {
    [dir, &[name]].concat()
}

impl Step<'_> {
    fn run(&mut self, path: Vec<Name>, task: Task) -> Result<()> {
        let trees = self.trees;
        let live_attr = |ino: Option<Ino>| ino.map_or(Ok(None), |ino| trees.linked(ino));
        match task {
            Task::Start { old, live } => {
                self.start(path, resolve::attr(&trees.old, old)?, live_attr(live)?)
            }
            Task::Mirror { old, live } => {
                let old = old.map(|ino| resolve::attr(&trees.old, ino)).transpose()?;
                self.mirror(path, old, live_attr(live)?)
            }
            Task::Create { old, dir, copy } => self.undelete(path, old, dir, live_attr(copy)?),
            Task::Finish => {
                let planned = self.plan.planned();
                let Some(dir) = self.plan.open.pop_if(|dir| dir.path == path) else {
                    return Ok(());
                };
                let has_changes = planned != dir.planned_before;
                self.changes.extend((has_changes || dir.is_changed).then(|| dir.closing()));
                self.plan.counts.restored += u64::from(dir.differed && !has_changes);
                Ok(())
            }
            Task::Remove { skipped_before, then } => {
                if self.plan.counts.skipped.len() > skipped_before {
                    return if then.is_some() { self.skip(path) } else { Ok(()) };
                }
                self.plan.counts.removed += 1;
                self.remove(path, then)
            }
            Task::Hold(ino) => {
                let (from, to) = (Place::Path(path), self.plan.held_path(ino)?);
                self.changes.push(Change::Move { from, to, noreplace: true });
                Ok(())
            }
            Task::EndHolding if self.plan.held.is_empty() => self.remove(path, None),
            Task::EndHolding => self.skip(path),
        }
    }

    fn skip(&mut self, path: Vec<Name>) -> Result<()> {
        self.plan.counts.skipped.push(path);
        Ok(())
    }

    /// Removes a name, and `then` restores an old inode under it in the same transaction.
    fn remove(&mut self, path: Vec<Name>, then: Option<Ino>) -> Result<()> {
        self.changes.push(Change::Remove { place: Place::Path(path.clone()) });
        self.run(path, Task::Mirror { old: then, live: None })
    }

    /// See [`Trees::may_copy`]. The first name of a file decides for all.
    fn may_copy(&self, old: &Attr) -> Result<bool> {
        Ok(self.plan.links.contains_key(&old.ino) || self.trees.may_copy(old)?)
    }

    /// See [`Trees::may_change_name`].
    fn may_change_name(&self, path: &[Name], live: Option<&Attr>) -> Result<bool> {
        let dir = path.split_last().and_then(|(_, dir)| self.plan.foreign.get(dir));
        self.trees.may_change_name(dir, live)
    }

    /// Whether an inode from `old_dir` is as hidden at `path` as it was.
    fn stays_hidden(&mut self, old_dir: Ino, path: &[Name]) -> Result<bool> {
        let Some((_, dir)) = path.split_last().filter(|_| !self.plan.is_copy) else {
            return Ok(true);
        };
        if !self.plan.hidden.contains_key(&old_dir) {
            self.plan.hidden.insert(old_dir, self.trees.is_as_restricted(old_dir, dir)?);
        }
        Ok(self.plan.hidden[&old_dir])
    }

    fn start(&mut self, path: Vec<Name>, mut old: Attr, live: Option<Attr>) -> Result<()> {
        if let Some(live) = live.as_ref().filter(|_| self.plan.keeps_private) {
            old.mode &= live.mode | !0o077;
        }
        // A directory that was moved is where its users want it.
        let is_same_dir = is_dir(&old) && live.as_ref().is_some_and(|live| live.ino == old.ino);
        if !self.may_copy(&old)? || !is_same_dir && !self.stays_hidden(old.parent, &path)? {
            return self.skip(path);
        }
        let Some(live) = live.clone().filter(|live| is_dir(&old) && is_dir(live)) else {
            return self.mirror(path, Some(old), live);
        };
        if !self.trees.may_enter(Some(&old), &live)? {
            return self.skip(path);
        }
        let moves::Moves { misplaced, spared } = moves::find(self.trees, &old, &live)?;
        (self.plan.spared, self.plan.top) = (spared, Some(live.ino));
        if misplaced.is_empty() {
            return self.enter(path, &old, Some(&live), None);
        }
        // No earlier restore has left this name, because that would have changed the version.
        let name = Name::new(format!(".dfs-restore-{}", live.attr_ver).as_bytes())?;
        self.plan.holding = below(&path, name.clone());
        self.plan.vacated.entry(live.ino).or_default().insert(name);
        for MisplacedEntry { ino, dir, path } in &misplaced {
            self.plan.held.insert(*ino);
            self.plan.vacated.entry(*dir).or_default().extend(path.last().cloned());
        }
        let holding = self.plan.holding.clone();
        self.enter(path.clone(), &old, Some(&live), Some((holding.clone(), Task::EndHolding)))?;
        self.changes.push(Change::MakeDir { place: Place::Path(holding), mode: OWNER_ALL });
        let hold = |it: MisplacedEntry| ([&path[..], &it.path].concat(), Task::Hold(it.ino));
        self.plan.tasks.extend(misplaced.into_iter().rev().map(hold));
        Ok(())
    }

    fn undelete(&mut self, path: Vec<Name>, old: Ino, dir: Ino, copy: Option<Attr>) -> Result<()> {
        let old = self.trees.old.inode(old)?.map(|row| row.attr);
        let Some(old) = old else { return self.skip(path) };
        match copy {
            Some(copy) if is_dir(&old) => self.open(&path, &old, Some(&copy)),
            Some(_) => {
                self.plan.links.entry(old.ino).or_insert(path);
                Ok(())
            }
            None if !self.stays_hidden(dir, &path)? => self.skip(path),
            None if is_dir(&old) => self.open(&path, &old, None),
            None if self.may_copy(&old)? => self.create(&path, &old),
            None => self.skip(path),
        }
    }

    fn mirror(&mut self, path: Vec<Name>, old: Option<Attr>, live: Option<Attr>) -> Result<()> {
        let Some(old) = old else {
            return live.map_or(Ok(()), |live| self.clear(path, &live, None));
        };
        if !self.may_copy(&old)? {
            return self.skip(path);
        }
        let is_held = self.plan.held.contains(&old.ino);
        match live {
            Some(live) if is_held || is_dir(&old) != is_dir(&live) => {
                self.clear(path, &live, Some(&old))
            }
            Some(live) if live.ino != old.ino && self.plan.spared.contains(&live.ino) => {
                self.skip(path)
            }
            Some(live) if !is_dir(&old) => self.update(path, &old, &live),
            Some(live) if !self.trees.may_enter(Some(&old), &live)? => self.skip(path),
            None if !self.may_change_name(&path, None)? => self.skip(path),
            None if is_held => {
                let (from, to) = (self.plan.held_path(old.ino)?, Place::Path(path.clone()));
                self.changes.push(Change::Move { from, to, noreplace: true });
                self.plan.held.remove(&old.ino);
                self.plan.counts.restored += 1;
                let live = self.trees.linked(old.ino)?.ok_or_else(|| resolve::stale(old.ino))?;
                self.mirror(path, Some(old), Some(live))
            }
            None if !is_dir(&old) => self.create(&path, &old),
            live => self.enter(path, &old, live.as_ref(), None),
        }
    }

    /// Removes a live inode with all below it, and `then` restores an old one in its place.
    fn clear(&mut self, path: Vec<Name>, live: &Attr, then: Option<&Attr>) -> Result<()> {
        if self.plan.spared.contains(&live.ino)
            || !self.may_change_name(&path, Some(live))?
            || is_dir(live) && !self.trees.may_enter(None, live)?
        {
            return self.skip(path);
        }
        if !is_dir(live) {
            self.plan.counts.removed += u64::from(then.is_none_or(is_dir));
            return self.remove(path, then.map(|old| old.ino));
        }
        if self.trees.cx.who.owns(live) && self.is_closed(live.mode) {
            self.changes.push(set_mode(&path, live.mode | OWNER_ALL));
        }
        let (skipped_before, then) = (self.plan.counts.skipped.len(), then.map(|old| old.ino));
        self.plan.tasks.push((path.clone(), Task::Remove { skipped_before, then }));
        self.add_entries(&path, None, Some(live))
    }

    /// Whether the caller cannot work in its own directory with this mode.
    fn is_closed(&self, mode: u32) -> bool {
        mode & OWNER_ALL != OWNER_ALL && !self.trees.cx.who.may(Privilege::Override)
    }

    /// Restores a directory and its entries. The `last` task follows those.
    fn enter(
        &mut self,
        path: Vec<Name>,
        old: &Attr,
        live: Option<&Attr>,
        last: Option<(Vec<Name>, Task)>,
    ) -> Result<()> {
        self.open(&path, old, live)?;
        self.plan.tasks.push((path.clone(), Task::Finish));
        self.plan.tasks.extend(last);
        self.add_entries(&path, Some(old), live)
    }

    /// Creates a directory if it is missing, and gives it its attributes if it is the caller's.
    fn open(&mut self, path: &[Name], old: &Attr, live: Option<&Attr>) -> Result<()> {
        if !self.plan.is_copy && live.is_none_or(|live| live.ino != old.ino) {
            let limits = records::removed_limits(self.trees.live, old.ino)?;
            self.plan.quotas.extend(limits.map(|limits| (path.to_vec(), limits)));
        }
        let place = Place::Path(path.to_vec());
        match live {
            Some(live) if !self.trees.cx.who.owns(live) => {
                let differ = self.trees.has_other_permissions(old, live)?;
                self.plan.counts.without_permissions += u64::from(differ);
                return Ok(());
            }
            Some(_) => {}
            None => {
                self.plan.counts.restored += 1;
                self.changes.push(Change::MakeDir { place: place.clone(), mode: OWNER_ALL });
            }
        }
        let attributes = Attributes::of(self.trees, old, live)?;
        self.plan.counts.without_owner += u64::from(live.is_none() && attributes.set.uid.is_none());
        if attributes.differ {
            self.plan.counts.without_permissions += u64::from(attributes.set.gid.is_none());
            self.set(&place, &attributes);
        }
        let closed = attributes.set.mode.filter(|mode| self.is_closed(*mode));
        let has_lost_names = live.is_some_and(|live| self.plan.vacated.contains_key(&live.ino));
        let dir = OpenDir {
            path: path.to_vec(),
            last: SetAttr { uid: None, gid: None, ..attributes.set },
            working_mode: closed.map(|mode| mode | OWNER_ALL),
            is_changed: closed.is_some() || has_lost_names,
            differed: attributes.differ && live.is_some(),
            planned_before: self.plan.planned(),
        };
        self.changes.extend(dir.opening());
        self.plan.open.push(dir);
        Ok(())
    }

    /// Adds a task for each name in either directory.
    fn add_entries(
        &mut self,
        path: &[Name],
        old: Option<&Attr>,
        live: Option<&Attr>,
    ) -> Result<()> {
        let mut entries = BTreeMap::<Name, (Option<Ino>, Option<Ino>)>::new();
        if let Some(live) = live {
            if !self.trees.cx.who.owns(live) {
                self.plan.foreign.insert(path.to_vec(), live.clone());
            }
            let vacated = self.plan.vacated.get(&live.ino);
            for entry in resolve::all_entries(self.trees.live, live.ino)? {
                if !vacated.is_some_and(|names| names.contains(&entry.name)) {
                    entries.entry(entry.name).or_default().1 = Some(entry.ino);
                }
            }
        }
        if let Some(old) = old {
            for entry in resolve::all_entries(&self.trees.old, old.ino)? {
                entries.entry(entry.name).or_default().0 = Some(entry.ino);
            }
            for name in self.trees.old.purged_names(old.ino)? {
                self.plan.counts.purged += 1;
                // What has the name now must not go without a replacement.
                if entries.remove(&name).is_some() {
                    self.skip(below(path, name))?;
                }
            }
        }
        let task = |(name, (old, live))| (below(path, name), Task::Mirror { old, live });
        self.plan.tasks.extend(entries.into_iter().rev().map(task));
        Ok(())
    }
}
