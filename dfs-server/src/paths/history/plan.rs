//! Plans the changes that give live paths an old state. They are ordinary changes with the caller's
//! permissions, and share the stored data.

use crate::nameserver::op::{Change, Content};
use crate::nameserver::resolve::{self, Context, Place, Xattrs};
use crate::storage::metadata::past::{At, FINAL};
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::{self, ACL_ACCESS, ACL_DEFAULT, EXEC, Privilege, READ, WRITE};
use dfs_core::attr::{Attr, Kind, SetAttr, SetTime};
use dfs_core::extent::{self, Extent};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, HashMap};

/// Changes in one transaction.
const CHANGES_MAX: usize = 5000;
/// Bytes of extents and attributes in one transaction.
const BYTES_MAX: u64 = 32 << 20;
/// The estimated memory of an extent.
const EXTENT_BYTES: u64 = 64;
const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;
const OWNER_ALL: u32 = 0o700;

/// Something to do at a path.
pub(super) enum Task {
    /// Makes the `live` inode, if any, like the `old` one, if any, with all below it.
    Mirror { old: Option<Ino>, live: Option<Ino> },
    /// Creates an old inode, but nothing below it.
    Create(Ino),
    /// Gives a directory its old attributes, after the changes in it.
    Finish { old: Ino, live: Option<Ino>, planned_before: u64 },
    /// Removes a directory that is empty by now.
    Remove,
}

/// The counts of a restore.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    pub restored: u64,
    pub removed: u64,
    pub skipped: Vec<Vec<Name>>,
}

/// The rest of a restore.
pub(super) struct Plan {
    /// The point that is restored.
    pub point: u64,
    /// The last one is next.
    pub tasks: Vec<(Vec<Name>, Task)>,
    pub counts: Counts,
    /// Where files with several names were restored first.
    links: HashMap<Ino, Vec<Name>>,
    /// The old inodes that live files stand for, where either has several names.
    kept: HashMap<Ino, Ino>,
}

/// The planning of one transaction.
struct Step<'a> {
    cx: &'a Context<'a>,
    old: At<'a>,
    live: &'a dyn Read,
    plan: &'a mut Plan,
    changes: Vec<Change>,
    bytes: u64,
}

impl Plan {
    pub fn new(point: u64, tasks: Vec<(Vec<Name>, Task)>) -> Plan {
        Plan {
            point,
            tasks,
            counts: Counts::default(),
            links: HashMap::new(),
            kept: HashMap::new(),
        }
    }

    /// The changes of the next transaction; none at the end.
    pub fn next(&mut self, cx: &Context<'_>, store: &dyn Read) -> Result<Vec<Change>> {
        let old = At { store, point: self.point };
        let mut step = Step { cx, old, live: store, plan: self, changes: Vec::new(), bytes: 0 };
        while step.changes.len() < CHANGES_MAX
            && step.bytes < BYTES_MAX
            && let Some((path, task)) = step.plan.tasks.pop()
        {
            step.run(path, task)?;
        }
        Ok(step.changes)
    }
}

/// All extents of a file. Fails with `Io` if some are missing, and with `Busy` if it has changed.
fn extents_of(view: &dyn Read, row: &Inode) -> Result<Vec<Extent>> {
    let Attr { ino, size, content_ver, .. } = row.attr;
    let stripes = view.stripes(ino, 0, u64::MAX)?;
    resolve::demand_all_stripes(view, &row.attr, resolve::blocks_of(&stripes))?;
    if resolve::attr(view, ino)?.content_ver != content_ver {
        return Err(FsError::new(Code::Busy, "a file changed during the restore: repeat it"));
    }
    let stored: Vec<Extent> = stripes.into_iter().flat_map(|(_, stripe)| stripe).collect();
    Ok(if size == 0 {
        Vec::new()
    } else {
        extent::share(&stored, Range::new(0, size), 0, STRIPE_UNIT)
    })
}

