//! Open file handles.

use super::view::View;
use crate::cache::Reservation;
use crate::content::file::File;
use crate::content::file::pages::Pages;
use crate::pending::queue::fences::Origin;
use crate::session::rollbacks::Base;
use crate::types::OpenFlags;
use dfs_core::access::Credentials;
use dfs_core::loss::{Access, Cause, Stamp, Verdict};
use dfs_core::open_mode::{Mode, OpenKind};
use dfs_core::range::Range;
use dfs_core::read_ahead::Sequence;
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Distance behind a sequential reader at which pages are dropped.
const BEHIND: u64 = 8 * 1024 * 1024;
/// Granularity of dropping those pages.
const BEHIND_STEP: u64 = 4 * 1024 * 1024;

/// The position of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePosition {
    Offset(u64),
    /// The current end of the file.
    End,
    /// An offset written back from the page cache, whose pages wait for this write.
    Pages {
        off: u64,
        /// Their stores precede every change of another client that they lack.
        is_timely: bool,
    },
}

impl WritePosition {
    /// For checks, which do not depend on the offset.
    pub(crate) const ANY_OFFSET: WritePosition = WritePosition::Offset(0);

    pub(crate) fn offset(self) -> Option<u64> {
        match self {
            WritePosition::Offset(off) | WritePosition::Pages { off, .. } => Some(off),
            WritePosition::End => None,
        }
    }

    pub(crate) fn behind(self, bytes: u64) -> WritePosition {
        match self {
            WritePosition::Offset(off) => WritePosition::Offset(off + bytes),
            WritePosition::Pages { off, is_timely } => {
                WritePosition::Pages { off: off + bytes, is_timely }
            }
            WritePosition::End => WritePosition::End,
        }
    }
}

/// One open file.
#[derive(Debug)]
pub(crate) struct Handle {
    /// The file.
    pub(crate) file: Arc<File>,
    /// How it was opened.
    pub(crate) flags: OpenFlags,
    /// The credentials of the opener.
    pub(crate) creds: Credentials,
    /// The origin of the open.
    pub(crate) origin: Origin,
    /// The version a handle with `reads=snapshot` stays on.
    pub(crate) snapshot: Option<Arc<View>>,
    /// Its share of the cache for read-ahead, from the first sequential read on.
    pub(crate) read_ahead: OnceLock<Reservation>,
    /// It is from an earlier daemon, and its file, version or locks are gone.
    pub(crate) is_stale: AtomicBool,
    /// The owner of the last exclusive record lock that was granted through it.
    pub(crate) lock_owner: Mutex<Option<u64>>,
    /// Set if it can write, also if it does so in strict mode.
    pub(crate) base: OnceLock<Arc<Base>>,
    /// The call that opened it.
    pub(crate) opener: Option<Stamp>,
    /// The last thread that no lost lock has kept from writing, and the latest loss at that time.
    pub(crate) admitted_writer: Mutex<Option<(u32, u64)>>,
    /// Its stamp among the losses of the file.
    opened_at: u64,
    recent: Mutex<RecentReads>,
}

#[derive(Debug, Default)]
struct RecentReads {
    /// Failures of the file this handle has reported.
    reported: u64,
    sequence: Sequence,
    /// The furthest offset read since the last seek, and the end of the range already dropped.
    front: u64,
    left: u64,
}

impl Handle {
    /// A handle on `file`, which counts it as open already.
    pub(crate) fn new(
        file: Arc<File>,
        flags: OpenFlags,
        creds: Credentials,
        origin: Origin,
        opener: Option<Stamp>,
        snapshot: Option<Arc<View>>,
    ) -> Handle {
        let mut state = file.lock();
        if flags.write {
            state.writer = creds.uid;
        }
        let opened_at = state.losses.stamp();
        let recent = RecentReads { reported: state.failures, ..RecentReads::default() };
        drop(state);
        let (read_ahead, recent) = (OnceLock::new(), Mutex::new(recent));
        let (is_stale, lock_owner, base) = Default::default();
        Handle {
            file,
            flags,
            creds,
            origin,
            snapshot,
            read_ahead,
            is_stale,
            lock_owner,
            base,
            opener,
            admitted_writer: Mutex::default(),
            opened_at,
            recent,
        }
    }

