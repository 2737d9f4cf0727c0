//! The preparation of each run: locks, the work directory, the connection and the journal.

pub mod new_server;
mod overlap;
pub mod reconcile;

use crate::Options;
use crate::error::StepError;
use crate::host::Host;
use crate::local::fs::{OWNER_ACCESS, Root, WORK_DIR};
use crate::local::ignore::{self, Ignore};
use crate::local::retention::Retention;
use crate::local::submounts::Submounts;
use crate::local::workdir::{self, DIRECTION, GENERATION, MARK};
use crate::sides::guard::{Baseline, rule_version};
use crate::sides::remote::Remote;
use crate::sides::{RunState, Sides};
use crate::state::dir::{LOCK, StateDir};
use crate::state::journal::Journal;
use crate::state::log::Log;
use crate::state::report::Report;
use crate::state::server::ServerState;
use dfs_core::sync::Direction;
use dfs_paths::address::Source;
use dfs_paths::client::{Client, Entry, Piece};
use dfs_paths::copy_source::CopySource;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::text;
use reconcile::{ROOT, Reconciler, recorded_remote};
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Delay before the next attempt to reach the server.
const PAUSE: Duration = Duration::from_secs(1);
/// `--status` holds the lock for a moment, and so does a process that was just killed.
const LOCK_WAIT: Duration = Duration::from_millis(500);

/// An open directory that no other process syncs, unless this is a dry run.
pub struct RunSetup<'a> {
    source: &'a Source,
    options: &'a Options,
    remote: TreePath,
    direction: Direction,
    state_dir: PathBuf,
    root: Arc<Root>,
    host: Arc<dyn Host>,
    log: Log,
    /// The locks of the state directory and of the work directory.
    locks: [Option<File>; 2],
}