impl Step<'_> {
    fn run(&mut self, path: Vec<Name>, task: Task) -> Result<()> {
        let live =
            |ino: Option<Ino>| ino.map(|ino| self.live.inode(ino)).transpose().map(Option::flatten);
        match task {
            Task::Mirror { old, live: ino } => {
                let live = live(ino)?;
                self.mirror(path, old.map(|ino| resolve::inode(&self.old, ino)).transpose()?, live)
            }
            Task::Create(old) => match self.old.inode(old)? {
                Some(old) if old.attr.kind == Kind::Directory || self.may_copy(&old.attr)? => {
                    self.create(&path, &old)
                }
                _ => self.skip(path),
            },
            Task::Finish { old, live: ino, planned_before } => {
                let (live, is_changed) = (live(ino)?, self.planned() != planned_before);
                let Some(old) = self.old.inode(old)? else { return Ok(()) };
                let is_different = self.set_attributes(
                    &path,
                    &old.attr,
                    live.as_ref().map(|row| &row.attr),
                    is_changed,
                )?;
                self.plan.counts.restored +=
                    u64::from(is_different && !is_changed && live.is_some());
                Ok(())
            }
            Task::Remove => self.remove(path),
        }
    }

    fn planned(&self) -> u64 {
        self.plan.counts.restored + self.plan.counts.removed
    }

    fn skip(&mut self, path: Vec<Name>) -> Result<()> {
        self.plan.counts.skipped.push(path);
        Ok(())
    }

    fn remove(&mut self, path: Vec<Name>) -> Result<()> {
        self.plan.counts.removed += 1;
        self.changes.push(Change::Remove { place: Place::Path(path) });
        Ok(())
    }

    /// Whether the caller may have a copy of an old inode.
    fn may_copy(&self, old: &Attr) -> Result<bool> {
        let (who, is_dir) = (self.cx.who, old.kind == Kind::Directory);
        if matches!(old.kind, Kind::CharDevice | Kind::BlockDevice)
            && !who.may(Privilege::MakeDevice)
        {
            return Ok(false);
        }
        // The trash shows the present state of a file that has another name.
        let is_live = self.old.point == FINAL && old.nlink > 0;
        if is_live && resolve::demand_path(self.cx, self.live, old).is_err() {
            return Ok(false);
        }
        let mask = if is_dir { READ | EXEC } else { READ };
        Ok(who.owns(old) || resolve::permits(self.cx, &self.old, old, mask)?)
    }

    fn mirror(&mut self, path: Vec<Name>, old: Option<Inode>, live: Option<Inode>) -> Result<()> {
        let is_dir = |row: &Inode| row.attr.kind == Kind::Directory;
        if let Some(old) = &old
            && !self.may_copy(&old.attr)?
        {
            return self.skip(path);
        }
        match (old, live) {
            (None, None) => Ok(()),
            (Some(old), Some(live)) if is_dir(&old) && is_dir(&live) => {
                self.enter(path, Some(&old.attr), Some(&live.attr))
            }
            (Some(old), Some(live)) if !is_dir(&old) && !is_dir(&live) => {
                self.update(path, &old, &live)
            }
            (Some(old), Some(live)) => {
                let create = Task::Mirror { old: Some(old.attr.ino), live: None };
                self.plan.tasks.push((path.clone(), create));
                self.mirror(path, None, Some(live))
            }
            (Some(old), None) => {
                self.create(&path, &old)?;
                if is_dir(&old) { self.enter(path, Some(&old.attr), None) } else { Ok(()) }
            }
            (None, Some(live)) if is_dir(&live) => self.enter(path, None, Some(&live.attr)),
            (None, Some(_)) => self.remove(path),
        }
    }

    /// Adds the tasks for the entries of a directory, and for the directory after them.
    fn enter(&mut self, path: Vec<Name>, old: Option<&Attr>, live: Option<&Attr>) -> Result<()> {
        let mut entries = BTreeMap::<Name, (Option<Ino>, Option<Ino>)>::new();
        let mut planned_before = self.planned();
        if let Some(live) = live {
            if self.cx.who.owns(live)
                && !resolve::permits(self.cx, self.live, live, READ | WRITE | EXEC)?
            {
                let set = SetAttr { mode: Some(live.mode | OWNER_ALL), ..SetAttr::default() };
                self.changes.push(Change::Set { place: Place::Path(path.clone()), set });
                // So that the mode is set again.
                planned_before = u64::MAX;
            } else if !resolve::permits(self.cx, self.live, live, READ | EXEC)? {
                return self.skip(path);
            }
            for entry in resolve::all_entries(self.live, live.ino)? {
                entries.entry(entry.name).or_default().1 = Some(entry.ino);
            }
        }
        for entry in old
            .map(|old| resolve::all_entries(&self.old, old.ino))
            .transpose()?
            .into_iter()
            .flatten()
        {
            entries.entry(entry.name).or_default().0 = Some(entry.ino);
        }
        let finish = |old: &Attr| Task::Finish {
            old: old.ino,
            live: live.map(|live| live.ino),
            planned_before,
        };
        self.plan.tasks.push((path.clone(), old.map_or(Task::Remove, finish)));
        for (name, (old, live)) in entries.into_iter().rev() {
            self.plan.tasks.push(([&path[..], &[name]].concat(), Task::Mirror { old, live }));
        }
        Ok(())
    }

    /// Makes a live inode like an old one. Neither is a directory.
    fn update(&mut self, path: Vec<Name>, old: &Inode, live: &Inode) -> Result<()> {
        let shape = |attr: &Attr| (attr.kind, attr.size, attr.rdev, attr.link_target.clone());
        let is_same_inode = old.attr.ino == live.attr.ino;
        let is_equal = shape(&old.attr) == shape(&live.attr)
            && (is_same_inode && old.attr.content_ver == live.attr.content_ver
                || extents_of(&self.old, old)? == extents_of(self.live, live)?);
        let is_in_place = old.attr.kind == Kind::File
            && live.attr.kind == Kind::File
            && (is_same_inode || live.attr.nlink == 1 && old.attr.nlink <= 1)
            && resolve::permits(self.cx, self.live, &live.attr, WRITE)?;
        let has_same_names = match self.plan.kept.get(&live.attr.ino) {
            // It has been restored under another name.
            Some(other) if *other == old.attr.ino => return Ok(()),
            Some(_) => false,
            None => !self.plan.links.contains_key(&old.attr.ino),
        };
        if !has_same_names || !is_equal && !is_in_place {
            self.changes.push(Change::Remove { place: Place::Path(path.clone()) });
            return self.create(&path, old);
        }
        if !is_equal {
            self.store(&path, old)?;
        }
        if old.attr.nlink > 1 || live.attr.nlink > 1 {
            self.plan.kept.insert(live.attr.ino, old.attr.ino);
            self.plan.links.entry(old.attr.ino).or_insert_with(|| path.clone());
        }
        let is_different = self.set_attributes(&path, &old.attr, Some(&live.attr), !is_equal)?;
        self.plan.counts.restored += u64::from(is_different || !is_equal);
        Ok(())
    }

    fn store(&mut self, path: &[Name], old: &Inode) -> Result<()> {
        let extents = extents_of(&self.old, old)?;
        self.bytes += extents.iter().map(|extent| EXTENT_BYTES + extent.inline_len()).sum::<u64>();
        let content = Content { size: old.attr.size, extents, set: SetAttr::default() };
        self.changes.push(Change::Store {
            place: Place::Path(path.to_vec()),
            mode: 0o600,
            content,
        });
        Ok(())
    }

    /// Creates a copy of an inode. A directory gets its attributes when it is finished.
    fn create(&mut self, path: &[Name], old: &Inode) -> Result<()> {
        let (place, attr) = (Place::Path(path.to_vec()), &old.attr);
        self.plan.counts.restored += 1;
        let is_live = self.old.point == FINAL && attr.nlink > 0 && self.cx.who.owns(attr);
        let first = self.plan.links.get(&attr.ino).cloned().map(Place::Path);
        let change = match (attr.kind, first.or(is_live.then_some(Place::File(attr.ino)))) {
            (Kind::Directory, _) => Change::MakeDir { place, mode: OWNER_ALL },
            (_, Some(file)) => Change::Link { file, place },
            (kind, None) => {
                match kind {
                    Kind::File => self.store(path, old)?,
                    Kind::Symlink => self
                        .changes
                        .push(Change::MakeLink { place, target: attr.link_target.clone() }),
                    _ => self.changes.push(Change::MakeNode {
                        place,
                        kind,
                        mode: 0o600,
                        rdev: attr.rdev,
                    }),
                }
                // In the trash, a file has lost all its names.
                if attr.nlink != 1 {
                    self.plan.links.insert(attr.ino, path.to_vec());
                }
                return self.set_attributes(path, attr, None, true).map(drop);
            }
        };
        self.changes.push(change);
        Ok(())
    }

    /// The extended attributes of an inode that the caller may set.
    fn xattrs(&self, view: &dyn Read, attr: &Attr) -> Result<Xattrs> {
        let mut all =
            if attr.has_xattrs { resolve::visible_xattrs(view, attr.ino)? } else { Vec::new() };
        all.retain(|(name, _)| {
            self.cx.who.may(Privilege::Admin) || name.starts_with(b"user.") || is_acl(name)
        });
        Ok(all)
    }

    /// The owner, group and mode for an inode that is `live`, or else new. Where the caller cannot
    /// restore the owner or the group, nobody gains access.
    fn ownership(&self, old: &Attr, live: Option<&Attr>) -> SetAttr {
        let who = self.cx.who;
        let now = live.cloned().unwrap_or(Attr { uid: who.uid, gid: who.gid, ..old.clone() });
        let uid = Some(old.uid).filter(|uid| access::may_set_owner(who, &now, *uid));
        let gid = Some(old.gid).filter(|gid| access::may_set_group(who, &now, *gid));
        let mut mode = old.mode;
        if uid.is_none() {
            mode &= !SET_UID;
        }
        if gid.is_none() {
            mode &= !(SET_GID | 0o070) | (mode & 0o007) << 3;
        }
        SetAttr {
            uid,
            gid,
            mode: (old.kind != Kind::Symlink).then_some(mode),
            ..SetAttr::default()
        }
    }

    /// Restores the attributes of an inode that the caller owns, if they differ or it `is_changed`.
    /// Returns whether they differed.
    fn set_attributes(
        &mut self,
        path: &[Name],
        old: &Attr,
        live: Option<&Attr>,
        is_changed: bool,
    ) -> Result<bool> {
        if live.is_some_and(|live| !self.cx.who.owns(live)) {
            return Ok(false);
        }
        let (set, wanted) = (self.ownership(old, live), self.xattrs(&self.old, old)?);
        let present =
            live.map(|live| self.xattrs(self.live, live)).transpose()?.unwrap_or_default();
        let is_different = wanted != present
            || live.is_none_or(|live| {
                let now = (live.uid, live.gid, live.mode);
                let then =
                    (set.uid.unwrap_or(now.0), set.gid.unwrap_or(now.1), set.mode.unwrap_or(now.2));
                then != now || live.mtime != old.mtime
            });
        if !is_different && !is_changed {
            return Ok(false);
        }
        let place = || Place::Path(path.to_vec());
        let xattr =
            |name: &[u8], value| Change::SetXattr { place: place(), name: name.to_vec(), value };
        let stale =
            present.iter().filter(|(name, _)| wanted.iter().all(|(other, _)| other != name));
        // A change of the owner removes file capabilities, and the mode may forbid the others.
        let (early, late): (Vec<_>, Vec<_>) =
            wanted.iter().partition(|(name, _)| name.starts_with(b"user."));
        if let Some(live) = live.filter(|live| wanted != present && live.mode & 0o200 == 0) {
            let set = SetAttr { mode: Some(live.mode | 0o200), ..SetAttr::default() };
            self.changes.push(Change::Set { place: place(), set });
        }
        self.changes.extend(stale.map(|(name, _)| xattr(name, None)));
        let early = early.into_iter().filter(|xattr| !present.contains(xattr));
        self.changes.extend(early.map(|(name, value)| xattr(name, Some(value.clone()))));
        let (atime, mtime) = (Some(SetTime::To(old.atime)), Some(SetTime::To(old.mtime)));
        self.changes.push(Change::Set { place: place(), set: SetAttr { atime, mtime, ..set } });
        let late = late.into_iter().filter(|(name, _)| set.gid.is_some() || name != ACL_ACCESS);
        self.changes.extend(late.map(|(name, value)| xattr(name, Some(value.clone()))));
        self.bytes += wanted.iter().map(|(_, value)| value.len() as u64).sum::<u64>();
        Ok(is_different)
    }
}

fn is_acl(name: &[u8]) -> bool {
    name == ACL_ACCESS || name == ACL_DEFAULT
}
