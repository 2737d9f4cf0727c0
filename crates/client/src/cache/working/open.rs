//! Opening a working file.

use super::backing::Backing;
use super::buffered::{Buffered, Terms};
use super::store::{Store, open_or_make};
use super::{Shared, State, WorkingFile};
use crate::cache::descriptors::Descriptor;
use crate::cache::disk::io_error;
use crate::cache::index::SMALL_MAX;
use crate::cache::journal::{Journal, Owner, StoredJournal};
use crate::cache::map::FileMap;
use dfs_core::range::RangeSet;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The initial state of a working file.
pub(in crate::cache) enum Start {
    /// Empty, with this version and size. No file exists, and none is created yet for a small file.
    New(u64, u64),
    /// Like `New`, but an obsolete file exists on disk.
    Void(u64, u64),
    /// Like `New`, but no file is created whatever the size.
    Diskless(u64, u64),
    /// With the clean data that the index describes.
    Known(FileMap),
    /// With clean data of this version and size, stored in the index itself.
    Kept(u64, u64),
    /// With the clean data that the index describes plus a journal, and the clean bytes themselves
    /// if they are stored in the index.
    Unsaved(FileMap, Box<StoredJournal>, Option<Vec<u8>>),
}

/// What a working file contains when it is opened.
struct Content {
    map: FileMap,
    file: Store,
    journal: Option<Journal>,
    corrupt: bool,
}

impl Content {
    fn open(shared: &Shared, ino: Ino, path: &Path, start: Start) -> Result<Content> {
        let clean = |map, file| Content { map, file, journal: None, corrupt: false };
        let in_memory = |ver, size| Ok(clean(FileMap::new(ver, size), Store::Memory(Vec::new())));
        let (mut map, is_new, work) = match start {
            Start::New(ver, size) if size <= SMALL_MAX => return in_memory(ver, size),
            Start::Kept(ver, size) | Start::Diskless(ver, size) => return in_memory(ver, size),
            Start::New(ver, size) | Start::Void(ver, size) => (FileMap::new(ver, size), true, None),
            Start::Known(map) => (map, false, None),
            Start::Unsaved(map, found, kept) => (map, false, Some((found, kept))),
        };
        let file = open_or_make(shared, ino, path, is_new)?;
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
        Ok(Content { map, file: Store::Disk(Descriptor::new(path, file)), journal, corrupt })
    }
}

impl WorkingFile {
    /// Opens the working file. `counted` is the disk usage already accounted for it. A clean file
    /// that cannot be opened starts empty and in memory.
    pub(in crate::cache) fn open(
        shared: &Arc<Shared>,
        ino: Ino,
        counted: u64,
        start: Start,
    ) -> Result<WorkingFile> {
        let (ver, size) = match &start {
            Start::Unsaved(..) => return WorkingFile::try_open(shared, ino, counted, start),
            Start::Known(map) => (map.base_ver, map.size),
            Start::New(ver, size)
            | Start::Void(ver, size)
            | Start::Kept(ver, size)
            | Start::Diskless(ver, size) => (*ver, *size),
        };
        WorkingFile::try_open(shared, ino, counted, start).or_else(|error| {
            shared.suspect(&error);
            shared.remove_or_leave(&shared.directory.data(ino));
            WorkingFile::try_open(shared, ino, counted, Start::Diskless(ver, size))
        })
    }

    fn try_open(shared: &Arc<Shared>, ino: Ino, counted: u64, start: Start) -> Result<WorkingFile> {
        let path = shared.directory.data(ino);
        let new = matches!(start, Start::New(..) | Start::Void(..) | Start::Diskless(..));
        let in_index = matches!(start, Start::Kept(..));
        let from_index = matches!(start, Start::Known(..) | Start::Unsaved(..));
        let (mut verifier, mut boot) = (shared.directory.verifier(), shared.directory.boot());
        let (mut owner, mut since) = (Owner::default(), Timestamp::default());
        if let Start::Unsaved(_, found, _) = &start {
            (owner, since) = (found.header.owner.clone(), found.header.time);
            (verifier, boot) = (found.header.verifier, found.header.boot);
        }
        let Content { map, file, journal, corrupt } = Content::open(shared, ino, &path, start)?;
        if file.on_disk().is_some() {
            shared.open.fetch_add(1, Ordering::Relaxed);
        }
        let state = State {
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
            terms: Terms::default(),
            map,
            in_index,
            from_index,
            journal,
        };
        let working = WorkingFile::with(state, shared, ino, counted);
        working.drop_idle_journal(&mut working.lock_unloaded())?;
        working.count_first(new)?;
        Ok(working)
    }

    /// Accounts for the disk usage at open. `new` means that the file was created or emptied.
    fn count_first(&self, new: bool) -> Result<()> {
        let state = self.lock_unloaded();
        if new {
            self.count_disk(0);
        } else if !state.in_index {
            self.account(&state)?;
        }
        Ok(())
    }

    fn with(state: State, shared: &Arc<Shared>, ino: Ino, counted: u64) -> WorkingFile {
        WorkingFile {
            ino,
            shared: Arc::clone(shared),
            dirty_bytes: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(counted),
            held_bytes: AtomicU64::new(0),
            buffered: Buffered::default(),
            state: Mutex::new(state),
        }
    }
}

fn set_size(file: &File, path: &Path, size: u64) -> Result<()> {
    let len = file.metadata().map_err(|e| io_error("inspect", path, &e))?.len();
    if len == size {
        return Ok(());
    }
    file.set_len(size).map_err(|e| io_error("set the size of", path, &e))
}
