//! Sends changed rows to the file stores as segments, for calls that cannot wait for the records.
//!
//! A segment is written only if the records and the earlier segments have all earlier changes.
//! That does not hold at first or after changes were dropped, until the records have caught up.

use super::records::{self, LOG_GROUP, Records};
use super::{RETRY_DELAY, Replicas};
use crate::nameserver::NameServer;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The number in a segment that holds the version of the previous one.
pub(super) const PREVIOUS: &str = "previous_segment";
/// The number in a segment that holds the version below which the records replace the segments.
pub(super) const START: &str = "log_start";

/// The log of one leader.
pub(super) struct Log {
    server: Arc<NameServer>,
    replicas: Arc<Replicas>,
    records: Arc<Records>,
    /// Changes only under the lock of `tail`.
    is_contiguous: AtomicBool,
    tail: Mutex<Tail>,
}

#[derive(Default)]
struct Tail {
    /// The version of the last segment.
    last: u64,
    /// The position in the change log up to which segments were cut.
    position: u64,
    /// The last of those, until it is written.
    unsent: Option<Bytes>,
}

fn catching_up() -> FsError {
    FsError::new(Code::Grace(RETRY_DELAY), "the metadata is being copied to the file stores")
}

impl Log {
    pub(super) fn new(
        server: Arc<NameServer>,
        replicas: Arc<Replicas>,
        records: Arc<Records>,
    ) -> Log {
        let (is_contiguous, tail) = Default::default();
        Log { server, replicas, records, is_contiguous, tail }
    }

    pub(super) fn is_contiguous(&self) -> bool {
        self.is_contiguous.load(Ordering::Acquire)
    }

    /// Sends a segment whenever a call waits for one or many changes have accumulated.
    pub(super) async fn run(&self) {
        let (changes, copy) = (&self.server.activity.changes, &self.server.activity.copy);
        loop {
            while !(copy.is_awaited() || changes.is_full() && self.is_contiguous()) {
                tokio::select! {
                    biased;
                    () = copy.requested_beyond(0) => {}
                    () = changes.wait() => {}
                }
            }
            let position = changes.position();
            let Err(error) = self.send().await else { continue };
            if self.has_no_second_place() {
                copy.confirm(position);
                let _ = timeout(RETRY_DELAY, copy.requested_beyond(position)).await;
                continue;
            }
            match self.is_contiguous() {
                true => copy.fail(error),
                false => self.records.requested.notify_one(),
            }
            let _ = timeout(RETRY_DELAY, copy.reached(position)).await;
        }
    }

    /// Whether calls go on without the copy. After a rollback, the stores may have newer metadata,
    /// which must stay. A single store is not worth an outage, because it protects no large file.
    fn has_no_second_place(&self) -> bool {
        let stores = self.replicas.registry().infos();
        let has_working = stores.iter().any(|store| store.weight > 0 && store.fault.is_empty());
        let may_register = self.replicas.has_inherited_stores && self.replicas.is_starting();
        self.server.history.is_deletion_suspended()
            || self.replicas.staying_count() < 2 && !has_working && !may_register
    }

    /// Sends all changes that were committed before the call. Fails with `Grace` unless the log is
    /// contiguous.
    pub(super) async fn send(&self) -> Result<()> {
        let mut tail = self.tail.lock().await;
        if !self.is_contiguous() {
            return Err(catching_up());
        }
        self.write(&mut tail).await?;
        if self.server.activity.changes.position() > tail.position {
            self.cut(&mut tail, self.records.log_start.load(Ordering::Acquire)).await?;
            self.write(&mut tail).await?;
        }
        Ok(())
    }

    /// Drops the changes so far, which the next records will have.
    pub(super) async fn discard(&self) {
        let mut tail = self.tail.lock().await;
        self.is_contiguous.store(false, Ordering::Release);
        tail.unsent = None;
        self.server.activity.changes.take();
    }

    /// Makes the segments below version `start` obsolete. The records must have their changes, and
    /// all that were discarded. With `was_contiguous`, it fails if changes were dropped meanwhile.
    pub(super) async fn restart_at(&self, start: u64, was_contiguous: bool) -> Result<()> {
        let mut tail = self.tail.lock().await;
        if was_contiguous && !self.is_contiguous() {
            return Err(catching_up());
        }
        self.write(&mut tail).await?;
        self.cut(&mut tail, start).await?;
        self.write(&mut tail).await?;
        self.records.log_start.store(start, Ordering::Release);
        self.is_contiguous.store(true, Ordering::Release);
        Ok(())
    }

    /// Turns the latest changes into the unsent segment.
    async fn cut(&self, tail: &mut Tail, start: u64) -> Result<()> {
        let was_contiguous = self.is_contiguous();
        let changes = self.server.activity.changes.take();
        let (mut rows, position) = (changes.rows, changes.position);
        rows.numbers.extend([(PREVIOUS.into(), tail.last), (START.into(), start)]);
        let packed = async {
            require!(!changes.follows_gap, Unavailable, "the file stores lag too far behind");
            // The stores must not have a change that a power loss could take from this server.
            self.server.flush().await?;
            self.server.blocking(move |server| Ok(records::pack(server, rows))).await
        };
        let packed = packed.await;
        self.is_contiguous.store(was_contiguous && packed.is_ok(), Ordering::Release);
        (tail.unsent, tail.position) = (Some(packed?), position);
        Ok(())
    }

    /// Writes the unsent segment, if there is one.
    async fn write(&self, tail: &mut Tail) -> Result<()> {
        let Some(bytes) = tail.unsent.clone() else { return Ok(()) };
        // After the changes were taken: a record with a higher version includes them.
        let born = self.replicas.next_version().await?;
        self.records.write(&self.server, &self.replicas, (LOG_GROUP, born, bytes)).await?;
        (tail.last, tail.unsent) = (born, None);
        self.server.activity.copy.confirm(tail.position);
        Ok(())
    }
}
