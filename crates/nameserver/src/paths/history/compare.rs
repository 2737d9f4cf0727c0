//! Compares old inodes with live ones for a restore: what the caller may copy, and what would give
//! other users more access than they had.

use crate::nameserver::resolve::{self, Context, PresentAccess};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::{At, FINAL};
use crate::storage::metadata::records::Point;
use dfs_core::access::{self, EXEC, Privilege, READ, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{self, Extent};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};

/// The old and the live tree, as one caller sees them.
#[derive(Clone, Copy)]
pub(super) struct Trees<'a> {
    pub cx: &'a Context<'a>,
    pub old: At<'a>,
    /// The point of the old tree; `None` for the trash.
    pub point: Option<&'a Point>,
    pub live: &'a dyn Read,
}

pub(super) fn is_dir(attr: &Attr) -> bool {
    attr.kind == Kind::Directory
}

pub(super) fn changed_meanwhile() -> FsError {
    FsError::new(Code::Busy, "a file changed during the restore: repeat it")
}

/// All extents of a file. Fails with `Io` if some are missing, and with `Busy` if it has changed.
pub(super) fn extents_of(view: &dyn Read, attr: &Attr) -> Result<Vec<Extent>> {
    let Attr { ino, size, content_ver, .. } = *attr;
    let stripes = view.stripes(ino, 0, u64::MAX)?;
    resolve::demand_all_stripes(view, attr, resolve::blocks_of(&stripes))?;
    if resolve::attr(view, ino)?.content_ver != content_ver {
        return Err(changed_meanwhile());
    }
    let stored: Vec<Extent> = stripes.into_iter().flat_map(|(_, stripe)| stripe).collect();
    Ok(match size {
        0 => Vec::new(),
        _ => extent::share(&stored, Range::new(0, size), 0, STRIPE_UNIT),
    })
}

