//! Chooses the entries of the trash that make up the latest deletion of a path.

use super::compare::Trees;
use crate::nameserver::resolve::{Context, Place};
use crate::nameserver::timeline::trash::Entry;
use crate::storage::metadata::past::{At, FINAL};
use crate::storage::metadata::{Read, records};
use dfs_core::attr::Kind;
use dfs_core::history::retention::start_of_deletion;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// A file that lived for fewer nanoseconds may have been a temporary one.
const TEMPORARY: i64 = 1_000_000_000;

type ByPath = BTreeMap<Vec<Name>, Entry>;

/// What to restore from the trash.
pub(super) struct Choice {
    /// The entries, by path.
    pub entries: ByPath,
    /// By ID, the inodes that an interrupted restore has made from entries.
    pub copies: BTreeMap<u64, Ino>,
    /// The paths of a removed tree that other files have now, or whose directory is in the trash
    /// of another user.
    pub taken: Vec<Vec<Name>>,
    /// The number of paths that belong to other deletions.
    pub left: u64,
}

fn is_dir(entry: &Entry) -> bool {
    entry.removal.inode_kind() == Kind::Directory
}

fn seconds(entry: &Entry) -> i64 {
    records::time(entry.removal.time).seconds
}

/// Chooses from the entries at, below and above `path`. With `is_moved`, they are restored
/// elsewhere. Fails with `NotFound` or `Exists`.
pub(super) fn choose(
    cx: &Context<'_>,
    store: &dyn Read,
    entries: Vec<Entry>,
    path: &[Name],
    is_moved: bool,
) -> Result<Choice> {
    let trees = Trees::new(cx, store, FINAL);
    let dirs = entries.iter().filter(|entry| is_dir(entry));
    let removed_dirs: BTreeSet<u64> = dirs.clone().map(|entry| entry.removal.ino).collect();
    let dirs: ByPath = dirs.map(|entry| (entry.path.clone(), entry.clone())).collect();
    let (mut missing, mut taken, mut copies) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut all = Vec::new();
    for entry in entries.into_iter().filter(|entry| entry.path.starts_with(path)) {
        let live = if is_moved { None } else { trees.at_path(&entry.path)? };
        let Some(live) = live else {
            all.push(entry.clone());
            missing.push(entry);
            continue;
        };
        if let Some(old) = trees.old.inode(Ino(entry.removal.ino))?
            && trees.is_copy(&old.attr, &live)?
        {
            copies.insert(entry.id, live.ino);
            all.push(entry.clone());
        }
        taken.push((entry, live.kind));
    }
    if missing.is_empty() {
        let (code, text) = match taken.iter().any(|(entry, _)| entry.path == path) {
            true => (Code::Exists, "the path exists: use --to, or `dfs versions`"),
            false => (
                Code::NotFound,
                "the trash has nothing of yours at this path: see `dfs trash list`",
            ),
        };
        return Err(FsError::new(code, text));
    }
    let paths = BTreeSet::from_iter(missing.iter().map(|entry| entry.path.clone()));
    // With its copies, a repeated restore chooses the same deletion as the interrupted one.
    let (start, deletion) = Some(latest_deletion(all, path))
        .filter(|(_, entries)| entries.iter().any(|entry| !copies.contains_key(&entry.id)))
        .unwrap_or_else(|| latest_deletion(missing, path));
    let chosen = without_temporary_files(store, deletion)?;
    // In a live directory, a name that is taken has usually been replaced on purpose.
    taken.retain(|(entry, kind)| {
        seconds(entry) >= start
            && !chosen.contains_key(&entry.path)
            && removed_dirs.contains(&entry.removal.dir)
            && !(is_dir(entry) && *kind == Kind::Directory)
    });
    let mut taken =
        Vec::from_iter(BTreeSet::from_iter(taken.into_iter().map(|(entry, _)| entry.path)));
    let left = paths.iter().filter(|path| !chosen.contains_key(*path)).count() as u64;
    let is_present = |dir: &[Name]| match is_moved {
        true => Ok(dir.len() < path.len()),
        false => Ok(trees.at_path(dir)?.is_some_and(|live| live.kind == Kind::Directory)),
    };
    let (entries, orphans) = add_parents(chosen, &dirs, is_present)?;
    taken.extend(orphans);
    Ok(Choice { entries, copies, taken, left })
}