impl<'a> RunSetup<'a> {
    /// Opens the directory, and locks the state directory `journal_dir`.
    pub fn new(
        state_dir: &StateDir,
        journal_dir: &Path,
        source: &'a Source,
        options: &'a Options,
    ) -> Result<RunSetup<'a>> {
        let mut root = Root::open(&state_dir.dir).at_path(&state_dir.dir)?;
        let outside = state_dir.path.join(WORK_DIR);
        let only_uploads = options.direction.map_or(outside.is_dir(), |it| it == Direction::Upload);
        root.outside_work_dir = (only_uploads && !root.is_writable()).then_some(outside);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(journal_dir);
        // A home directory on a disk without modes must not stop the sync.
        let _ = dfs_private::restrict(journal_dir);
        let lock = created.and_then(|()| open_lock(journal_dir)).map_err(|error| {
            let subject = format_args!("cannot create the journal in {}", text::shown(journal_dir));
            Failure::of_system(subject, &error)
                .hint("set HOME or XDG_STATE_HOME to a writable directory")
        })?;
        // `--status` attributes the report to the holder of the exclusive lock, so the report of the
        // previous process is replaced under a shared one. `sides` reports a failure to write it.
        acquire(&root, || lock.try_lock_shared())?;
        let _ = Report { waiting: 1, ..Report::default() }.write(journal_dir);
        acquire(&root, || lock.try_lock())?;
        let locks = [Some(lock), None];
        let written = options.remote.as_ref().map_or(&b"."[..], |remote| remote.as_bytes());
        let remote = TreePath::new(&source.here, written);
        let (host, log) = (state_dir.host.clone(), Log::new(journal_dir, state_dir.host.clone()));
        Ok(RunSetup {
            remote,
            direction: Direction::Both,
            source,
            options,
            state_dir: journal_dir.to_owned(),
            root: Arc::new(root),
            host,
            log,
            locks,
        })
    }

    /// Prepares a run. A daemon waits for an unreachable server. `confirmed`: a side that was
    /// replaced may be adopted.
    pub async fn sides(&mut self, confirmed: bool) -> Result<Sides> {
        // The report of an earlier run no longer applies.
        Report { waiting: 1, ..Report::default() }.write(&self.state_dir)?;
        let (root, log) = (self.root.clone(), self.log.clone());
        root.check_is_present()?;
        let mut journal = Journal::open(&self.state_dir)?;
        if self.options.remote.is_none()
            && let Some(recorded) = recorded_remote(&journal)?.or_else(|| workdir::remote(&root))
        {
            self.remote = recorded;
        }
        Box::pin(overlap::refuse(&root.path, &self.source.server, &self.remote)).await?;
        let recorded = journal.value(DIRECTION)?.unwrap_or_default();
        let known =
            self.options.direction.or(Direction::named(&String::from_utf8_lossy(&recorded)));
        self.direction = known.map_or_else(|| workdir::direction(&root), Ok)?;
        let mounts = Submounts::read(&root.path).about("the mount table")?;
        let mut reconciler =
            Reconciler { root: &root, journal: &mut journal, log: &log, confirmed };
        if !self.options.dry_run && root.work_path("").is_dir() {
            self.lock_work_directory()?;
        }
        reconciler.local(&mounts)?;
        let generation = if self.options.dry_run { 0 } else { self.claim(reconciler.journal)? };
        let mut local_rules = None;
        let (remote, ignore, server) = loop {
            // A rule also counts if it is added and lifted while the server is unreachable.
            if !local_rules.as_ref().is_some_and(Ignore::is_current) {
                reconciler.park_ignored(local_rules.insert(Ignore::read(&root)))?;
            }
            match Box::pin(self.connect(&mut reconciler)).await {
                Err(StepError::Unreachable | StepError::Wait(_) | StepError::Changed)
                    if self.is_daemon() =>
                {
                    Report { is_unreachable: true, ..Report::default() }.write(&self.state_dir)?;
                    tokio::time::sleep(PAUSE).await;
                }
                connected => {
                    break connected.map_err(|error| error.into_failure(&self.remote))?;
                }
            }
        };
        root.check_is_present()?;
        let retention = Retention::open(root.clone());
        let retention = retention.map_err(|error| workdir::failure(&root, &error))?;
        let baseline = Baseline { generation, mounts, server };
        let state = RunState { journal, retention, remote, ignore, baseline };
        let sides = Sides::new(root, state, self.direction, self.host.clone(), log);
        if !self.options.dry_run {
            let recorded = workdir::write_remote(&self.root, &self.remote);
            recorded.map_err(|error| workdir::failure(&self.root, &error))?;
            sides.replacer.clean().map_err(|error| error.into_failure(WORK_DIR))?;
            let exists = |path: &[u8]| !matches!(sides.root.meta(path), Ok(None));
            sides.journal.lock().prune_originals(exists)?;
            // Without a reply, the permissions that were seen last apply.
            if let Err(StepError::Fatal(failure)) =
                Box::pin(sides.permissions.read_remote(b"")).await
            {
                return Err(failure);
            }
            sides
                .permissions
                .limit_local_top()
                .map_err(|error| error.into_failure(&self.remote))?;
            let undone = sides.conflicts.undo_legacy_removals().await;
            undone.map_err(|error| error.into_failure(&self.remote))?;
            // If the server is unreachable again, a later checkpoint restores the modes.
            if let Err(StepError::Fatal(failure)) = Box::pin(sides.access.restore_modes()).await {
                return Err(failure);
            }
        }
        Ok(sides)
    }

    /// Whether the work directory exists with its mark and its kept files.
    pub fn has_work_directory(&self) -> bool {
        workdir::mark(&self.root).is_some() && self.root.work_path(workdir::KEPT).is_dir()
    }

    fn is_daemon(&self) -> bool {
        !self.options.once && !self.options.dry_run
    }

    /// Excludes a process that syncs the same directory with another journal.
    fn lock_work_directory(&mut self) -> Result<()> {
        // The file may have been replaced since the last run.
        self.locks[1] = None;
        let lock = open_lock(&self.root.work_path(""));
        let lock = lock.map_err(|error| workdir::failure(&self.root, &error))?;
        acquire(&self.root, || lock.try_lock())?;
        self.locks[1] = Some(lock);
        Ok(())
    }

    /// Sets up the work directory and ties it to the journal. Returns its generation.
    fn claim(&mut self, journal: &mut Journal) -> Result<u64> {
        let root = self.root.clone();
        let failure = |error: io::Error| workdir::failure(&root, &error);
        workdir::create(&root).map_err(failure)?;
        self.lock_work_directory()?;
        workdir::probe(&root)?;
        workdir::write_direction(&root, self.direction).map_err(failure)?;
        // The dropped records must be gone for good before the evidence of a rollback is.
        let direction = self.direction.name().as_bytes();
        journal.set_durably(&[(ROOT, &root.identity()), (DIRECTION, direction)])?;
        let mark = match journal.value(MARK)? {
            Some(noted) if workdir::mark(&root).as_ref() == Some(&noted) => noted,
            _ => {
                // After a crash, a journal without a mark starts over instead of refusing.
                journal.remove_value(MARK)?;
                workdir::write_mark(&root).map_err(failure)?
            }
        };
        let noted = journal.value(GENERATION)?.unwrap_or_default();
        let noted: Option<u64> = String::from_utf8_lossy(&noted).parse().ok();
        let generation = noted.max(workdir::generation(&root)).unwrap_or_default() + 1;
        workdir::write_generation(&root, generation).map_err(failure)?;
        journal.set_durably(&[(MARK, &mark), (GENERATION, generation.to_string().as_bytes())])?;
        Ok(generation)
    }

    /// Creates the remote directory with the mode of the local one, which may protect its files.
    async fn create_remote(&self, client: &Client) -> Result<Entry, StepError> {
        let parent = TreePath::new(b"", dfs_paths::path::split(&self.remote.absolute()).0);
        client.make_dir(&parent, None, true).await?;
        let (top, meta) = (self.root.at(".".as_ref()), self.root.dir(b"")?.metadata()?);
        let (source, mode) = (CopySource::local(&top, &meta)?, meta.mode() & 0o777 | OWNER_ACCESS);
        let mode = match source.is_unrestricted() {
            true => dfs_paths::local::requested_mode(mode),
            false => mode & source.permitted_remotely(client, &self.remote, None).await?,
        };
        Ok(client.make_dir(&self.remote, Some(mode), true).await?)
    }

    /// Connects, reconciles the journal with the server, and reads the ignore rules.
    async fn connect(
        &self,
        reconciler: &mut Reconciler<'_>,
    ) -> Result<(Remote, Ignore, ServerState), StepError> {
        let (server, waits) = (&self.source.server, !self.is_daemon());
        let client = match self.host.connect(server, self.options.bandwidth, waits).await {
            Err(_) if self.is_daemon() => return Err(StepError::Unreachable),
            client => client?,
        };
        let path = self.remote.clone();
        let mut found = client.lookup(&path).await?;
        let state = reconciler.server(&client, &path, found.as_ref()).await?;
        if found.is_none() && self.direction == Direction::Download {
            return Err(Failure::new(&path, "no such directory on the server").into());
        }
        if found.is_none() && !self.options.dry_run {
            found = Some(self.create_remote(&client).await?);
        }
        let mut ignore = Ignore::read(&self.root);
        if let Some(found) = &found {
            reconciler.adopt(&path, found, &state)?;
            if !ignore.is_private {
                read_remote_rules(&client, &path, &mut ignore).await?;
            }
            reconciler.rules(&client, &path, &ignore).await?;
        }
        let ino = found.map_or(0, |found| found.attr.ino.0);
        Ok((Remote { client, path, ino }, ignore, state))
    }
}

