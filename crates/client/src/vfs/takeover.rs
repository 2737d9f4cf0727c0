//! Continues the mount and the session of a killed daemon (`docs/internals/design/restart.md`).
//!
//! [`Takeover::begin`] restores the state in the handover table, without the server. The driver then
//! serves the kernel, and holds requests at [`Vfs::admit`] until [`Takeover::complete`] is done.

use super::{Entry, OpenFlags, Opened, Vfs};
use crate::cache::Cache;
use crate::client::Client;
use crate::client::lock_rights;
use crate::config::{Config, RetryPolicy};
use crate::content::takeover::Inherited;
use crate::handover::{HandleEntry, Key, Kind, Loss, Table};
use crate::kernel::KernelCache;
use crate::pending::journal::Journal;
use crate::pending::replay::{self, Successor};
use crate::session::{Events, Session, SessionEntry};
use crate::{interrupt, metadata};
use dfs_core::access::Credentials;
use dfs_core::event::Link;
use dfs_core::name::Name;
use dfs_core::open_mode::OpenKind;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Each daemon has this many bits for the numbers of its handles and operations.
const NUMBER_BITS: u32 = 40;
/// The interval between checks for an unreachable server.
const OUTAGE_INTERVAL: Duration = Duration::from_millis(250);
/// The time that resent creates get to reopen their files, before those are reported as closed.
const RESENT_CREATES: Duration = Duration::from_secs(2);

/// A client that continues from a handover table, and cannot serve requests yet.
pub struct Takeover {
    vfs: Arc<Vfs>,
    files: Inherited,
    directories: Vec<Ino>,
    session: SessionEntry,
    first_number: u64,
}

impl Takeover {
    /// A server that has not accepted a successor within this time counts as unreachable.
    pub const CONNECT_WAIT: Duration = Duration::from_secs(2);

    /// Restores the state of the last daemon. Errors: `Invalid` for an incomplete table; those of
    /// the cache.
    pub fn begin(
        config: Config,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
        table: Table,
    ) -> Result<Takeover> {
        let incomplete = || FsError::new(Code::Invalid, "the handover table is incomplete");
        let session = table.get::<SessionEntry>(Kind::Session.only()).ok_or_else(incomplete)?;
        let root = Ino(table.get(Kind::Root.only()).ok_or_else(incomplete)?);
        let successors = table.get::<u64>(Kind::Successors.only()).unwrap_or(0) + 1;
        table.put(Kind::Successors.only(), || successors);
        let first_number = successors << NUMBER_BITS;
        let mut cache = Cache::open(&config.cache_dir, config.cache_bytes)?;
        if cache.uuid() != session.mount().uuid {
            tracing::error!("the cache directory was removed, and any unsaved data with it");
            table.record_loss(None, Loss::Writes);
            cache.replace_uuid(session.mount().uuid)?;
            cache = Cache::open(&config.cache_dir, config.cache_bytes)?;
        }
        let has_changes = Journal::default().open(&cache)?.iter().any(|(_, it)| it.hold.is_none())
            || !table.all::<()>(Kind::Staged).is_empty();
        let inherited = Session::inherit(&config, &session);
        inherited.known.add(Ino(table.get(Kind::HighestInode.only()).unwrap_or(0)), &table);
        let client = Client::of(config, inherited, kernel, runtime, table.clone())?;
        let files = Inherited::restore(&client, Arc::new(cache), first_number)?;
        let vfs = Arc::new(Vfs::new(Arc::clone(&client), Arc::clone(&files.content), root));
        for (Key(_, fh, _), entry) in table.all::<HandleEntry>(Kind::File) {
            if let Some(flags) = entry.strict_open_flags() {
                vfs.restore_strict(fh, Ino(entry.ino), entry.creds(), flags);
            }
        }
        client.session.outbox.writers.inherit();
        let (directories, mut kept) = (vfs.restore_directories(first_number), files.kept());
        kept.open.extend(directories.iter().map(|dir| dir.0));
        let names_until = client.clock.now() + Duration::from_millis(session.term_ms);
        let has_work = has_changes || !kept.grants.is_empty();
        client.succession.begin(names_until, kept, has_work);
        vfs.restore_mount_point();
        // The predecessor's last changes may not be durable.
        client.pending.unflushed.add();
        Ok(Takeover { vfs, files, directories, session, first_number })
    }

