//! The driver's part of a mount that outlives its daemon (`docs/internals/design/restart.md`).
//!
//! The kernel sends a successor all unanswered requests again. Each request tells the client its ID,
//! under which the handover table gets its outcome, so that a successor does not repeat its effect.
//! That outcome is known only after the takeover, so each request waits for that before its work.

use dfs_client::handover::{Key, Kind, Outcome, Table};
use dfs_client::vfs::{Resent, Vfs};
use dfs_core::{Code, FsError, Ino, Result};
use fuser::{KernelConfig, Request, Version};
use nix::libc;
use std::cell::Cell;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Marks the ID of a request that is sent again (`FUSE_UNIQUE_RESEND`).
const RESENT: u64 = 1 << 63;
/// The protocol of Linux 6.9, which can send requests again.
const RESENDS_FROM: Version = Version(7, 40);
/// Makes the daemon behave as on an older kernel.
const NO_RESEND: &str = "DFS_TEST_NO_RESEND";
/// On an older kernel, the table's recent ID is at most this far behind.
const RECENT_STEP: u64 = 4096;

thread_local! {
    static IS_BUFFER_MAPPED: Cell<bool> = const { Cell::new(false) };
}

/// The state of a driver with a handover table.
pub(super) struct Resends {
    table: Table,
    /// A recent ID, if the kernel cannot send requests again. A successor must then fail them.
    recent: Option<AtomicU64>,
    /// The threads that have raised events for earlier daemons, with their processes.
    replay_threads: Vec<Key>,
}

/// A request of such a driver.
#[derive(Clone, Copy)]
pub(super) struct Tracked {
    pub(super) id: u64,
    pub(super) is_resent: bool,
    /// It is from a thread that has raised events for an earlier daemon.
    pub(super) is_stale_replay: bool,
}

/// How a request waits for a takeover.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// A signal or the timeout of a soft mount fails it.
    Normal,
    /// Nothing ends the wait, and work with an unknown outcome is repeated.
    Unconditional,
    /// Its work waits, and has an answer for an unreachable server.
    ByWork,
}

/// The work of a request.
pub(super) type Work<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// What earlier daemons have done for a request. Read it only in the request's work.
#[derive(Clone)]
pub(super) struct Earlier(Option<(Table, u64)>);

impl Earlier {
    pub(super) fn of(tracked: Option<Tracked>, table: &Table) -> Earlier {
        Earlier(tracked.filter(|it| it.is_resent).map(|it| (table.clone(), it.id)))
    }

    fn outcome(&self) -> Option<Outcome> {
        self.0.as_ref().and_then(|(table, id)| table.outcome(*id))
    }

    /// The inode of the change, if one has made it and died before its reply.
    pub(super) fn done(&self) -> Option<Ino> {
        match self.outcome()? {
            Outcome::Done(ino) => Some(ino),
            Outcome::Unknown => None,
        }
    }
}

impl Admission {
    /// Runs `work` after the takeover, unless its change may have happened already.
    pub(super) async fn run<T>(self, vfs: Arc<Vfs>, earlier: Earlier, work: Work<T>) -> Result<T> {
        match self {
            Admission::Normal => vfs.admit().await?,
            Admission::Unconditional => vfs.until_serving().await,
            Admission::ByWork => {}
        }
        if self != Admission::Unconditional && earlier.outcome() == Some(Outcome::Unknown) {
            let text = "the daemon was restarted, and the outcome of the call is unknown";
            return Err(FsError::new(Code::Io, text));
        }
        work.await
    }
}

fn is_running(Key(_, tid, pid): &Key) -> bool {
    Path::new(&format!("/proc/{pid}/task/{tid}")).exists()
}

impl Resends {
    pub(super) fn of(table: &Table) -> Option<Resends> {
        let threads = table.all::<()>(Kind::ReplayThread).into_iter().map(|(key, ())| key);
        let (replay_threads, ended): (Vec<_>, Vec<_>) = threads.partition(is_running);
        ended.into_iter().for_each(|key| table.remove(key));
        table.is_enabled().then(|| Resends { table: table.clone(), recent: None, replay_threads })
    }

    /// Records what the kernel offers, because it does that only once.
    pub(super) fn connected(&mut self, config: &KernelConfig) {
        let version = config.kernel_abi();
        let key = Key(Kind::Connection, version.0.into(), version.1.into());
        self.table.put(key, || config.capabilities().bits());
        if version < RESENDS_FROM || std::env::var_os(NO_RESEND).is_some() {
            tracing::warn!("calls in progress will fail at a restart: Linux 6.9 would repeat them");
            let recent = self.table.get(Kind::RecentRequest.only()).unwrap_or(0);
            self.table.put(Kind::RecentRequest.only(), || recent);
            self.recent = Some(AtomicU64::new(recent));
        }
    }

    pub(super) fn begin(&self, request: &Request) -> Tracked {
        if !IS_BUFFER_MAPPED.replace(true) {
            map_buffer(request);
        }
        let (id, tid) = (request.request_id().0, u64::from(request.pid()));
        let (id, is_resent) = (id & !RESENT, id & RESENT != 0);
        if let Some(recent) = &self.recent
            && id >= recent.load(Ordering::Relaxed) + RECENT_STEP
        {
            recent.store(id, Ordering::Relaxed);
            self.table.put(Kind::RecentRequest.only(), || id);
        }
        let is_stale_replay = self.replay_threads.iter().any(|key| key.1 == tid && is_running(key));
        Tracked { id, is_resent, is_stale_replay }
    }

    /// Records a request that may still be unanswered when its ID is no longer recent.
    pub(super) fn waits(&self, id: u64) {
        if self.recent.is_some() {
            self.table.put(Kind::Waiting.of(id), || ());
        }
    }
}

impl Tracked {
    /// Call it after the reply.
    pub(super) fn answered(self, vfs: &Vfs, op: &str) {
        let table = vfs.client().table();
        table.request_answered(self.id);
        table.remove_later(Kind::Waiting.of(self.id));
        if self.is_resent && ["open", "opendir", "create"].contains(&op) {
            Resent(vfs).close_unused(self.id);
        }
    }
}

/// Maps the pages of this thread's request buffer, which begins with `request`. A write fails if the
/// daemon is killed while the kernel has to map them.
#[allow(unsafe_code)]
fn map_buffer(request: &Request) {
    let page = rustix::param::page_size();
    let start = std::ptr::from_ref(request).map_addr(|at| at / page * page);
    let len = super::connect::MAX_WRITE as usize + 2 * page;
    // SAFETY: this advice changes neither content nor protection, whatever the range is.
    if unsafe { libc::madvise(start.cast_mut().cast(), len, libc::MADV_POPULATE_WRITE) } != 0 {
        tracing::debug!(error = %std::io::Error::last_os_error(), "cannot map a request buffer");
    }
}
