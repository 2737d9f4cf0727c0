//! The two sides of a sync, the components that change them safely, and reading a local path.

pub mod access;
mod conflict;
pub mod content;
pub mod download;
pub mod guard;
mod limits;
pub mod permissions;
pub mod remote;
pub mod rename;
mod replacement;

use crate::error::{Refusal, StepError};
use crate::host::Host;
use crate::local::fs::{Location, Root, Stamp, kind, now};
use crate::local::ignore::Ignore;
use crate::local::retention::Retention;
use crate::local::workdir::UniqueNumbers;
use crate::state::journal::Journal;
use crate::state::log::Log;
use access::WriteAccess;
use conflict::Conflicts;
use content::ExpectedFile;
use dfs_core::attr::Kind;
use dfs_core::sync::{Direction, EntryContent, RemoteState, State, SyncedAttrs};
use dfs_paths::client::Entry;
use dfs_paths::xattrs;
use download::Downloader;
use guard::{Baseline, Guard};
use limits::CopyLimits;
use parking_lot::Mutex;
use permissions::Permissions;
use remote::{Remote, remote_state};
use replacement::Replacer;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

/// A file changed this recently may still be being written. Longer than the file system's timestamp
/// granularity, so that any later write changes the time.
pub const QUIET: Duration = Duration::from_millis(200);
/// A file that does not stop growing is uploaded after this long, and after a further second for
/// each `GROWING_BYTES_PER_SECOND` of its size, because every upload reads all of it.
const GROWING_DELAY: Duration = Duration::from_secs(4);
const GROWING_BYTES_PER_SECOND: u64 = 20 << 20;

/// The two sides and their last synchronized state.
pub struct Sides {
    /// The local directory.
    pub root: Arc<Root>,
    pub remote: Arc<Remote>,
    pub ignore: Arc<Ignore>,
    /// Lock it only briefly.
    pub journal: Arc<Mutex<Journal>>,
    /// The sides that may be changed.
    pub direction: Direction,
    pub host: Arc<dyn Host>,
    pub log: Log,
    pub guard: Guard,
    pub access: WriteAccess,
    pub conflicts: Conflicts,
    pub replacer: Replacer,
    pub downloader: Downloader,
    pub limits: CopyLimits,
    pub permissions: Permissions,
}

/// The result of the preparation of a run.
pub struct RunState {
    pub journal: Journal,
    pub retention: Retention,
    pub remote: Remote,
    pub ignore: Ignore,
    pub baseline: Baseline,
}

/// A local entry.
#[derive(Debug)]
pub struct LocalEntry {
    /// Its location.
    pub location: Location,
    /// Its type, data and attributes.
    pub state: State,
    /// Its permissions. `state` has the recorded ones instead if these were skipped.
    pub mode: u32,
    /// Its stamp when it was read.
    pub stamp: Stamp,
    /// It is being appended to, and `state` describes the bytes that it had at the stamp.
    pub is_growing: bool,
}

impl LocalEntry {
    /// What another read of the file must find.
    pub fn expected(&self) -> ExpectedFile {
        let checksum = match self.state.thing {
            EntryContent::File { checksum, .. } => checksum.filter(|_| self.is_growing),
            _ => None,
        };
        ExpectedFile { stamp: self.stamp, may_grow: self.is_growing, checksum }
    }
}

impl Sides {
    pub fn new(
        root: Arc<Root>,
        state: RunState,
        direction: Direction,
        host: Arc<dyn Host>,
        log: Log,
    ) -> Sides {
        let (remote, ignore) = (Arc::new(state.remote), Arc::new(state.ignore));
        let journal = Arc::new(Mutex::new(state.journal));
        let numbers = Arc::new(UniqueNumbers::new());
        let conflicts = Conflicts {
            root: root.clone(),
            remote: remote.clone(),
            journal: journal.clone(),
            direction,
            host: host.clone(),
            log: log.clone(),
        };
        let guard = Guard {
            root: root.clone(),
            remote: remote.clone(),
            ignore: ignore.clone(),
            journal: journal.clone(),
            log: log.clone(),
            baseline: Mutex::new(state.baseline),
        };
        let access = WriteAccess {
            root: root.clone(),
            remote: remote.clone(),
            journal: journal.clone(),
            direction,
            mode_changes: tokio::sync::Mutex::default(),
        };
        let replacer = Replacer {
            root: root.clone(),
            journal: journal.clone(),
            log: log.clone(),
            numbers: numbers.clone(),
            conflicts: conflicts.clone(),
            retention: Mutex::new(state.retention),
        };
        let downloader =
            Downloader { root: root.clone(), remote: remote.clone(), host: host.clone(), numbers };
        let permissions =
            Permissions::new(root.clone(), remote.clone(), journal.clone(), direction, log.clone());
        let limits = CopyLimits::new();
        Sides {
            root,
            remote,
            ignore,
            journal,
            direction,
            host,
            log,
            guard,
            access,
            conflicts,
            replacer,
            downloader,
            limits,
            permissions,
        }
    }

