//! From a directory up to the root.

use crate::storage::metadata::{Dentry, Read};
use dfs_core::{Ino, Result};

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