impl<'a> Trees<'a> {
    pub fn new(cx: &'a Context<'a>, store: &'a dyn Read, point: u64) -> Trees<'a> {
        Trees { cx, old: At { store, point }, point: None, live: store }
    }

    /// The attributes of a live inode that has a name.
    pub fn linked(&self, ino: Ino) -> Result<Option<Attr>> {
        Ok(self.live.inode(ino)?.map(|row| row.attr).filter(|attr| attr.nlink > 0))
    }

    /// What a path leads to. A file on the way counts as a missing directory.
    pub fn at_path(&self, path: &[Name]) -> Result<Option<Attr>> {
        match resolve::lookup_path(self.cx, self.live, self.cx.who.reach.root, path) {
            Err(error) if error.code == Code::NotDirectory => Ok(None),
            found => found,
        }
    }

    /// Whether the caller may have a copy of an old inode.
    pub fn may_copy(&self, old: &Attr) -> Result<bool> {
        let (cx, who) = (self.cx, self.cx.who);
        if matches!(old.kind, Kind::CharDevice | Kind::BlockDevice)
            && !who.may(Privilege::MakeDevice)
        {
            return Ok(false);
        }
        // The trash shows the present state of a file that has another name.
        let is_live = self.old.point == FINAL && old.nlink > 0;
        if is_live && resolve::demand_path(cx, self.live, old).is_err() {
            return Ok(false);
        }
        let mask = if is_dir(old) { READ | EXEC } else { READ };
        if is_dir(old) && !resolve::permits_now(cx, self.live, old.ino, mask)? {
            return Ok(false);
        }
        Ok((who.owns(old) || resolve::permits(cx, &self.old, old, mask)?)
            && PresentAccess::new(cx, self.live).permits(self.point, old.ino, mask)?)
    }

    /// Whether the caller may change the entries of a live directory to those of an old one, or
    /// remove them.
    pub fn may_enter(&self, old: Option<&Attr>, live: &Attr) -> Result<bool> {
        if self.cx.who.owns(live) {
            return Ok(true);
        }
        let other = old.filter(|old| old.ino != live.ino);
        Ok(resolve::permits(self.cx, self.live, live, READ | EXEC)?
            && other.map_or(Ok(true), |old| self.grants_no_more_access(old, live))?)
    }

    /// Whether the caller may add a name to a live directory, or remove that of `entry` and still
    /// undo that.
    pub fn may_change_name(&self, dir: Option<&Attr>, entry: Option<&Attr>) -> Result<bool> {
        let (cx, who) = (self.cx, self.cx.who);
        if let Some(dir) = dir.filter(|dir| !who.owns(dir))
            && !(resolve::permits(cx, self.live, dir, WRITE)?
                && entry.is_none_or(|entry| access::may_remove_entry(who, dir, entry)))
        {
            return Ok(false);
        }
        let foreign = entry.filter(|entry| !who.owns(entry));
        foreign.map_or(Ok(true), |entry| resolve::permits(cx, self.live, entry, READ))
    }

    /// Whether a name of an old file can be a link to its live inode, which has the same state and a
    /// name outside the directory `top`.
    pub fn is_shared_outside(&self, old: &Attr, top: Ino) -> Result<bool> {
        let is_own = |now: &Attr| old.nlink > 1 && self.cx.who.owns(now);
        let Some(now) = self.linked(old.ino)?.filter(is_own) else { return Ok(false) };
        let state = |attr: &Attr| (attr.mode, attr.uid, attr.gid, attr.mtime);
        Ok(state(old) == state(&now)
            && self.is_equal(old, &now)?
            && resolve::visible_xattrs(&self.old, old.ino)?
                == resolve::visible_xattrs(self.live, old.ino)?
            && !resolve::lineage(self.live, now.parent)?.contains(&top)
            && resolve::demand_path(self.cx, self.live, &now).is_ok())
    }

    /// Whether no further user can search a live directory, or read a live file, who could not do so
    /// with the old one. The caller does not count.
    pub fn grants_no_more_access(&self, old: &Attr, live: &Attr) -> Result<bool> {
        let others = if is_dir(old) { 0o011 } else { 0o044 };
        let acl = resolve::acl(&self.old, old)?;
        if old.mode & others == others && acl.is_none() {
            return Ok(true);
        }
        let is_alike = live.gid == old.gid
            && live.mode & others & !old.mode == 0
            && acl == resolve::acl(self.live, live)?;
        Ok([old.uid, self.cx.who.uid].contains(&live.uid) && (live.mode & others == 0 || is_alike))
    }

    /// Whether a live inode differs from an old one in its mode, group or ACL.
    pub fn has_other_permissions(&self, old: &Attr, live: &Attr) -> Result<bool> {
        Ok((old.mode, old.gid) != (live.mode, live.gid)
            || resolve::acl(&self.old, old)? != resolve::acl(self.live, live)?)
    }

    /// Whether the directories on `path` hide as much as `old_dir` and its ancestors did. A missing
    /// one is about to be restored.
    pub fn is_as_restricted(&self, old_dir: Ino, path: &[Name]) -> Result<bool> {
        for (old, depth) in
            resolve::lineage(&self.old, old_dir)?.into_iter().zip((0..=path.len()).rev())
        {
            let Some(live) = self.at_path(&path[..depth])?.filter(is_dir) else { continue };
            if live.ino == old {
                break;
            }
            if !self.grants_no_more_access(&resolve::attr(&self.old, old)?, &live)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether two inodes other than directories have the same content.
    pub fn is_equal(&self, old: &Attr, live: &Attr) -> Result<bool> {
        let shape = |attr: &Attr| (attr.kind, attr.size, attr.rdev, attr.link_target.clone());
        Ok(shape(old) == shape(live)
            && ((old.ino, old.content_ver) == (live.ino, live.content_ver)
                || extents_of(&self.old, old)? == extents_of(self.live, live)?))
    }

    /// Whether an interrupted restore has made `live` from `old`. Each of its transactions leaves
    /// the old modification times, which have nanoseconds.
    pub fn is_copy(&self, old: &Attr, live: &Attr) -> Result<bool> {
        let has_owner = [old.uid, self.cx.who.uid].contains(&live.uid);
        let is_alike = has_owner && (old.kind, old.mtime) == (live.kind, live.mtime);
        Ok(is_alike && (is_dir(old) || self.is_equal(old, live)?))
    }
}
