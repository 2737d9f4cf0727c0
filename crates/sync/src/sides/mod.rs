//! The local and the remote side of a sync, and reading a path on either.

pub mod access;
pub mod conflict;
pub mod content;
pub mod download;
pub mod guard;
pub mod rename;
pub mod replacement;

use crate::error::{Refusal, StepError};
use crate::host::Host;
use crate::local::fs::{CONFLICT, Location, Root, Stamp, kind, now, with_suffix};
use crate::local::ignore::Ignore;
use crate::local::retention::Retention;
use crate::local::submounts::Submounts;
use crate::state::journal::Journal;
use crate::state::log::Log;
use crate::state::server::ServerState;
use content::Expected;
use dfs_core::attr::Kind;
use dfs_core::sync::{Direction, EntryContent, RemoteState, State, SyncedAttrs};
use dfs_paths::client::{Client, Entry};
use dfs_paths::path::TreePath;
use dfs_paths::xattrs;
use dfs_proto::window::SharedWindow;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A file changed this recently may still be being written. Longer than the file system's timestamp
/// granularity, so that any later write changes the time.
pub const QUIET: Duration = Duration::from_millis(200);
/// A file that does not stop growing is uploaded after this long, and after a further second for
/// each `GROWING_BYTES_PER_SECOND` of its size, because every upload reads all of it.
const GROWING_DELAY: Duration = Duration::from_secs(4);
const GROWING_BYTES_PER_SECOND: u64 = 20 << 20;
/// Fewer than the engine has steps in flight, so that other changes never wait for large files.
const LARGE_TRANSFERS_MAX: usize = 6;
/// Batches hold their data in memory, and are not in the window.
const BATCHES_MAX: usize = 8;

/// The two sides and their last synchronized state.
pub struct Sides {
    /// The local directory.
    pub root: Arc<Root>,
    /// The server.
    pub client: Client,
    /// The directory on the server.
    pub remote: TreePath,
    /// Its inode number.
    pub remote_ino: u64,
    /// The ignore rules.
    pub ignore: Ignore,
    /// The sides that may be changed.
    pub direction: Direction,
    /// This machine.
    pub host: Arc<dyn Host>,
    /// The log of deletions.
    pub log: Log,
    /// Held while modes are temporarily changed.
    pub mode_changes: tokio::sync::Mutex<()>,
    /// Each copy of a file is one request.
    pub window: SharedWindow,
    /// Permits for batches.
    pub batches: tokio::sync::Semaphore,
    /// Permits for large files that do not fit the window, so that none waits for a much larger one.
    pub large_transfers: tokio::sync::Semaphore,
    journal: Mutex<Journal>,
    retention: Mutex<Retention>,
    baseline: Mutex<Baseline>,
    number: AtomicU64,
}

/// The directory on the server.
pub struct Remote {
    /// The connection.
    pub client: Client,
    /// Its path.
    pub path: TreePath,
    /// Its inode number; 0 in a dry run if it does not exist.
    pub ino: u64,
}

/// The state of both sides against which the journal was validated.
pub struct Baseline {
    /// The generation in the work directory.
    pub generation: u64,
    /// The mount points inside the directory.
    pub mounts: Submounts,
    /// The server at the last checkpoint.
    pub server: ServerState,
}

/// A local entry.
#[derive(Debug)]
pub struct Local {
    /// Its location.
    pub location: Location,
    /// Its type, data and attributes.
    pub state: State,
    /// Its stamp when it was read.
    pub stamp: Stamp,
    /// It is being appended to, and `state` describes the bytes that it had at the stamp.
    pub is_growing: bool,
}

impl Local {
    /// What another read of the file must find.
    pub fn expected(&self) -> Expected {
        let checksum = match self.state.thing {
            EntryContent::File { checksum, .. } => checksum.filter(|_| self.is_growing),
            _ => None,
        };
        Expected { stamp: self.stamp, may_grow: self.is_growing, checksum }
    }
}

impl Sides {
    /// Assembles the state of a run.
    pub fn new(
        (root, journal, retention): (Arc<Root>, Journal, Retention),
        Remote { client, path: remote, ino: remote_ino }: Remote,
        (ignore, baseline, direction): (Ignore, Baseline, Direction),
        host: Arc<dyn Host>,
        log: Log,
    ) -> Sides {
        // Start from the clock, so that leftovers of an earlier run have lower numbers.
        let first = now().as_nanos() as u64;
        Sides {
            root,
            client,
            remote,
            remote_ino,
            ignore,
            direction,
            host,
            log,
            mode_changes: tokio::sync::Mutex::default(),
            window: SharedWindow::default(),
            batches: tokio::sync::Semaphore::new(BATCHES_MAX),
            large_transfers: tokio::sync::Semaphore::new(LARGE_TRANSFERS_MAX),
            journal: Mutex::new(journal),
            retention: Mutex::new(retention),
            baseline: Mutex::new(baseline),
            number: AtomicU64::new(first),
        }
    }

