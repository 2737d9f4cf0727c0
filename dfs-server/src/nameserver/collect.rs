//! Freeing what nobody refers to: inodes without names, and objects without extents.

use super::NameServer;
use super::committer::Work;
use super::op::FreeOrphan;
use crate::collect::{Collector, Report};
use dfs_core::access::Credentials;
use dfs_core::collect::{Decision, Marks};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Time between two sweeps of the object store.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// The same when files were removed: more of them go along.
const SWEEP_SOON: Duration = Duration::from_secs(1);
/// Sweeps take at most this part of the time, one in so many.
const SWEEP_PART: u32 = 20;
/// Freed inodes that are remembered; the objects of others go in their time.
const FREED_MAX: usize = 1_000_000;

/// Inodes that were freed since the last sweep.
#[derive(Debug, Default)]
pub(super) struct Freed {
    inos: Mutex<BTreeSet<Ino>>,
    more: Notify,
}

impl Freed {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<Ino>> {
        self.inos.lock().expect("no panic under this lock")
    }

    fn add(&self, ino: Ino) {
        let mut inos = self.lock();
        if inos.len() < FREED_MAX {
            inos.insert(ino);
        }
        drop(inos);
        self.more.notify_one();
    }
}

/// Which objects somebody needs, as of one moment.
pub struct Needed {
    server: Arc<NameServer>,
    marks: Marks,
    lowest_live: u64,
}

impl Needed {
    /// Whether a file refers to it, somebody reads it, or is going to commit it.
    pub fn has(&self, name: ObjectName) -> bool {
        name.born >= self.lowest_live
            || self.marks.contains(name)
            || self.server.lock().uploads.is_pinned(name)
    }
}

impl Needed {
    /// Whether a file refers to it.
    pub fn is_in_file(&self, name: ObjectName) -> bool {
        self.marks.contains(name)
    }

    /// How many files refer to.
    pub fn in_files(&self) -> usize {
        self.marks.count()
    }
}

impl NameServer {
    /// See [`Needed`]. Fails with `Grace` as long as clients restate their uploads.
    pub async fn needed(self: &Arc<Self>) -> Result<Needed> {
        let server = self.clone();
        let looked = self.beside(async move {
            server.knows_uploads()?;
            // In this order, as `dfs_core::collect` says.
            let lowest_live = server.lock().uploads.protected_from();
            let marks = crate::collect::mark(&*server.store)?;
            Ok(Needed { server, marks, lowest_live })
        });
        looked.await.map_err(|_| FsError::new(Code::Io, "the metadata was not read"))?
    }

    /// Whether the reference counts cover all stripes.
    pub fn is_counted(&self) -> bool {
        self.counted.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Inodes that were freed since this was asked last.
    pub fn take_freed(&self) -> BTreeSet<Ino> {
        std::mem::take(&mut *self.freed.lock())
    }

    /// A program is going to write a file at the file stores under this number.
    pub fn expect_file(&self, born: u64) {
        let now = self.clock.now();
        self.lock().uploads.expect(born, now);
    }

    /// It has its name.
    pub fn file_arrived(&self, born: u64) {
        self.lock().uploads.arrived(born);
    }

    fn knows_uploads(&self) -> Result<()> {
        if self.lock().sessions.in_grace() {
            let after = Duration::from_secs(1);
            return Err(FsError::new(Code::Grace(after), "clients still restate their uploads"));
        }
        Ok(())
    }

    /// Removes an inode that has no name and no open handle left. If that fails it is tried again
    /// at the next start.
    pub fn free_orphan(&self, ino: Ino) {
        let work =
            Work::Op { op: Arc::new(FreeOrphan { ino }), who: Credentials::root(), answer: None };
        let me = self.me.clone();
        self.committer.submit(work, move |done| match (done, me.upgrade()) {
            (Err(error), _) => {
                tracing::error!(inode = %ino, %error, "an unlinked inode could not be freed");
            }
            (Ok(_), Some(server)) => server.freed.add(ino),
            (Ok(_), None) => {}
        });
    }

    /// Whether an inode without names is there that nobody has open and that nothing will free.
    pub async fn is_forgotten(self: &Arc<Self>, ino: Ino) -> Result<bool> {
        if self.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // Who has just removed it says so when that is done.
        self.settled(ino).await?;
        if self.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // It may be on its way out: then it is gone after that.
        self.commit_work(Work::Flush).await?;
        Ok(self.store.inode(ino)?.is_some_and(|row| row.attr.nlink == 0))
    }

    /// Removes objects that nothing refers to. Blocks on the disk.
    pub fn sweep(&self, collector: &Mutex<Collector>) -> Result<Report> {
        self.sweep_if(collector, |_| true)
    }

    /// The same if `agrees` does when it has seen what would go.
    pub fn sweep_if(
        &self,
        collector: &Mutex<Collector>,
        agrees: impl FnOnce(&Decision) -> bool,
    ) -> Result<Report> {
        self.knows_uploads()?;
        if self.objects.is_shared() {
            // The cluster removes what nobody needs.
            return Ok(Report::default());
        }
        let live = || self.lock().uploads.protected_from();
        let pinned = |name| self.lock().uploads.is_pinned(name);
        let mut collector = collector.lock().expect("no panic under this lock");
        let freed = self.freed.lock().clone();
        let (now, is_freed) = (self.clock.now(), |ino| freed.contains(&ino));
        let decided =
            collector.decide(now, &*self.store, self.objects.local(), live, pinned, is_freed);
        let (report, decision) = decided?;
        if !agrees(&decision) {
            return Ok(report);
        }
        let report = collector.carry_out(decision, self.objects.local(), report);
        self.freed.lock().retain(|ino| !freed.contains(ino));
        Ok(report)
    }

    /// Sweeps now and then, and soon after files were removed, until the server is dropped.
    pub async fn keep_clean(self: Arc<Self>, collector: Arc<Mutex<Collector>>) {
        let me = Arc::downgrade(&self);
        drop(self);
        let mut pause = Duration::ZERO;
        loop {
            sleep(pause).await;
            let Some(freed) = me.upgrade().map(|server| server.freed.clone()) else { return };
            // Those that are freed in the same moment go along.
            let _ = timeout(SWEEP_EVERY, freed.more.notified()).await;
            sleep(SWEEP_SOON).await;
            let Some(server) = me.upgrade() else { return };
            let began = Instant::now();
            let (its, collector) = (server.clone(), collector.clone());
            let sweep = server.beside(async move { its.sweep(&collector) });
            drop(server);
            let sweep = sweep.await;
            match sweep {
                Ok(Ok(report)) => tracing::debug!(?report, "objects swept"),
                Ok(Err(error)) if matches!(error.code, Code::Grace(_)) => {}
                Ok(Err(error)) => tracing::error!(%error, "objects could not be swept"),
                Err(_) => return,
            }
            pause = began.elapsed() * SWEEP_PART;
        }
    }
}
