//! The changes that give an inode its old owner, mode, extended attributes and times, as far as the
//! caller may set them. What cannot be restored never lets more users in.

use super::compare::{Trees, is_dir};
use crate::nameserver::op::Change;
use crate::nameserver::resolve::{self, Place, Xattrs};
use crate::storage::metadata::Read;
use dfs_core::Result;
use dfs_core::access::{self, ACL_ACCESS, ACL_DEFAULT, Acl, Credentials, Privilege, is_acl};
use dfs_core::attr::{Attr, Kind, S_ISGID, S_ISUID, SetAttr, SetTime};
use dfs_core::copy::{Destination, copy_mode};
use dfs_core::new_inode::Original;

/// The attributes to restore.
pub(super) struct Attributes {
    /// The owner, the group, the mode and the times.
    pub set: SetAttr,
    wanted: Xattrs,
    /// The extended attributes that the inode has, or for a new one may inherit.
    present: Xattrs,
    /// The mode of the live inode.
    live_mode: Option<u32>,
    /// The inode is new, or does not have them.
    pub differ: bool,
}

impl Attributes {
    /// Compares `old` with `live`, or with a new inode of the caller.
    pub fn of(trees: Trees<'_>, old: &Attr, live: Option<&Attr>) -> Result<Attributes> {
        let who = trees.cx.who;
        let mut wanted = settable_xattrs(who, &trees.old, old)?;
        let set = ownership(who, old, live, resolve::acl(&trees.old, old)?);
        // The entry for the owning group would apply to another one.
        wanted.retain(|(name, _)| set.gid.is_some() || name != ACL_ACCESS);
        let present = match live {
            Some(live) => settable_xattrs(who, trees.live, live)?,
            None if old.kind == Kind::Symlink => Vec::new(),
            None => {
                let names = [ACL_ACCESS].into_iter().chain(is_dir(old).then_some(ACL_DEFAULT));
                names.map(|name| (name.to_vec(), Vec::new())).collect()
            }
        };
        let differ = live.is_none_or(|live| {
            let values = [(set.uid, live.uid), (set.gid, live.gid), (set.mode, live.mode)];
            values.into_iter().any(|(then, now)| then.is_some_and(|then| then != now))
                || live.mtime != old.mtime
                || wanted != present
        });
        Ok(Attributes { set, wanted, present, live_mode: live.map(|live| live.mode), differ })
    }

    /// The changes for the inode at `place`.
    pub fn changes(&self, place: &Place) -> Vec<Change> {
        let Attributes { wanted, present, .. } = self;
        let set = |set| Change::Set { place: place.clone(), set };
        let xattr = |name: &Vec<u8>, value| Change::SetXattr {
            place: place.clone(),
            name: name.clone(),
            value,
        };
        let put = |(name, value): &(Vec<u8>, Vec<u8>)| xattr(name, Some(value.clone()));
        let read_only = self.live_mode.filter(|mode| wanted != present && mode & 0o200 == 0);
        let writable = |mode: u32| set(SetAttr { mode: Some(mode | 0o200), ..SetAttr::default() });
        let is_stale = |(name, _): &&(Vec<u8>, _)| wanted.iter().all(|(other, _)| other != name);
        // A change of the owner removes file capabilities, and the mode may forbid the others.
        let (early, late): (Vec<_>, Vec<_>) =
            wanted.iter().partition(|(name, _)| name.starts_with(b"user."));
        let mut changes = Vec::from_iter(read_only.map(writable));
        changes.extend(present.iter().filter(is_stale).map(|(name, _)| xattr(name, None)));
        changes.extend(early.into_iter().filter(|xattr| !present.contains(xattr)).map(put));
        changes.push(set(self.set));
        // An ACL sets the mode too.
        let mode =
            (!late.is_empty()).then(|| set(SetAttr { mode: self.set.mode, ..SetAttr::default() }));
        changes.extend(late.into_iter().map(put).chain(mode));
        changes
    }

    /// The size of the values of the extended attributes.
    pub fn bytes(&self) -> u64 {
        self.wanted.iter().map(|(_, value)| value.len() as u64).sum()
    }
}

fn settable_xattrs(who: &Credentials, view: &dyn Read, attr: &Attr) -> Result<Xattrs> {
    let mut all =
        if attr.has_xattrs { resolve::visible_xattrs(view, attr.ino)? } else { Vec::new() };
    all.retain(|(name, _)| who.may(Privilege::Admin) || name.starts_with(b"user.") || is_acl(name));
    Ok(all)
}

/// The owner, group, mode and times for an inode that is `live`, or else new.
fn ownership(who: &Credentials, old: &Attr, live: Option<&Attr>, acl: Option<Acl>) -> SetAttr {
    let now = live.cloned().unwrap_or(Attr { uid: who.uid, gid: who.gid, ..old.clone() });
    let uid = Some(old.uid).filter(|uid| access::may_set_owner(who, &now, *uid));
    let gid = Some(old.gid).filter(|gid| access::may_set_group(who, &now, *gid));
    let mut mode = old.mode;
    if uid.is_none() {
        mode &= !S_ISUID;
    }
    if gid.is_none() {
        let source = Original { mode, acl, ..Original::of(old) };
        mode = copy_mode(&source, &Destination::UNKNOWN) & !S_ISGID;
    }
    let (atime, mtime) = (Some(SetTime::To(old.atime)), Some(SetTime::To(old.mtime)));
    let mode = (old.kind != Kind::Symlink).then_some(mode);
    SetAttr { uid, gid, mode, atime, mtime, ..SetAttr::default() }
}
