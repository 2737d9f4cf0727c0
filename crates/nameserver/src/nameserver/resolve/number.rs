//! Access by inode number: it needs the search permissions that a path would need.

use super::{Context, acl, permits, stale};
use crate::storage::metadata::Read;
use dfs_core::access::{EXEC, Privilege};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::BTreeSet;

/// Whether the caller may search every directory.
pub fn searches_all(cx: &Context<'_>) -> bool {
    cx.who.may(Privilege::ReadSearch) || cx.who.may(Privilege::Override)
}

/// Demands a path to the inode that the caller may search. Fails with `AccessDenied`, and with
/// `Stale` for an unlinked inode.
pub fn demand_path(cx: &Context<'_>, view: &dyn Read, attr: &Attr) -> Result<()> {
    if searches_all(cx) {
        return Ok(());
    }
    walk_up(cx, view, attr, |dir| permits(cx, view, dir, EXEC), |_| Ok(false))
}

/// The same for a session, whose client also acts for its other users. The path may start at a
/// directory that the session has looked up.
pub fn demand_session_path(
    cx: &Context<'_>,
    view: &dyn Read,
    attr: &Attr,
    was_looked_up: impl Fn(Ino) -> Result<bool>,
) -> Result<()> {
    let may_search = |dir: &Attr| {
        Ok(permits(cx, view, dir, EXEC)?
            || cx.who.openers.could_open(dir, acl(view, dir)?.as_ref(), EXEC))
    };
    walk_up(cx, view, attr, may_search, was_looked_up)
}

/// The directories on all paths from `root` to an inode.
pub(in crate::nameserver) fn ancestors(
    view: &dyn Read,
    attr: &Attr,
    root: Ino,
) -> Result<BTreeSet<Ino>> {
    let (mut next, mut found) = (parents(view, attr)?, BTreeSet::new());
    while let Some(dir) = next.pop() {
        if found.insert(dir) && dir != root {
            next.extend(view.inode(dir)?.map(|row| row.attr.parent));
        }
    }
    Ok(found)
}

/// The directories that have an entry for an inode.
fn parents(view: &dyn Read, attr: &Attr) -> Result<Vec<Ino>> {
    Ok(match attr.kind {
        Kind::Directory => vec![attr.parent],
        _ => view.names_of(attr.ino)?.into_iter().map(|entry| entry.dir).collect(),
    })
}

fn walk_up(
    cx: &Context<'_>,
    view: &dyn Read,
    attr: &Attr,
    may_search: impl Fn(&Attr) -> Result<bool>,
    is_start: impl Fn(Ino) -> Result<bool>,
) -> Result<()> {
    let root = cx.who.reach.root;
    if attr.ino == root {
        return Ok(());
    }
    if attr.nlink == 0 {
        return Err(stale(attr.ino));
    }
    let mut next = parents(view, attr)?;
    // Hard links share ancestors, and each is checked once.
    let mut checked = BTreeSet::new();
    while let Some(dir) = next.pop() {
        if !checked.insert(dir) {
            continue;
        }
        let Some(row) = view.inode(dir)? else { continue };
        if !may_search(&row.attr)? {
            continue;
        }
        if dir == root || is_start(dir)? {
            return Ok(());
        }
        next.push(row.attr.parent);
    }
    let text = format!("user {} may not search any path to inode {}", cx.who.uid, attr.ino);
    Err(FsError::new(Code::AccessDenied, text))
}