    /// The client. Its requests must wait for [`Vfs::admit`].
    pub fn vfs(&self) -> &Arc<Vfs> {
        &self.vfs
    }

    /// Adds a directory that the kernel has, so that working directories follow its moves.
    pub fn add_directory(&self, place: Link, ino: Ino) {
        self.vfs.client.metadata.inherit_directory(place.dir, place.name, ino);
    }

    /// Runs the session, completes the predecessor's changes, revalidates its open files, calls
    /// `ready`, and admits requests. Waits for an unreachable server.
    ///
    /// Errors: those of the cache; `TooOld`; `Invalid` for another file system.
    pub async fn complete(self, ready: impl FnOnce()) -> Result<()> {
        let (client, cache) = (&self.vfs.client, self.files.cache());
        lock_rights::start(client);
        crate::client::lock_holders::restore(client);
        // The dead daemon's directories stay unfinished until the server has their changes.
        let unfinished = client.session.ops.hold_from(0);
        let is_same_session = client.session.reestablish(&self.session, self.first_number).await?;
        if !is_same_session {
            tracing::warn!("the session has ended, and its locks are lost");
            client.replaced();
            client.kernel.bump_epoch();
        }
        client.run()?;
        client.session.when_live().await?;
        let successor = Successor { session: &client.session, pending: &client.pending };
        let replayed = Box::pin(replay::run(&client.config, cache, Some(successor))).await?;
        client.session.ops.end_predecessor();
        Box::pin(self.files.send_changes(&replayed.commits)).await?;
        drop(unfinished);
        if client.pending.is_synchronous() {
            Box::pin(client.flush()).await?;
        }
        // The server sends no invalidations for the changes of this session.
        client.metadata.drop_all(client.clock.now());
        for (change, _) in &replayed.undone {
            let names =
                change.dir.iter().flat_map(|dir| change.names.iter().map(move |it| (dir, it)));
            let keys = names.flat_map(|(dir, name)| metadata::Key::touched_by(*dir, name));
            client.invalidate_kernel(&Vec::from_iter(
                keys.chain(change.inode.map(metadata::Key::Attr)),
            ));
        }
        for ack in client.succession.end_replay() {
            let session = Arc::clone(&client.session);
            client.kernel.forget_entries(vec![], vec![], Box::new(move || session.outbox.ack(ack)));
        }
        for dir in self.directories {
            client.kernel.forget_pages(dir, Range::ALL, Box::new(|| {}));
        }
        client.rpc.renew_inherited_tickets();
        Box::pin(self.files.resume()).await;
        ready();
        client.succession.complete();
        if is_same_session {
            let writers = Arc::clone(&client.session.outbox.writers);
            dfs_threads::spawn_on(&client.runtime, async move {
                tokio::time::sleep(RESENT_CREATES).await;
                writers.close_leftovers(self.first_number);
            });
        }
        Ok(())
    }
}

impl Vfs {
    /// False until a [`Takeover`] is complete.
    pub fn is_serving(&self) -> bool {
        self.client.succession.is_complete()
    }

    /// Waits until [`is_serving`](Vfs::is_serving) holds.
    pub async fn until_serving(&self) {
        self.client.succession.until_complete().await;
    }

    /// The same for a request. Errors: `Interrupted`; `Io` when a soft mount times out; the server's
    /// refusal of this client.
    pub async fn admit(&self) -> Result<()> {
        if self.is_serving() {
            return Ok(());
        }
        let serving = interrupt::wait(Box::pin(async {
            tokio::select! {
                biased;
                () = self.until_serving() => Ok(()),
                refusal = self.client.session.until_refused() => Err(refusal),
            }
        }));
        match self.client.config.patience {
            RetryPolicy::Soft(limit) => Box::pin(timeout(limit, serving))
                .await
                .map_err(|_| FsError::new(Code::Io, "the server does not answer"))??,
            RetryPolicy::Hard => serving.await?,
        }
    }