    /// Reads the local entry, which has not been synchronized for the time `unsettled`.
    pub async fn read_local(
        &self,
        path: &[u8],
        there: Option<&RemoteState>,
        unsettled: Duration,
    ) -> Result<Option<LocalEntry>, StepError> {
        let Some(location) = self.root.locate(path)? else { return Ok(None) };
        let Some(meta) = location.meta()? else { return Ok(None) };
        let stamp = Stamp::of(&meta);
        let special = StepError::Refused(Refusal::Rule("skipped: it is a special file"));
        let kind = kind(&meta).ok_or(special)?;
        let xattrs = match kind {
            Kind::File => xattrs::checksum(&xattrs::read(&location.at())?),
            _ => 0,
        };
        let kept = SyncedAttrs::of(kind, meta.mode(), stamp.mtime, xattrs);
        let (mode, kept) = (kept.mode, self.journal.lock().without_skipped(path, kept));
        let known = self.journal.lock().get(path).cloned();
        let content = match (kind, &known) {
            (Kind::Directory, _) => EntryContent::Directory,
            (Kind::Symlink, _) => {
                EntryContent::Link(location.at().read_link()?.as_os_str().as_bytes().to_vec())
            }
            (_, Some(known)) if known.stamp == stamp => known.stored.state.thing.clone(),
            _ => {
                let size = stamp.size;
                let delay = GROWING_DELAY + Duration::from_secs(size / GROWING_BYTES_PER_SECOND);
                let before = known.as_ref().map_or(0, |known| known.stamp.size);
                let is_growing = unsettled >= delay && size > before;
                let state = State { thing: EntryContent::File { size, checksum: None }, kept };
                let others = [there, known.as_ref().map(|known| &known.stored)];
                let local = LocalEntry { location, state, mode, stamp, is_growing };
                return Box::pin(self.read_changed(local, others)).await.map(Some);
            }
        };
        let state = State { thing: content, kept };
        Ok(Some(LocalEntry { location, state, mode, stamp, is_growing: false }))
    }

    /// Adds the checksum of a changed file if it is growing, or if one of `others` has its size.
    async fn read_changed(
        &self,
        local: LocalEntry,
        others: [Option<&RemoteState>; 2],
    ) -> Result<LocalEntry, StepError> {
        let size = local.stamp.size;
        let has_size = |other: &&RemoteState| match other.state.thing {
            EntryContent::File { size: length, .. } => length == size,
            _ => false,
        };
        if !local.is_growing {
            is_quiet(&local.stamp)?;
            if !others.iter().flatten().any(has_size) {
                return Ok(local);
            }
        }
        let counting = self.host.blocking(async move {
            (content::read(&local.location, local.expected(), None).await, local)
        });
        let (sum, mut local) = counting.await;
        local.state.thing = EntryContent::File { size, checksum: Some(sum?) };
        if local.is_growing {
            // The second read must come late enough to notice a program that also rewrites data.
            tokio::time::sleep(QUIET).await;
        }
        Ok(local)
    }

    /// Whether the server's entry matches the journal.
    pub fn is_unchanged_remotely(&self, entry: &Entry) -> bool {
        if self.permissions.may_need_local_limit(&entry.path, &entry.attr) {
            return false;
        }
        let journal = self.journal.lock();
        let (Some(record), Ok(there)) = (journal.get(&entry.path), remote_state(entry)) else {
            return false;
        };
        let noted = &record.stored;
        let may_hide_entries = entry.attr.kind == Kind::Directory
            && entry.attr.size > 0
            && journal.below(&entry.path).next().is_none();
        (noted.version, noted.ino) == (there.version, there.ino)
            && !may_hide_entries
            && !entry.attr.has_xattrs
            && noted.state.kept == there.state.kept
            && is_same_kind(&noted.state.thing, &there.state.thing)
    }

    /// Whether a local file matches the journal.
    pub fn is_unchanged_locally(&self, path: &[u8], meta: &Metadata) -> bool {
        let stamp = Stamp::of(meta);
        // A new group or ACL of a directory shows only in its ctime.
        let is_recorded = || self.journal.lock().get(path).is_some_and(|it| it.stamp == stamp);
        let is_chosen = || self.permissions.has_chosen_readers(path, meta).unwrap_or(false);
        if meta.is_dir() && !is_recorded() && is_chosen() {
            return false;
        }
        let (journal, Some(kind)) = (self.journal.lock(), kind(meta)) else { return false };
        let Some(record) = journal.get(path) else { return false };
        // A change of the extended attributes would have changed the ctime.
        let xattrs = record.stored.state.kept.xattrs;
        let kept = SyncedAttrs::of(kind, meta.mode(), stamp.mtime, xattrs);
        let is_same = match record.stored.state.thing {
            EntryContent::Directory => meta.is_dir() && [0, stamp.ino].contains(&record.stamp.ino),
            _ => record.stamp == stamp,
        };
        is_same && journal.without_skipped(path, kept) == record.stored.state.kept
    }
}

/// Whether two entries have the same type and, for links, the same target.
fn is_same_kind(one: &EntryContent, other: &EntryContent) -> bool {
    matches!((one, other), (EntryContent::File { .. }, EntryContent::File { .. })) || one == other
}

/// Fails with `Wait` if the file changed within `QUIET`.
pub fn is_quiet(stamp: &Stamp) -> Result<(), StepError> {
    let age = now().as_nanos() - stamp.ctime.as_nanos();
    // A time in the future comes from a wrong clock.
    match age >= 0 && age < QUIET.as_nanos() as i128 {
        true => Err(StepError::Wait(QUIET)),
        false => Ok(()),
    }
}