    /// Locks the journal. Hold the guard only briefly.
    pub fn journal(&self) -> MutexGuard<'_, Journal> {
        // A panic while it was held ends the program.
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the index of the kept files.
    pub fn retention(&self) -> MutexGuard<'_, Retention> {
        self.retention.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the baseline.
    pub fn baseline(&self) -> MutexGuard<'_, Baseline> {
        self.baseline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number that was never used before.
    pub fn number(&self) -> u64 {
        self.number.fetch_add(1, Ordering::Relaxed)
    }

    /// The server path for a relative path.
    pub fn remote_path(&self, path: &[u8]) -> TreePath {
        self.remote.below(path)
    }

    /// The path of a conflict copy, in the same directory.
    pub fn copy_of(&self, path: &[u8], attempt: usize) -> Vec<u8> {
        let time = now().to_string();
        let time: String = time.chars().take(19).filter(char::is_ascii_alphanumeric).collect();
        let mut end = [CONFLICT, self.host.name().as_bytes(), b"-", time.as_bytes()].concat();
        if attempt > 0 {
            end.extend(format!("-{}", attempt + 1).bytes());
        }
        with_suffix(path, &end)
    }

    /// Reads the server's entry.
    pub async fn read_remote(&self, path: &[u8]) -> Result<Option<RemoteState>, StepError> {
        let place = self.remote_path(path);
        let Some(entry) = self.client.lookup(&place).await? else { return Ok(None) };
        let mut there = stored(&entry)?;
        if entry.attr.has_xattrs && entry.attr.kind == Kind::File {
            let xattrs = self.client.user_xattrs(&place, None).await?;
            there.state.kept.xattrs = xattrs::checksum(&xattrs);
        }
        Ok(Some(there))
    }

    /// Reads the local entry, which has not been synchronized for the time `unsettled`.
    pub async fn read_local(
        &self,
        path: &[u8],
        there: Option<&RemoteState>,
        unsettled: Duration,
    ) -> Result<Option<Local>, StepError> {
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
        let known = self.journal().get(path).cloned();
        let thing = match (kind, &known) {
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
                let local = Local { location, state, stamp, is_growing };
                return Box::pin(self.read_changed(local, others)).await.map(Some);
            }
        };
        Ok(Some(Local { location, state: State { thing, kept }, stamp, is_growing: false }))
    }

    /// Adds the checksum of a changed file if it is growing, or if one of `others` has its size.
    async fn read_changed(
        &self,
        local: Local,
        others: [Option<&RemoteState>; 2],
    ) -> Result<Local, StepError> {
        let size = local.stamp.size;
        let has_size = |other: &&RemoteState| matches!(other.state.thing, EntryContent::File { size: its, .. } if its == size);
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
        let journal = self.journal();
        let (Some(record), Ok(there)) = (journal.get(&entry.path), stored(entry)) else {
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
        let (journal, Some(kind)) = (self.journal(), kind(meta)) else { return false };
        let Some(record) = journal.get(path) else { return false };
        // A change of the extended attributes would have changed the ctime.
        let xattrs = record.stored.state.kept.xattrs;
        let kept = SyncedAttrs::of(kind, meta.mode(), stamp.mtime, xattrs);
        let is_same = match record.stored.state.thing {
            EntryContent::Directory => meta.is_dir(),
            _ => record.stamp == stamp,
        };
        is_same && kept == record.stored.state.kept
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

/// Converts a server entry, without its extended attributes.
pub fn stored(entry: &Entry) -> Result<RemoteState, StepError> {
    let attr = &entry.attr;
    let thing = match attr.kind {
        Kind::File => EntryContent::File { size: attr.size, checksum: None },
        Kind::Directory => EntryContent::Directory,
        Kind::Symlink => EntryContent::Link(attr.link_target.clone()),
        _ => {
            return Err(StepError::Refused(Refusal::Rule("skipped: a special file on the server")));
        }
    };
    let kept = SyncedAttrs::of(attr.kind, attr.mode, attr.mtime, 0);
    let version = if attr.kind == Kind::File { attr.content_ver } else { 0 };
    Ok(RemoteState { state: State { thing, kept }, version, ino: attr.ino.0 })
}