    /// The same for the close of a handle. Returns false, instead of waiting for an unreachable
    /// server, if there is nothing to save or to report.
    pub async fn admit_close(&self, fh: u64) -> Result<bool> {
        let is_clean = || {
            let Ok(handle) = self.content.services.files.handles.get(fh) else { return false };
            let staged = self.client.table().get::<()>(Kind::Staged.of(handle.file.ino.0));
            handle.check_as(handle.flags).is_ok()
                && !handle.file.lock().has_work()
                && staged.is_none()
        };
        if !self.is_serving() && is_clean() {
            return Ok(Box::pin(self.serves_soon()).await);
        }
        self.admit().await.map(|()| true)
    }

    /// Invalidates the kernel's pages, which have the data of a write that was not admitted. Nothing
    /// waits for that, because other held requests may have locked them.
    pub fn forget_held_write(&self, fh: u64, range: Range) {
        let services = &self.content.services;
        let Ok(handle) = services.files.handles.get(fh) else { return };
        let mark = services.page_cache.mark_stale(&handle.file);
        self.client.kernel.forget_pages(handle.file.ino, range, Box::new(move || drop(mark)));
    }

    /// Returns false, instead of waiting for it, if the server is unreachable during a takeover.
    pub(super) async fn serves_soon(&self) -> bool {
        while !self.is_serving() {
            if self.is_outage() {
                return false;
            }
            // The next round checks both conditions.
            let _ = timeout(OUTAGE_INTERVAL, self.until_serving()).await;
        }
        true
    }

    /// Whether the server is unreachable, and a successor has had time to connect.
    pub(super) fn is_outage(&self) -> bool {
        self.is_unreachable()
            && (self.is_serving() || self.client.session.silent_for() >= Takeover::CONNECT_WAIT)
    }
}

/// Answers the requests that a killed daemon has executed and not answered.
pub struct Resent<'a>(pub &'a Vfs);

impl Resent<'_> {
    /// The entry of a name that was created for `ino`. The kernel must look the name up again.
    pub async fn entry(&self, ino: Ino) -> Result<Entry> {
        self.0.getattr(ino, None).await.map(Entry::uncached).map_err(without_retry)
    }

    /// Opens a file that was created as `ino`, with or without a directory and a name.
    pub async fn open(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
        place: Option<(Ino, &[u8])>,
    ) -> Result<(Entry, Opened)> {
        let (vfs, entry) = (self.0, self.entry(ino).await?);
        if let Some((dir, name)) = place {
            vfs.client.metadata.inherit_place(dir, &Name::new(name)?, ino);
        }
        let _open = vfs.client.session.outbox.writers.created(ino);
        let opened = match vfs.client.config.strict {
            true => vfs.open_strict(creds, ino, OpenFlags { truncate: false, ..flags }).await,
            false => vfs.content.opener.reopen_created(creds, ino, flags).await,
        };
        let opened = opened.map_err(without_retry)?;
        let opened = vfs.admit_writer(opened, flags, || vfs.client.metadata.last_place(ino))?;
        vfs.content.services.files.set_linkable(ino, place.is_none() && !flags.exclusive);
        Ok((entry, opened))
    }

    /// Invalidates the pages that an append has outdated.
    pub async fn append(&self, fh: u64) -> Result<()> {
        let services = &self.0.content.services;
        let handle = services.files.handles.get(fh)?;
        services.page_cache.invalidate(&handle.file, 0);
        // Any other write has a page locked until its reply.
        if handle.kind() == OpenKind::Direct {
            handle.file.wait_for_invalidations().await;
        }
        Ok(())
    }

    /// Closes what earlier daemons have opened for a request, once the kernel has its reply.
    pub fn close_unused(&self, request: u64) {
        let table = self.0.client.table();
        let first_own = table.get::<u64>(Kind::Successors.only()).unwrap_or(0) << NUMBER_BITS;
        for kind in [Kind::File, Kind::Directory] {
            for (Key(_, fh, _), entry) in table.all::<HandleEntry>(kind) {
                match kind {
                    _ if entry.request != request || fh > first_own => {}
                    Kind::Directory => self.0.releasedir(fh),
                    _ => drop(self.0.release(fh)),
                }
            }
        }
    }
}

/// After `Stale`, the kernel would repeat the system call.
fn without_retry(error: FsError) -> FsError {
    FsError::new(Code::Io, format!("the new inode is gone after a restart of the daemon: {error}"))
}
