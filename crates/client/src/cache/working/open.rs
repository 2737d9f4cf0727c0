//! Opening a working file.

use super::buffered::BufferCondition;
use super::state::Backing;
use super::store::{Store, open_or_create};
use super::{Shared, State};
use crate::cache::descriptors::Descriptor;
use crate::cache::disk::io_error;
use crate::cache::index::SMALL_MAX;
use crate::cache::journal::{Journal, Owner, StoredJournal};
use crate::cache::map::FileMap;
use dfs_core::range::RangeSet;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;

/// The initial state of a working file.
pub(in crate::cache) enum Start {
    /// Empty, with this version and size. No file exists, and none is created yet for a small file.
    New(u64, u64),
    /// Like `New`, but an obsolete file exists on disk.
    Obsolete(u64, u64),
    /// Like `New`, but no file is created whatever the size.
    Diskless(u64, u64),
    /// With the clean data that the index describes.
    Indexed(FileMap),
    /// With clean data of this version and size, stored in the index itself.
    InIndex(u64, u64),
    /// With the clean data that the index describes plus a journal, and the clean bytes themselves
    /// if they are stored in the index.
    Unsaved(FileMap, Box<StoredJournal>, Option<Vec<u8>>),
}

impl Start {
    /// Whether the file is created or emptied.
    pub(super) fn is_new(&self) -> bool {
        matches!(self, Start::New(..) | Start::Obsolete(..) | Start::Diskless(..))
    }
}

/// What a working file contains when it is opened.
struct InitialData {
    map: FileMap,
    file: Store,
    journal: Option<Journal>,
    corrupt: bool,
}

impl InitialData {
    fn open(shared: &Shared, ino: Ino, path: &Path, start: Start) -> Result<InitialData> {
        let clean = |map, file| InitialData { map, file, journal: None, corrupt: false };
        let in_memory = |ver, size| Ok(clean(FileMap::new(ver, size), Store::Memory(Vec::new())));
        let (mut map, is_new, work) = match start {
            Start::New(ver, size) if size <= SMALL_MAX => return in_memory(ver, size),
            Start::InIndex(ver, size) | Start::Diskless(ver, size) => return in_memory(ver, size),
            Start::New(ver, size) | Start::Obsolete(ver, size) => {
                (FileMap::new(ver, size), true, None)
            }
            Start::Indexed(map) => (map, false, None),
            Start::Unsaved(map, found, kept) => (map, false, Some((found, kept))),
        };
        let file = open_or_create(shared, ino, path, is_new)?;
        let (mut journal, mut corrupt) = (None, false);
        if let Some((found, kept)) = work {
            let kept = kept.unwrap_or_default();
            file.write_all_at(&kept, 0).map_err(|e| io_error("fill", path, &e))?;
            journal = Some(found.resume(&mut map, &file)?);
            // A mapping changes unsaved bytes without a record.
            let is_mapped = shared.directory.mapped(ino).exists();
            corrupt = !is_mapped && !found.verify_writes(&mut map, &file)?;
        }
        set_size(&file, path, map.size)?;
        Ok(InitialData { map, file: Store::Disk(Descriptor::new(path, file)), journal, corrupt })
    }
}

impl State {
    /// Opens the data and the journal that `start` describes.
    pub(super) fn open(shared: &Shared, ino: Ino, start: Start) -> Result<State> {
        let path = shared.directory.data(ino);
        let new = start.is_new();
        let in_index = matches!(start, Start::InIndex(..));
        let from_index = matches!(start, Start::Indexed(..) | Start::Unsaved(..));
        let (mut verifier, mut boot) = (shared.directory.verifier(), shared.directory.boot());
        let (mut owner, mut since) = (Owner::default(), Timestamp::default());
        if let Start::Unsaved(_, found, _) = &start {
            (owner, since) = (found.header.owner.clone(), found.header.time);
            (verifier, boot) = (found.header.verifier, found.header.boot);
        }
        let InitialData { map, file, journal, corrupt } =
            InitialData::open(shared, ino, &path, start)?;
        if file.on_disk().is_some() {
            shared.open.fetch_add(1, Ordering::Relaxed);
        }
        Ok(State {
            path,
            file,
            owner,
            since,
            verifier,
            boot,
            snapshot: 0,
            rewritten: RangeSet::new(),
            min_since: map.min_size,
            ahead: Vec::new(),
            last_ahead: 0,
            read_at: 0,
            passthrough: Backing::unread(&map),
            corrupt,
            row_changed: new,
            whole_row: new,
            gone: false,
            condition: BufferCondition::default(),
            map,
            in_index,
            from_index,
            needs_reconciling: from_index,
            journal,
        })
    }
}

fn set_size(file: &File, path: &Path, size: u64) -> Result<()> {
    let len = file.metadata().map_err(|e| io_error("inspect", path, &e))?.len();
    if len == size {
        return Ok(());
    }
    file.set_len(size).map_err(|e| io_error("set the size of", path, &e))
}
