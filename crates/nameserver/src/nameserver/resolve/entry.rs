//! Finds the entries of a directory, by name or by scanning, and the directory's ancestors.

use crate::storage::metadata::{COOKIES_PER_HASH, Dentry, Read, cookie_base};
use dfs_core::name::Name;
use dfs_core::{Ino, Result};

/// The names that share the hash of `name`.
fn neighbours(key: &[u8; 16], view: &dyn Read, dir: Ino, name: &Name) -> Result<Vec<Dentry>> {
    let base = cookie_base(key, name);
    view.dentries(dir, base, base + (COOKIES_PER_HASH - 1), COOKIES_PER_HASH as usize)
}

/// The entry of a name, without any permission check; `None`: absent.
pub fn entry(key: &[u8; 16], view: &dyn Read, dir: Ino, name: &Name) -> Result<Option<Dentry>> {
    Ok(neighbours(key, view, dir, name)?.into_iter().find(|dentry| dentry.name == *name))
}

/// The lowest cookie free for a new name. `NoSpace` if 256 names share its hash, which takes about
/// 2^54 names or the key.
pub fn free_cookie(key: &[u8; 16], view: &dyn Read, dir: Ino, name: &Name) -> Result<u64> {
    let base = cookie_base(key, name);
    let taken = neighbours(key, view, dir, name)?;
    // Cookies are sorted, so the first one out of sequence marks the gap.
    let gap = (base..).zip(&taken).take_while(|(cookie, dentry)| *cookie == dentry.cookie).count();
    if gap as u64 == COOKIES_PER_HASH {
        fail!(NoSpace, "too many names with the hash of {name} in directory {dir}");
    }
    Ok(base + gap as u64)
}

/// Ends the walk through a corrupt tree that has a cycle.
const DEPTH_MAX: usize = 1 << 16;
/// Entries in one read of a scan.
const PAGE: usize = 1024;

/// A directory and its ancestors, nearest first. It ends early where a row is missing.
pub fn lineage(view: &dyn Read, mut dir: Ino) -> Result<Vec<Ino>> {
    let mut found = Vec::new();
    while dir != Ino(0) && found.len() < DEPTH_MAX {
        if dir == Ino::ROOT {
            found.push(dir);
            break;
        }
        let Some(row) = view.inode(dir)? else { break };
        found.push(std::mem::replace(&mut dir, row.attr.parent));
    }
    Ok(found)
}

/// Scans a directory for the first entry that `is_wanted`, without a permission check.
pub fn find_entry(
    view: &dyn Read,
    dir: Ino,
    mut is_wanted: impl FnMut(&Dentry) -> bool,
) -> Result<Option<Dentry>> {
    let mut first = 0;
    loop {
        let page = view.dentries(dir, first, i64::MAX as u64, PAGE)?;
        let next = page.get(PAGE - 1).map(|last| last.cookie + 1);
        match (page.into_iter().find(&mut is_wanted), next) {
            (None, Some(next)) => first = next,
            (found, _) => return Ok(found),
        }
    }
}

/// All entries of a directory, without a permission check.
pub fn all_entries(view: &dyn Read, dir: Ino) -> Result<Vec<Dentry>> {
    let mut all = Vec::new();
    find_entry(view, dir, |entry| {
        all.push(entry.clone());
        false
    })?;
    Ok(all)
}
