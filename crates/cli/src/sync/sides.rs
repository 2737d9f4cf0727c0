//! The local and the remote side of a sync, and reading a path on either.

use super::content;
use super::error::{Refusal, StepError};
use super::host::Host;
use super::ignore::Ignore;
use super::journal::{CONFLICT, Journal, Record};
use super::local_fs::{Location, Root, Stamp, kind, now, with_suffix};
use super::log::Log;
use super::retention::Retention;
use super::server_state::ServerState;
use super::submounts::Submounts;
use crate::client::{Client, Entry};
use crate::path::TreePath;
use crate::xattrs;
use dfs_core::attr::Kind;
use dfs_core::sync::{EntryContent, RemoteState, State, SyncedAttrs};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A file changed this recently may still be being written. Longer than the file system's timestamp
/// granularity, so that any later write changes the time.
pub const QUIET: Duration = Duration::from_millis(200);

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
    /// This machine.
    pub host: Arc<dyn Host>,
    /// The log of deletions.
    pub log: Log,
    /// Held while modes are temporarily changed.
    pub mode_changes: tokio::sync::Mutex<()>,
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
}

impl Sides {
    /// Assembles the state of a run.
    pub fn new(
        (root, journal, retention): (Arc<Root>, Journal, Retention),
        Remote { client, path: remote, ino: remote_ino }: Remote,
        (ignore, baseline): (Ignore, Baseline),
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
            host,
            log,
            mode_changes: tokio::sync::Mutex::default(),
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

    /// Reads the local entry. Computes a checksum only if `there` or the journal has a file of the
    /// same size to compare it with.
    pub async fn read_local(
        self: &std::sync::Arc<Self>,
        path: &[u8],
        there: Option<&RemoteState>,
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
        let thing = match kind {
            Kind::Directory => EntryContent::Directory,
            Kind::Symlink => {
                EntryContent::Link(location.at().read_link()?.as_os_str().as_bytes().to_vec())
            }
            _ => match &known {
                Some(Record { stored, stamp: before }) if *before == stamp => {
                    stored.state.thing.clone()
                }
                _ => {
                    is_quiet(&stamp)?;
                    let others = [there, known.as_ref().map(|known| &known.stored)];
                    let has_size = |other: &&RemoteState| matches!(other.state.thing, EntryContent::File { size, .. } if size == stamp.size);
                    let needed = others.iter().flatten().any(has_size);
                    return self
                        .with_checksum(
                            location,
                            State { thing: sized(&stamp), kept },
                            stamp,
                            needed,
                        )
                        .await;
                }
            },
        };
        Ok(Some(Local { location, state: State { thing, kept }, stamp }))
    }

    async fn with_checksum(
        &self,
        location: Location,
        mut state: State,
        stamp: Stamp,
        needed: bool,
    ) -> Result<Option<Local>, StepError> {
        if !needed {
            return Ok(Some(Local { location, state, stamp }));
        }
        let counting = self.host.blocking(async move {
            let sum = content::read(&location, &stamp, None).await;
            (location, sum)
        });
        let (location, sum) = counting.await;
        state.thing = EntryContent::File { size: stamp.size, checksum: Some(sum?) };
        Ok(Some(Local { location, state, stamp }))
    }
}

/// Fails with `Wait` if the file changed within `QUIET`.
fn is_quiet(stamp: &Stamp) -> Result<(), StepError> {
    let age = now().as_nanos() - stamp.ctime.as_nanos();
    // A time in the future comes from a wrong clock.
    match age >= 0 && age < QUIET.as_nanos() as i128 {
        true => Err(StepError::Wait(QUIET)),
        false => Ok(()),
    }
}

fn sized(stamp: &Stamp) -> EntryContent {
    EntryContent::File { size: stamp.size, checksum: None }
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
