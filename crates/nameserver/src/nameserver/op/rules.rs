//! Preconditions shared by several operations, in the order Linux checks them (`fs/namei.c`:
//! `filename_create`, `may_create`, `may_delete`).

use super::Context;
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::access::may_remove_entry;
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::Item;
use dfs_core::limits::LINK_MAX;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// A directory in which the caller may create `name`, which is absent. Fails with `Exists`,
/// `NotFound` (the directory was removed), `AccessDenied` and as `resolve::search`.
pub(super) fn new_name(cx: &Context<'_>, view: &dyn Read, dir: Ino, name: &Name) -> Result<Attr> {
    let dir_attr = absent_name(cx, view, dir, name)?;
    resolve::demand_writable(cx, view, &dir_attr)?;
    Ok(dir_attr)
}

/// A directory in which `name` is absent. Fails with `Exists` and as `resolve::search`.
pub(super) fn absent_name(
    cx: &Context<'_>,
    view: &dyn Read,
    dir: Ino,
    name: &Name,
) -> Result<Attr> {
    let dir_attr = resolve::search(cx, view, dir)?;
    if resolve::entry(cx.cookie_key, view, dir, name)?.is_some() {
        fail!(Exists, "'{name}' exists in directory {dir}");
    }
    Ok(dir_attr)
}

/// The inode of an existing entry. Fails with `NotFound` and as `resolve::search`.
pub(super) fn named(cx: &Context<'_>, view: &dyn Read, dir: Ino, name: &Name) -> Result<Attr> {
    let absent =
        || FsError::new(Code::NotFound, format!("'{name}' does not exist in directory {dir}"));
    resolve::lookup(cx, view, dir, name)?.ok_or_else(absent)
}

/// Whether the caller may take the entry of `child` out of `dir`. Fails with `NotFound` (the
/// directory was removed), `AccessDenied`, `NotPermitted` (sticky).
pub(super) fn removable(cx: &Context<'_>, view: &dyn Read, dir: &Attr, child: &Attr) -> Result<()> {
    resolve::demand_writable(cx, view, dir)?;
    if !may_remove_entry(cx.who, dir, child) {
        fail!(NotPermitted, "sticky directory {}: another user owns inode {}", dir.ino, child.ino);
    }
    Ok(())
}

/// `NotDirectory` or `IsDirectory` if `child` is not of the kind the call removes.
pub(super) fn of_kind(child: &Attr, directory: bool) -> Result<()> {
    match (directory, child.kind == Kind::Directory) {
        (true, false) => fail!(NotDirectory, "inode {} is not a directory", child.ino),
        (false, true) => fail!(IsDirectory, "inode {} is a directory", child.ino),
        _ => Ok(()),
    }
}

/// `NotEmpty` if `dir` is a directory with entries.
pub(super) fn empty(dir: &Attr) -> Result<()> {
    if dir.kind == Kind::Directory && dir.size > 0 {
        fail!(NotEmpty, "directory {} has {} entries", dir.ino, dir.size);
    }
    Ok(())
}

/// `TooManyLinks` at the link limit: that of ext4 for files, and `u32::MAX` for directories (one
/// link per subdirectory).
pub(super) fn check_link_limit(attr: &Attr) -> Result<()> {
    let most = if attr.kind == Kind::Directory { u32::MAX } else { LINK_MAX };
    require!(attr.nlink < most, TooManyLinks, "inode {} has {} links", attr.ino, attr.nlink);
    Ok(())
}

/// `Invalid` if the nanoseconds are out of range.
pub(super) fn valid_time(time: Timestamp) -> Result<()> {
    require!(time.nanos < 1_000_000_000, Invalid, "{} nanoseconds", time.nanos);
    Ok(())
}

/// Checks a client's local creation: `Invalid` if the inode exists or the time is malformed.
pub(super) fn check_local_creation(view: &dyn Read, (ino, at): (Ino, Timestamp)) -> Result<()> {
    valid_time(at)?;
    match view.inode(ino)? {
        None => Ok(()),
        Some(_) => Err(FsError::new(Code::Invalid, format!("inode {ino} exists"))),
    }
}

/// The invalidations for a change of `names` in `dir`.
pub(super) fn names_items(dir: Ino, names: &[&Name]) -> Vec<Item> {
    let names = names.iter().map(|&name| name.clone()).collect();
    vec![Item::DirNames { dir, names }, Item::Attr { ino: dir }]
}

/// The invalidation for removing one link of `child`.
pub(super) fn unlink_item(child: &Attr) -> Item {
    let last = child.kind == Kind::Directory || child.nlink == 1;
    if last { Item::Nlink0 { ino: child.ino } } else { Item::Attr { ino: child.ino } }
}
