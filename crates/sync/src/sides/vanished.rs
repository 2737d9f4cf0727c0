//! Recognizes a restricted file that was renamed and then replaced, as by `mv` and `sed -i`.
//!
//! The new inode has no link to the recorded one, but such programs preserve the mode. An unknown
//! file with the mode of a vanished one may therefore have its data. That is only a suspicion, so
//! it justifies admitting nobody, and not the vanished file's group.

use crate::local::fs::{Root, creation_time};
use crate::state::journal::{Journal, Record};
use dfs_core::access::{Acl, READ};
use dfs_core::new_inode::Original;
use dfs_core::time::Timestamp;
use dfs_paths::failure::Result;
use dfs_paths::path::split;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// A file that keeps being replaced can be examined after the deletion of its former name. One that
/// is created this many seconds later is unrelated, also if sync is never idle.
const SUSPECT_FOR_S: i64 = 60;

/// The restricted files that have left their recorded paths since sync was last idle.
#[derive(Default)]
pub struct Vanished {
    /// By their permissions, which few files differ in.
    groups: Vec<Group>,
    /// The latest path at which each local inode with a record was seen instead.
    moved: BTreeMap<u64, Vec<u8>>,
}

struct Group {
    original: Original,
    /// The local mode.
    mode: u32,
    files: BTreeMap<Vec<u8>, File>,
}

struct File {
    record: Record,
    /// After its deletion on the server, the latest creation time of a file that may come from it.
    until: Option<Timestamp>,
}

/// Whether the group or the ACL decides who may read a file.
fn has_selected_readers(original: &Original) -> bool {
    let mut entries = original.acl.iter().flat_map(Acl::entries);
    let excludes = original.mode & 0o044 != 0o044 || entries.any(|it| it.perm & READ == 0);
    !original.is_directory && original.mode & 0o044 != 0 && excludes
}

/// Whether a local entry is the recorded inode, and has not merely reused its number.
pub fn is_same_inode(meta: &Metadata, ino: u64, ctime: Timestamp) -> bool {
    meta.ino() == ino && (ctime == Timestamp::default() || creation_time(meta) <= Some(ctime))
}

fn is_recorded_inode(meta: &Metadata, record: &Record) -> bool {
    is_same_inode(meta, record.stamp.ino, record.stamp.ctime)
}

impl Vanished {
    /// Notes that `path` now has the entry `meta`, or none, and that it differs from the journal.
    pub fn note(&mut self, journal: &Journal, path: &[u8], meta: Option<&Metadata>) -> Result<()> {
        if let Some(meta) = meta.filter(|_| !self.groups.is_empty()) {
            self.moved.insert(meta.ino(), path.to_vec());
        }
        let Some(record) = journal.get(path) else { return Ok(()) };
        if meta.is_some_and(|meta| is_recorded_inode(meta, record)) {
            return Ok(());
        }
        let Some(original) = journal.original(path)?.filter(has_selected_readers) else {
            return Ok(());
        };
        let mode = journal.skipped(path).mode.unwrap_or(record.stored.state.kept.mode);
        let known = self.groups.iter().position(|it| it.mode == mode && it.original == original);
        let at = known.unwrap_or(self.groups.len());
        self.groups.extend(known.is_none().then(|| Group {
            original,
            mode,
            files: BTreeMap::new(),
        }));
        self.groups[at].files.insert(path.to_vec(), File { record: record.clone(), until: None });
        Ok(())
    }

    /// Notes a deletion on the server.
    pub fn note_deletion(&mut self, path: &[u8], now: Timestamp) {
        let files = self.groups.iter_mut().filter_map(|group| group.files.get_mut(path));
        let until = Timestamp { seconds: now.seconds + SUSPECT_FOR_S, ..now };
        files.for_each(|file| file.until = Some(until));
    }

    /// Finds a file that the unknown local file `meta` may come from, and that excludes readers
    /// of `path`. Returns its path and its permissions.
    pub fn suspect(
        &mut self,
        (root, journal): (&Root, &Journal),
        path: &[u8],
        meta: &Metadata,
    ) -> Result<Option<(Vec<u8>, Original)>> {
        let mode = meta.mode() & 0o777;
        let replaced = journal.get(path).filter(|it| it.stored.state.kept.mode == mode);
        // Otherwise every save of a file with this mode would be suspect.
        let is_closer = |file: &File| {
            let distance = |record: &Record| record.stamp.size.abs_diff(meta.len());
            replaced.is_none_or(|replaced| distance(&file.record) < distance(replaced))
        };
        for Group { original, files, .. } in self.groups.iter_mut().filter(|it| it.mode == mode) {
            if !is_restricted_at(journal, original, path)? {
                continue;
            }
            let (mut found, mut present) = (None, Vec::new());
            for (former, file) in files.iter().filter(|(_, file)| is_closer(file)) {
                let at = |path: &[u8]| root.meta(path).ok().flatten();
                let moved = self.moved.get(&file.record.stamp.ino).and_then(|to| at(to));
                if file.until.is_none() && journal.get(former).is_none()
                    || at(former).is_some_and(|it| it.is_file() && it.mode() & 0o777 == mode)
                {
                    present.push(former.clone());
                } else if !moved.is_some_and(|it| is_recorded_inode(&it, &file.record))
                    && file.until.is_none_or(|time| creation_time(meta) <= Some(time))
                {
                    found = Some(former.clone());
                    break;
                }
            }
            present.iter().for_each(|former| drop(files.remove(former)));
            if let Some(former) = found {
                return Ok(Some((former, original.clone())));
            }
        }
        Ok(None)
    }
}

/// Whether an upload to `path` could admit users that `original` excludes.
fn is_restricted_at(journal: &Journal, original: &Original, path: &[u8]) -> Result<bool> {
    if let Some(known) = journal.original(path)?.filter(|it| !it.is_directory) {
        return Ok((known.gid, &known.acl) != (original.gid, &original.acl));
    }
    // A new directory inherits from the nearest one that the server has.
    let mut dir = path;
    while !dir.is_empty() {
        dir = split(dir).0;
        if let Some(dir) = journal.original(dir)? {
            return Ok(original.is_restricted_within(&dir));
        }
    }
    Ok(true)
}
