//! Name resolution and permission checks.
//!
//! Everything here is a pure function of a view of the store. Caching and callback promises are
//! decided elsewhere (PROTOCOL 3.1).

mod content;
mod entry;
mod list;
mod number;
mod place;
mod present;
#[cfg(test)]
mod tests;

pub use content::{Content, content};
pub(crate) use content::{blocks_of, demand_all_stripes, demand_file, objects_of};
pub use entry::{all_entries, entry, find_entry, free_cookie, lineage};
pub use list::{Page, list};
pub(super) use number::ancestors;
pub use number::{demand_path, demand_session_path, searches_all};
pub use place::{Place, no_directory};
pub(crate) use present::PresentAccess;

#[deprecated]
#[doc(hidden)]
pub use {PERSISTENT_LOCK_XATTR as STANDING, visible_xattrs as given};

use crate::storage::metadata::past::{At, FINAL};
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::{
    self, ACL_ACCESS, ACL_DEFAULT, Acl, Credentials, EXEC, Openers, READ, WRITE,
};
use dfs_core::attr::{Attr, Kind};
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};

/// The caller and the rules of the file system, the same for all three steps.
pub struct Context<'a> {
    /// The caller's credentials.
    pub who: &'a Credentials,
    /// Key of the directory cookies.
    pub cookie_key: &'a [u8; 16],
}

/// Extended attributes, name and value, by name.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// A row that must exist. `Stale` if it does not: the caller knows a number that was freed.
pub fn inode(view: &dyn Read, ino: Ino) -> Result<Inode> {
    view.inode(ino)?.ok_or_else(|| stale(ino))
}

pub(crate) fn stale(ino: Ino) -> FsError {
    FsError::new(Code::Stale, format!("inode {ino} does not exist any more"))
}

/// Attributes of an inode. Needs no permission (POSIX stat() needs search on the path only).
/// Fails with `Stale`.
pub fn attr(view: &dyn Read, ino: Ino) -> Result<Attr> {
    Ok(inode(view, ino)?.attr)
}

/// The attributes and all extended attributes of an inode, without a permission check. The client's
/// kernel decides which caller sees which (xattr(7)). Fails with `Stale`.
pub fn xattrs(view: &dyn Read, ino: Ino) -> Result<(Attr, Xattrs)> {
    Ok((attr(view, ino)?, visible_xattrs(view, ino)?))
}

/// The name of the row with a file's persistent lock holders. It is not a valid xattr name.
pub const PERSISTENT_LOCK_XATTR: &[u8] = b"dfs.standing";

/// The extended attributes of an inode, without the persistent lock row.
pub fn visible_xattrs(view: &dyn Read, ino: Ino) -> Result<Xattrs> {
    let mut all = view.xattrs(ino)?;
    all.retain(|(name, _)| name != PERSISTENT_LOCK_XATTR);
    Ok(all)
}

/// Whether the caller has all of `mask` (`READ | WRITE | EXEC`, 0: existence) on the inode
/// (access(2)). Fails with `AccessDenied`, `Stale`.
pub fn access(cx: &Context<'_>, view: &dyn Read, ino: Ino, mask: u32) -> Result<Attr> {
    let attr = attr(view, ino)?;
    demand(cx, view, &attr, mask)?;
    Ok(attr)
}

/// The access control list of an inode, if it has one.
pub fn acl(view: &dyn Read, attr: &Attr) -> Result<Option<Acl>> {
    list_named(view, attr, ACL_ACCESS)
}

/// The default ACL of a directory, if it has one.
pub fn default_acl(view: &dyn Read, dir: &Attr) -> Result<Option<Acl>> {
    list_named(view, dir, ACL_DEFAULT)
}

fn list_named(view: &dyn Read, attr: &Attr, name: &[u8]) -> Result<Option<Acl>> {
    if !attr.has_xattrs {
        return Ok(None);
    }
    let all = view.xattrs(attr.ino)?;
    all.iter().find(|(found, _)| found == name).map(|(_, value)| Acl::decode(value)).transpose()
}

/// Whether the caller has all of `mask` on the inode, according to its ACL if it has one.
pub fn permits(cx: &Context<'_>, view: &dyn Read, attr: &Attr, mask: u32) -> Result<bool> {
    // The ACL does not affect privileged users or the owner.
    let listed = !access::overrides(cx.who, attr, mask) && cx.who.uid != attr.uid;
    let acl = if listed { acl(view, attr)? } else { None };
    let is_permitted = access::permits(cx.who, attr, acl.as_ref(), mask);
    match numbered(attr.ino) {
        Numbered::Old(number, live) if is_permitted => {
            let is_closed =
                attr.kind == Kind::Directory && !permits_now(cx, view, live, mask & !WRITE)?;
            Ok(!is_closed && PresentAccess::new(cx, view).permits_in_view(number, live, mask)?)
        }
        _ => Ok(is_permitted),
    }
}