    /// The kind of access, which determines how the kernel opens the handle.
    pub(crate) fn kind(&self) -> OpenKind {
        if self.flags.append || self.flags.direct || self.snapshot.is_some() {
            OpenKind::Direct
        } else if self.flags.write {
            OpenKind::Write
        } else {
            OpenKind::Read
        }
    }

    /// What this handle reads.
    pub(crate) fn view(&self) -> Arc<View> {
        self.snapshot.clone().unwrap_or_else(|| self.file.view())
    }

    /// The view that fills the pages of `range` through this handle. All handles share them, so a
    /// mapping sees its snapshot only while no handle reads the newest version through them.
    pub(crate) fn view_of_pages(&self, range: Range) -> Arc<View> {
        self.file.outdated.refresh(range);
        self.file.kernel_has_pages.store(true, Ordering::SeqCst);
        let mut state = self.file.lock();
        match &self.snapshot {
            Some(view) if state.mode.mode() != Mode::Cached => {
                if !Arc::ptr_eq(view, &state.view) {
                    state.pages = Pages::Mixed;
                }
                Arc::clone(view)
            }
            _ => Arc::clone(&state.view),
        }
    }

    /// Fails permanently with `Io` if the file's record locks were lost (PROTOCOL 2.3 step 7).
    pub(crate) fn check(&self) -> Result<()> {
        let ino = self.file.ino;
        if self.is_stale.load(Ordering::Relaxed) {
            let text = format!("a handle of inode {ino} did not survive the restart of the daemon");
            return Err(FsError::new(Code::Io, text));
        }
        self.admit(Access::Read)
    }

    fn admit(&self, access: Access) -> Result<()> {
        let verdict = self.file.lock().losses.admit(self.opened_at, access);
        let (Verdict::Fail(cause), ino) = (verdict, self.file.ino) else { return Ok(()) };
        let text = match cause {
            Cause::Locks => format!("record locks of inode {ino} were lost"),
            Cause::Data => {
                format!("unsaved bytes of inode {ino} were lost or are in the recovery area")
            }
            Cause::Lease => {
                format!("the lock on inode {ino} expired and another client changed it")
            }
        };
        Err(FsError::new(Code::Io, text))
    }

    /// Also fails if a write here would follow data that was moved to the recovery area (9.4) or
    /// rolled back (6.8).
    pub(crate) fn check_write(&self, at: WritePosition) -> Result<()> {
        self.check()?;
        match (at, self.base.get()) {
            (WritePosition::Offset(_), Some(base)) => base.check()?,
            (WritePosition::Pages { .. }, Some(base)) => base.check().and(base.check_pages())?,
            // An append does not depend on what the program has read.
            _ => {}
        }
        if !self.flags.write {
            // Strict mode writes without the whole-file cache.
            return Ok(());
        }
        self.admit(if at == WritePosition::End { Access::Append } else { Access::Write })
    }

    /// Checks the access that a program has asked for at the open.
    pub(crate) fn check_as(&self, flags: OpenFlags) -> Result<()> {
        match (flags.write, flags.append) {
            (false, _) => self.check(),
            (true, true) => self.check_write(WritePosition::End),
            (true, false) => self.check_write(WritePosition::ANY_OFFSET),
        }
    }