async fn read_remote_rules(
    client: &Client,
    remote: &TreePath,
    rules: &mut Ignore,
) -> Result<(), StepError> {
    let file = remote.below(ignore::FILE.as_bytes());
    rules.remote = rule_version(client.lookup(&file).await?.as_ref());
    if rules.remote.is_none() {
        return Ok(());
    }
    let read = async {
        let (mut content, mut bytes) = (client.transfers().content(&file).await?, Vec::new());
        if content.entry.attr.size > ignore::BYTES_MAX {
            return Ok(Err(Failure::new(ignore::REMOTE_FILE, "is larger than 1 MiB")));
        }
        loop {
            match content.piece().await? {
                Piece::Data(data) => bytes.extend_from_slice(&data),
                Piece::Hole(len) => bytes.resize(bytes.len() + len as usize, 0),
                Piece::End => return Ok(Ok(bytes)),
            }
        }
    };
    match read.await {
        Ok(bytes) => rules.add_remote(bytes),
        Err(StepError::Refused(why)) => {
            rules.add_remote(Err(why.to_failure(ignore::REMOTE_FILE.as_bytes())))
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

fn open_lock(journal_dir: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).open(journal_dir.join(LOCK))
}

fn acquire(root: &Root, try_lock: impl Fn() -> Result<(), TryLockError>) -> Result<()> {
    let began = Instant::now();
    while matches!(try_lock(), Err(TryLockError::WouldBlock)) && began.elapsed() < LOCK_WAIT {
        std::thread::sleep(LOCK_WAIT / 20);
    }
    match try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            let failure = Failure::new(text::shown(&root.path), "another `dfs sync` runs for it");
            Err(failure.hint("`dfs sync DIR --status` shows its status"))
        }
        Err(TryLockError::Error(error)) => Err(Failure::of_local(&root.path, &error)),
    }
}
