//! The name server's part of garbage collection: it frees unlinked inodes, and tells the collector
//! what holds an object.

use crate::nameserver::NameServer;
use crate::nameserver::committer::{CountEdit, Work};
use crate::nameserver::op::FreeOrphan;
use crate::nameserver::startup::COUNTED_EPOCH;
use dfs_core::access::Credentials;
use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Most objects in one commit or one query of the metadata.
pub const COUNTS_MAX: usize = 2048;
/// A write collects garbage first if it would leave less space than this.
const HEADROOM: u64 = 1 << 20;
/// Longest time that a write on a full disk waits for removed files to be freed.
const ORPHAN_WAIT: Duration = Duration::from_secs(8);
/// The interval between collections meanwhile.
const ORPHAN_POLL: Duration = Duration::from_millis(250);

/// What holds an object.
#[derive(Clone, Copy, Debug)]
pub struct Holds {
    /// Uploads, readers and backups.
    pub usage: Usage,
    /// Its row in the metadata.
    pub count: Option<RefCount>,
}

impl Holds {
    /// Whether a file refers to the object.
    pub fn is_referenced(&self) -> bool {
        self.count.is_some_and(|count| !count.is_garbage())
    }
}

impl NameServer {
    /// What holds each of these objects, in the same order.
    pub async fn holds(self: &Arc<Self>, names: Vec<ObjectName>) -> Result<Vec<Holds>> {
        self.blocking(move |server| {
            let mut holds = Vec::with_capacity(names.len());
            for names in names.chunks(COUNTS_MAX) {
                // In this order, an upload that is committed in between is seen at least once.
                let usage: Vec<_> = {
                    let machines = server.lock();
                    names.iter().map(|name| machines.uploads.usage(*name)).collect()
                };
                let counts = server.store.counts(names)?;
                holds.extend(
                    usage.into_iter().zip(counts).map(|(usage, count)| Holds { usage, count }),
                );
            }
            Ok(holds)
        })
        .await
    }

    /// Whether it is certain that nothing refers to any of these objects or holds them.
    pub async fn are_collected(self: &Arc<Self>, names: Vec<ObjectName>) -> Result<bool> {
        let is_free = |holds: &Holds| !holds.is_referenced() && holds.usage != Usage::Held;
        let is_known = self.is_counted() && self.knows_uploads().is_ok();
        Ok(is_known && self.holds(names).await?.iter().all(is_free))
    }

    /// Runs work that waits for a disk or a database on a blocking thread.
    pub async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&NameServer) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let server = self.clone();
        let done = self.spawn_blocking(async move { work(&server) }).await;
        done.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Commits a change of at most [`COUNTS_MAX`] reference counts, after all changes that were
    /// queued before.
    pub async fn edit_counts(&self, edit: CountEdit) -> Result<()> {
        self.commit_work(Work::Counts(edit)).await.map(drop)
    }

    /// Makes every change that was queued before durable.
    pub async fn flush(&self) -> Result<()> {
        self.commit_work(Work::Flush).await.map(drop)
    }

    /// Whether the reference counts cover all stripes.
    pub fn is_counted(&self) -> bool {
        self.counted.load(Ordering::Acquire)
    }

    /// Records that a recount has completed the reference counts.
    pub async fn set_counted(&self) -> Result<()> {
        self.commit_numbers([(COUNTED_EPOCH.into(), self.leader_epoch.into())]).await?;
        self.counted.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether the metadata is in a database server, which can roll back.
    pub fn has_external_metadata(&self) -> bool {
        self.settings.followed
    }

    /// Makes later version numbers greater than that of an object from a lost history.
    pub async fn skip_versions(&self, floor: u64) -> Result<()> {
        self.lock().uploads.disown_up_to(floor);
        self.commit_work(Work::VersionsAbove(floor)).await.map(drop)
    }

    /// Records that an object is being stored, so that it is collected if its upload is abandoned.
    pub fn note_stored(&self, name: ObjectName) {
        self.lock().uploads.note_stored(name);
    }

    /// The stored objects whose uploads have ended since the last call.
    pub fn take_ended_uploads(&self) -> Vec<ObjectName> {
        self.lock().uploads.take_ended()
    }

    /// Collects garbage first if the local disk is too full for `bytes` more.
    pub async fn make_room(&self, bytes: u64) {
        let needed = bytes.saturating_add(HEADROOM);
        self.reclaim_until(|| self.objects.local().room().map_or(true, |room| room >= needed))
            .await;
    }

    /// Collects garbage until `has_room`. Waits a few seconds at most for files that were just
    /// removed, which are freed only after every client has renewed its session.
    pub async fn reclaim_until(&self, has_room: impl Fn() -> bool) {
        let began = Instant::now();
        while !has_room() {
            let is_more_coming = self.lock().hub.has_unsettled_orphans(self.clock.now());
            // Orphans that were settled before are in the committer's queue.
            if self.flush().await.is_ok() {
                self.activity.reclaim_space().await;
            }
            if has_room() || !is_more_coming || began.elapsed() >= ORPHAN_WAIT {
                return;
            }
            sleep(ORPHAN_POLL).await;
        }
    }

    /// Records that a path API client will write a file to the file stores under this version.
    pub fn expect_file(&self, born: u64) {
        let now = self.clock.now();
        self.lock().uploads.expect(born, now);
    }

    /// Records that the expected file has been committed.
    pub fn file_arrived(&self, born: u64) {
        self.lock().uploads.arrived(born);
    }

    /// Fails with `Grace` while clients reclaim their uploads and pins after a restart.
    pub fn knows_uploads(&self) -> Result<()> {
        if self.lock().sessions.in_grace() {
            let after = Duration::from_secs(1);
            return Err(FsError::new(Code::Grace(after), "clients are reclaiming their uploads"));
        }
        Ok(())
    }

    /// Removes an unlinked inode that is no longer open. After a failure, the next start retries.
    pub fn free_orphan(&self, ino: Ino) {
        let work = Work::Op {
            op: Arc::new(FreeOrphan { ino }),
            who: Credentials::root(),
            answer: None,
            rows: Default::default(),
        };
        self.committer.submit(work, move |done| {
            if let Err(error) = done {
                tracing::error!(inode = %ino, %error, "an unlinked inode could not be freed");
            }
        });
    }

    /// Whether an inode has leaked: it is unlinked and not open, but not scheduled to be freed.
    pub async fn is_forgotten(self: &Arc<Self>, ino: Ino) -> Result<bool> {
        if self.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // An in-flight unlink registers the orphan when it completes.
        self.settled(ino).await?;
        if self.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // Wait for a removal that may already be queued.
        self.flush().await?;
        Ok(self.store.inode(ino)?.is_some_and(|row| row.attr.nlink == 0))
    }
}