    /// Returns a commit failure that this handle has not reported. As with fsync(2), each handle
    /// reports it once.
    pub(crate) fn unreported(&self) -> Result<()> {
        let state = self.file.lock();
        let mut recent = self.recent.lock();
        if recent.reported == state.failures {
            return Ok(());
        }
        recent.reported = state.failures;
        match &state.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Marks all failures so far as reported by this handle.
    pub(crate) fn reported(&self) {
        let failures = self.file.lock().failures;
        self.recent.lock().reported = failures;
    }

    /// How far to read ahead after a read from `off` to `end`.
    pub(crate) fn ahead(&self, off: u64, end: u64) -> u64 {
        self.recent.lock().sequence.ahead(off, end)
    }

    /// The range that a sequential reader has left behind after a read from `off` to `end`. Each
    /// byte is returned once, even if the reader starts over.
    pub(crate) fn leaves_behind(&self, off: u64, end: u64) -> Option<Range> {
        let mut recent = self.recent.lock();
        if recent.front.abs_diff(off) > BEHIND {
            recent.front = end;
            recent.left = recent.left.max(off);
        }
        // Concurrent reads arrive in any order.
        recent.front = recent.front.max(end);
        let stop = recent.front.saturating_sub(BEHIND) / BEHIND_STEP * BEHIND_STEP;
        let left = Range::new(recent.left, stop);
        recent.left = recent.left.max(stop);
        (!left.is_empty()).then_some(left)
    }
}

/// The open handles by number. Numbers are never reused.
#[derive(Debug, Default)]
pub(crate) struct HandleTable {
    open: Mutex<HashMap<u64, Arc<Handle>>>,
    last: AtomicU64,
}

impl HandleTable {
    /// Adds a handle and returns it with its number.
    pub(crate) fn add(&self, handle: Handle) -> (u64, Arc<Handle>) {
        let fh = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let handle = Arc::new(handle);
        self.open.lock().insert(fh, Arc::clone(&handle));
        (fh, handle)
    }

    /// Makes the numbers of new handles start above `last`.
    pub(crate) fn continue_after(&self, last: u64) {
        self.last.store(last, Ordering::Relaxed);
    }

    /// Adds or replaces a handle that an earlier daemon has opened.
    pub(crate) fn restore(&self, fh: u64, handle: Handle) {
        self.open.lock().insert(fh, Arc::new(handle));
    }

    /// The handle; `BadHandle` if there is none.
    pub(crate) fn get(&self, fh: u64) -> Result<Arc<Handle>> {
        let handle = self.open.lock().get(&fh).cloned();
        handle.ok_or_else(|| FsError::new(Code::BadHandle, format!("handle {fh} is not open")))
    }

    /// Removes a handle; `BadHandle` if there is none.
    pub(crate) fn remove(&self, fh: u64) -> Result<Arc<Handle>> {
        let handle = self.open.lock().remove(&fh);
        handle.ok_or_else(|| FsError::new(Code::BadHandle, format!("handle {fh} is not open")))
    }

    /// The number of the handle that was opened last.
    pub(crate) fn newest(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// The handles that can write, also in strict mode, with their numbers.
    pub(crate) fn writers(&self) -> Vec<(u64, Arc<Handle>)> {
        let open = self.open.lock();
        let writers = open.iter().filter(|(_, it)| it.flags.write || it.base.get().is_some());
        writers.map(|(fh, handle)| (*fh, Arc::clone(handle))).collect()
    }

    /// Whether a file has a handle other than `fh`.
    pub(crate) fn has_other(&self, ino: Ino, fh: u64) -> bool {
        self.open.lock().iter().any(|(number, handle)| handle.file.ino == ino && *number != fh)
    }

    /// Whether an open of the file has been completed.
    pub(crate) fn has(&self, file: &File) -> bool {
        self.open.lock().values().any(|handle| handle.file.ino == file.ino)
    }

    /// Whether there are handles.
    pub(crate) fn any(&self) -> bool {
        !self.open.lock().is_empty()
    }

    /// Whether a handle could map the file for writing.
    pub(crate) fn can_map(&self, file: &File) -> bool {
        self.open
            .lock()
            .values()
            .any(|it| it.file.ino == file.ino && it.flags.read && it.flags.write)
    }

    /// The versions that open handles stay on.
    pub(crate) fn snapshots(&self) -> Vec<Arc<View>> {
        self.open.lock().values().filter_map(|handle| handle.snapshot.clone()).collect()
    }
}
