//! Collects the committed rows that the copy of the metadata in a bucket or in the file stores
//! lacks.

use crate::storage::metadata::records::{OVERHEAD, Table};
use crate::storage::metadata::{Batch, Stripe};
use dfs_core::extent::Extent;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Changes of this size are sent without the usual delay.
const FULL_BYTES: u64 = 16 << 20;
/// Beyond this size they are dropped, and the next copy is a complete one.
const BYTES_MAX: u64 = 128 << 20;
/// The estimated memory of an extent.
const EXTENT_BYTES: u64 = 64;
/// The records that only users change.
const USER_TABLES: [Table; 4] = [Table::Settings, Table::Quota, Table::Schedule, Table::Member];

/// The rows that a copy has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// All that a backup has.
    #[default]
    All,
    /// The present files and directories, and the members.
    Tree,
}

/// The last state of each changed row. Sessions are left out, as in every copy of the metadata.
#[derive(Debug, Default)]
pub struct Changes {
    pub rows: Batch,
    /// Whether earlier changes were dropped.
    pub follows_gap: bool,
    /// Whether a user has erased data.
    pub erases: bool,
    /// The time of the first change by a user; `None` if there is only the server's bookkeeping.
    pub since: Option<Instant>,
    /// Counts the commits of users. It starts at 1, which stands for those of earlier servers.
    pub position: u64,
    scope: Scope,
    bytes: u64,
}

/// The changes since they were last taken. It records nothing until it is started.
#[derive(Debug, Default)]
pub struct ChangeLog {
    changes: Mutex<Option<Changes>>,
    wake: Notify,
}

impl ChangeLog {
    pub fn start(&self, scope: Scope) {
        self.changes.lock().get_or_insert(Changes { position: 1, scope, ..Changes::default() });
    }

    /// See [`Changes::position`]; 0 if there is no copy.
    pub fn position(&self) -> u64 {
        self.changes.lock().as_ref().map_or(0, |changes| changes.position)
    }

    pub(super) fn record(&self, batch: &Batch) {
        let Some(changes) = &mut *self.changes.lock() else { return };
        let was_due = (changes.since.is_some(), changes.bytes >= FULL_BYTES);
        changes.add(batch);
        if changes.bytes > BYTES_MAX {
            *changes = Changes { follows_gap: true, since: changes.since, ..changes.next() };
        }
        if is_by_user(batch) {
            changes.since.get_or_insert_with(Instant::now);
            changes.position += 1;
        }
        if was_due != (changes.since.is_some(), changes.bytes >= FULL_BYTES) {
            self.wake.notify_one();
        }
    }

    /// Records that a user has erased data, of which no earlier copy may remain.
    pub(crate) fn note_erasure(&self) {
        self.changes.lock().iter_mut().for_each(|changes| changes.erases = true);
        self.mark_due();
    }

    /// Records that the last bookkeeping was a user's change: a removal of history or a checkpoint.
    pub fn mark_due(&self) {
        if let Some(changes) = &mut *self.changes.lock() {
            changes.since.get_or_insert_with(Instant::now);
            self.wake.notify_one();
        }
    }

    pub fn take(&self) -> Changes {
        let take = |changes: &mut Changes| std::mem::replace(changes, changes.next());
        self.changes.lock().as_mut().map(take).unwrap_or_default()
    }

    /// See [`Changes::since`].
    pub fn since(&self) -> Option<Instant> {
        self.changes.lock().as_ref()?.since
    }

    /// Whether the changes should be sent immediately.
    pub fn is_full(&self) -> bool {
        self.changes.lock().as_ref().is_some_and(|it| it.bytes >= FULL_BYTES || it.follows_gap)
    }

    /// Waits until [`since`](Self::since) or [`is_full`](Self::is_full) may have changed.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}

/// Expiry of history and garbage collection are no reason to make a request.
fn is_by_user(batch: &Batch) -> bool {
    let is_user_record = |(key, value): (&Vec<u8>, &Option<_>)| {
        USER_TABLES.iter().any(|table| table.has(key)) || Table::Point.has(key) && value.is_some()
    };
    !batch.inodes.is_empty()
        || !batch.dentries.is_empty()
        || !batch.xattrs.is_empty()
        || !batch.stripes.is_empty()
        || batch.records.iter().any(is_user_record)
}

impl Changes {
    /// The empty changes that follow these.
    fn next(&self) -> Changes {
        Changes { position: self.position, scope: self.scope, ..Changes::default() }
    }

    fn add(&mut self, batch: &Batch) {
        let (rows, bytes) = (&mut self.rows, &mut self.bytes);
        let value_len = |value: &Vec<u8>| value.len() as u64;
        let stripe_len =
            |stripe: &Stripe| stripe.iter().map(|it| Extent::inline_len(it) + EXTENT_BYTES).sum();
        merge(&mut rows.inodes, &batch.inodes, bytes, |_| 0);
        merge(&mut rows.dentries, &batch.dentries, bytes, |_| 0);
        merge(&mut rows.xattrs, &batch.xattrs, bytes, value_len);
        merge(&mut rows.stripes, &batch.stripes, bytes, stripe_len);
        if self.scope == Scope::Tree {
            let members = batch.records.iter().filter(|(key, _)| Table::Member.has(key));
            return merge(&mut rows.records, members, bytes, value_len);
        }
        merge(&mut rows.counts, &batch.counts, bytes, |_| 0);
        merge(&mut rows.records, &batch.records, bytes, value_len);
        rows.numbers.extend(batch.numbers.clone());
    }
}

/// Replaces rows with later ones, and maintains their estimated size.
fn merge<'a, K: Ord + Clone + 'a, V: Clone + 'a>(
    rows: &mut BTreeMap<K, Option<V>>,
    later: impl IntoIterator<Item = (&'a K, &'a Option<V>)>,
    bytes: &mut u64,
    len: impl Fn(&V) -> u64,
) {
    let size = |row: &Option<V>| OVERHEAD + row.as_ref().map_or(0, &len);
    for (key, row) in later {
        *bytes += size(row);
        *bytes -= rows.insert(key.clone(), row.clone()).as_ref().map_or(0, size);
    }
}

#[test]
fn rewritten_row_counts_once_and_too_many_changes_leave_a_gap() {
    let (log, mut batch) = (ChangeLog::default(), Batch::default());
    log.start(Scope::All);
    batch.records.insert(Table::Era.key(&[0]), Some(vec![0; FULL_BYTES as usize / 2]));
    (0..3).for_each(|_| log.record(&batch));
    assert_eq!((log.is_full(), log.since()), (false, None));
    batch.records.insert(Table::Quota.key(&[0]), Some(vec![0; BYTES_MAX as usize]));
    log.record(&batch);
    assert!(log.is_full() && log.since().is_some());
    let changes = log.take();
    assert!(changes.follows_gap && changes.rows.is_empty() && !log.take().follows_gap);
    assert_eq!((changes.position, log.position()), (2, 2));
}