/// Whether a directory grants `mask` now, or did when it was removed. Its past is hidden otherwise.
pub(crate) fn permits_now(cx: &Context<'_>, live: &dyn Read, dir: Ino, mask: u32) -> Result<bool> {
    if searches_all(cx) {
        return Ok(true);
    }
    let last = At { store: live, point: FINAL };
    let now = last.inode(dir)?.filter(|row| row.attr.uid != cx.who.uid);
    now.map_or(Ok(true), |row| permits(cx, &last, &row.attr, mask))
}

/// `AccessDenied` unless the caller has all of `mask` on the inode.
pub fn demand(cx: &Context<'_>, view: &dyn Read, attr: &Attr, mask: u32) -> Result<()> {
    if permits(cx, view, attr, mask)? {
        return Ok(());
    }
    let text = format!(
        "inode {}, owned by user {}, denies access to user {}",
        attr.ino, attr.uid, cx.who.uid
    );
    Err(FsError::new(Code::AccessDenied, text))
}

/// Whether to trust the client's claim that the file was opened with one of the permissions `any`.
/// The owner is always trusted, as in NFS.
pub fn could_open(cx: &Context<'_>, view: &dyn Read, attr: &Attr, any: u32) -> Result<bool> {
    let is_plausible = cx.who.openers == Openers::Anybody
        || cx.who.uid == attr.uid
        || cx.who.openers.could_open(attr, acl(view, attr)?.as_ref(), any);
    match numbered(attr.ino) {
        Numbered::Old(number, live) if is_plausible && !cx.who.reads_all() => {
            let mut present = PresentAccess::of_openers(cx, view);
            Ok(present.permits_in_view(number, live, READ)?
                || any & EXEC != 0 && present.permits_in_view(number, live, EXEC)?)
        }
        _ => Ok(is_plausible),
    }
}

/// Like [`demand`] for one permission, but trusts a plausible claim that the file is `opened`.
pub fn demand_open(
    cx: &Context<'_>,
    view: &dyn Read,
    attr: &Attr,
    want: u32,
    opened: bool,
) -> Result<()> {
    if opened && could_open(cx, view, attr, want)? {
        return Ok(());
    }
    demand(cx, view, attr, want)
}

/// Whether the client of a file that is open gets its data. Executing a file needs the data too.
pub fn may_have_data(cx: &Context<'_>, view: &dyn Read, attr: &Attr) -> Result<bool> {
    Ok(could_open(cx, view, attr, READ | EXEC)? || permits(cx, view, attr, READ)?)
}

/// `AccessDenied` unless [`may_have_data`].
pub fn demand_data(cx: &Context<'_>, view: &dyn Read, attr: &Attr) -> Result<()> {
    let is_permitted = may_have_data(cx, view, attr)?;
    require!(is_permitted, AccessDenied, "the data of inode {} needs read permission", attr.ino);
    Ok(())
}

/// `AccessDenied` unless the caller may learn a file's version and size. Any open mode suffices.
pub fn demand_content(cx: &Context<'_>, view: &dyn Read, attr: &Attr, opened: bool) -> Result<()> {
    if opened
        && (could_open(cx, view, attr, READ | WRITE | EXEC)? || permits(cx, view, attr, WRITE)?)
    {
        return Ok(());
    }
    demand(cx, view, attr, READ)
}

/// A directory the caller may search. Fails with `Stale`, `NotDirectory`, `AccessDenied`.
pub fn search(cx: &Context<'_>, view: &dyn Read, dir: Ino) -> Result<Attr> {
    let attr = attr(view, dir)?;
    require!(attr.kind == Kind::Directory, NotDirectory, "inode {dir} is not a directory");
    demand(cx, view, &attr, EXEC)?;
    Ok(attr)
}

/// `NotFound` if the directory was removed, `AccessDenied` unless the caller may change names in
/// it (Linux `may_create`).
pub fn demand_writable(cx: &Context<'_>, view: &dyn Read, dir: &Attr) -> Result<()> {
    require!(dir.nlink != 0, NotFound, "directory {} was removed", dir.ino);
    demand(cx, view, dir, WRITE | EXEC)
}

/// Looks a name up; `None`: it is absent. Needs search on the directory. Fails with `Stale`,
/// `NotDirectory`, `AccessDenied`.
pub fn lookup(cx: &Context<'_>, view: &dyn Read, dir: Ino, name: &Name) -> Result<Option<Attr>> {
    search(cx, view, dir)?;
    entry(cx.cookie_key, view, dir, name)?.map(|found| attr(view, found.ino)).transpose()
}

/// Walks components from `dir`, following no symbolic links; `None`: one of them is absent. Fails
/// as [`lookup`] does, with `NotDirectory` where a component before the last is something else.
pub fn lookup_path(
    cx: &Context<'_>,
    view: &dyn Read,
    dir: Ino,
    components: &[Name],
) -> Result<Option<Attr>> {
    let mut at = attr(view, dir)?;
    for name in components {
        match lookup(cx, view, at.ino, name)? {
            Some(found) => at = found,
            None => return Ok(None),
        }
    }
    Ok(Some(at))
}