/// Counts the paths of `others` that went with the chosen entries at and below `path`, and are
/// still missing. One deletion is a burst of removals by one user.
pub(super) fn left_of_others(
    cx: &Context<'_>,
    store: &dyn Read,
    choice: &Choice,
    path: &[Name],
    mut others: Vec<Entry>,
) -> u64 {
    let chosen = || choice.entries.values().filter(|entry| entry.path.starts_with(path));
    let Some((first, last)) = chosen().map(seconds).min().zip(chosen().map(seconds).max()) else {
        return 0;
    };
    let removers = BTreeSet::from_iter(chosen().map(|entry| entry.removal.remover));
    others.retain(|entry| removers.contains(&entry.removal.remover));
    let start = start_of_deletion(others.iter().map(seconds).collect(), first);
    // The same search, with time reversed.
    let end = -start_of_deletion(others.iter().map(|entry| -seconds(entry)).collect(), -last);
    others.retain(|entry| (start..=end).contains(&seconds(entry)));
    let trees = Trees::new(cx, store, FINAL);
    let paths = BTreeSet::from_iter(others.into_iter().map(|entry| entry.path));
    let is_missing = |path: &&Vec<Name>| {
        !choice.entries.contains_key(*path) && !matches!(trees.at_path(path), Ok(Some(_)))
    };
    paths.iter().filter(is_missing).count() as u64
}

/// The second at which the latest deletion at or below `path` began, and its entries.
fn latest_deletion(mut entries: Vec<Entry>, path: &[Name]) -> (i64, Vec<Entry>) {
    let last = entries.iter().rfind(|entry| entry.path == path).or(entries.last());
    let (last_id, last_time) = last.map_or((0, 0), |last| (last.id, seconds(last)));
    entries.retain(|entry| entry.id <= last_id);
    let start = start_of_deletion(entries.iter().map(seconds).collect(), last_time);
    entries.retain(|entry| seconds(entry) >= start);
    (start, entries)
}

/// Leaves out the short-lived files that were gone before another entry was created, such as the
/// lock files of a program that ran just before the deletion.
fn without_temporary_files(store: &dyn Read, entries: Vec<Entry>) -> Result<ByPath> {
    let mut lives = Vec::new();
    for entry in &entries {
        let row = At { store, point: FINAL }.inode(Ino(entry.removal.ino))?;
        // The removal was its last change.
        lives.push(row.map(|row| [row.attr.btime, row.attr.ctime].map(records::nanos)));
    }
    let newest = lives.iter().flatten().map(|[created, _]| *created).max().unwrap_or(0);
    let is_temporary = |[created, removed]: [i64; 2]| {
        removed < newest && removed.saturating_sub(created) < TEMPORARY
    };
    let all = entries.into_iter().zip(lives);
    let kept = all.filter(|(entry, life)| is_dir(entry) || !life.is_some_and(is_temporary));
    Ok(kept.map(|(entry, _)| (entry.path.clone(), entry)).collect())
}

/// Adds the removed directories above the `chosen` entries that are missing, and drops the entries
/// that would be below a file. Also returns the paths for which `dirs` lacks a directory, and fails
/// if that leaves nothing to restore.
fn add_parents(
    chosen: ByPath,
    dirs: &ByPath,
    is_present: impl Fn(&[Name]) -> Result<bool>,
) -> Result<(ByPath, Vec<Vec<Name>>)> {
    let (mut all, mut orphans, mut lacking) = (ByPath::new(), Vec::new(), None);
    'entries: for (path, entry) in chosen {
        let mut parents = Vec::new();
        for above in (1..path.len()).map(|depth| &path[..depth]) {
            match all.get(above) {
                Some(dir) if is_dir(dir) => {}
                Some(_) => continue 'entries,
                None if is_present(above)? => {}
                None => {
                    let Some(dir) = dirs.get(above) else {
                        lacking.get_or_insert_with(|| Place::Path(above.to_vec()));
                        orphans.push(path.clone());
                        continue 'entries;
                    };
                    parents.push((above.to_vec(), dir.clone()));
                }
            }
        }
        all.extend(parents);
        all.insert(path, entry);
    }
    if let Some(dir) = lacking.filter(|_| all.is_empty()) {
        fail!(NotFound, "the directory {dir} is not in your trash");
    }
    Ok((all, orphans))
}
