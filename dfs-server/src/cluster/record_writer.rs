//! Writes the records of the groups that have changed, and thereby shortens the log.
//!
//! A record gets its version before its rows are read. It is written only after the log has all
//! changes up to that read, so the records and the log together are a state that the server has
//! had. A catch-up is the exception: it writes records for the changes that the log lacks.

use super::Replicas;
use super::log::Log;
use super::records::{self, RECORDS, Records, place_of};
use crate::nameserver::NameServer;
use crate::nameserver::committer::changed_groups::{GROUP, MEMBERS_GROUP};
use crate::outcomes::Task;
use crate::storage::metadata::number_names::COPIED_EPOCH;
use crate::storage::metadata::records::{self as table, Table};
use crate::storage::metadata::{Batch, MetaStore, Row};
use crate::storage::objects::ObjectStore;
use crate::timers::timers;
use bytes::Bytes;
use dfs_core::{BootTime, Code, FsError, Ino, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Without marks, the groups that changed within this many seconds are copied again.
const RECENT_S: i64 = 3600;
/// The interval between attempts while the copy is not known to be complete.
const CATCH_UP: Duration = Duration::from_secs(2);
/// A tree of at most this many inodes is copied whole rather than wait for the stores' lists.
const SMALL_TREE: u64 = 10_000;
/// Records that are read before one segment is sent, in number and in bytes.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 16 << 20;
const CONCURRENT_WRITES: usize = 8;
/// Most marks that one commit deletes.
const DELETIONS_MAX: usize = 4096;
/// The value of [`COPIED_EPOCH`] after a rollback.
const ABANDONED: u64 = u64::MAX;

/// Which groups a scan of the metadata selects, apart from those without a complete record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    /// None, because the marks are complete. Only this scan may follow a catch-up.
    Missing,
    /// Those that changed within [`RECENT_S`].
    Recent,
    All,
}

/// The work that is left, besides the marked groups.
struct Backlog {
    scan: Option<Scan>,
    groups: BTreeSet<u64>,
    /// The keys of the marks that are in `groups` or were copied.
    marks: BTreeSet<Vec<u8>>,
    /// Whether a round has been ended and not completely copied.
    is_round_open: bool,
    /// When the records were last known to have replicas.
    verified: BootTime,
    /// The value of [`COPIED_EPOCH`].
    copied_epoch: Option<u64>,
}

/// Keeps the copy of the metadata in the file stores up to date.
#[derive(Clone)]
pub(super) struct RecordWriter {
    server: Arc<NameServer>,
    replicas: Arc<Replicas>,
    records: Arc<Records>,
    log: Arc<Log>,
}

/// All rows about the inodes of a group, and in one group the member list.
fn rows_of(store: &dyn MetaStore, group: u64) -> Result<Batch> {
    let inos: Vec<Ino> = (group * GROUP..(group + 1) * GROUP).map(Ino).collect();
    let mut batch = store.rows_about(&inos)?;
    if group == MEMBERS_GROUP {
        table::Scan::new(Table::Member.key(&[])).each(store, |key, value| {
            batch.records.insert(key, Some(value));
            Ok(())
        })?;
    }
    Ok(batch)
}

impl RecordWriter {
    pub(super) fn new(
        server: Arc<NameServer>,
        replicas: Arc<Replicas>,
        records: Arc<Records>,
    ) -> Self {
        let log = Arc::new(Log::new(server.clone(), replicas.clone(), records.clone()));
        RecordWriter { server, replicas, records, log }
    }

    pub(super) async fn run(self) {
        tokio::join!(Box::pin(self.log.run()), Box::pin(self.keep_updating()));
    }

    async fn keep_updating(&self) {
        let (mut backlog, mut logged) = (self.inherit().await, None);
        let (activity, history) = (&self.server.activity, &self.server.history);
        loop {
            let is_behind = backlog.scan.is_some() || !self.log.is_contiguous();
            let pause = match is_behind && !history.is_deletion_suspended() {
                true => CATCH_UP.min(timers().repair),
                false => timers().repair,
            };
            let _ = timeout(pause, self.records.requested.notified()).await;
            let updated = match history.is_deletion_suspended() {
                true => self.abandon(&mut backlog).await,
                // Records that no call waits for get all their replicas immediately.
                false if self.replicas.is_ready().is_err() && !activity.copy.is_awaited() => {
                    continue;
                }
                false => Box::pin(self.update(&mut backlog)).await,
            };
            let error = updated.err();
            if let Some(error) = error.as_ref().filter(|it| !matches!(it.code, Code::Grace(_))) {
                activity.copy.fail(error.clone());
                if logged.replace(error.clone()).as_ref() != Some(error) {
                    tracing::warn!(%error, "cannot copy metadata to the file stores");
                }
            }
            logged = logged.filter(|_| error.is_some());
            activity.outcomes.record(Task::MetadataCopy, self.replicas.now(), error.as_ref());
        }
    }

    /// What the previous leader has left. Members may have changed before marking began.
    async fn inherit(&self) -> Backlog {
        let copied = self.server.blocking(|server| server.store.number(COPIED_EPOCH));
        let (copied_epoch, epoch) = (copied.await.ok().flatten(), self.server.leader_epoch.into());
        let is_marked = copied_epoch == u64::checked_sub(epoch, 1);
        let scan = match copied_epoch {
            Some(ABANDONED) => Scan::All,
            _ if is_marked && self.replicas.has_inherited_stores => Scan::Missing,
            _ => Scan::Recent,
        };
        let (groups, marks, verified) = ([MEMBERS_GROUP].into(), [].into(), self.replicas.now());
        let mut backlog = Backlog {
            scan: Some(scan),
            groups,
            marks,
            is_round_open: false,
            verified,
            copied_epoch,
        };
        if scan == Scan::Missing {
            // A failure only costs the next leader a scan.
            let _ = self.set_copied_epoch(&mut backlog, epoch).await;
        }
        backlog
    }

    async fn set_copied_epoch(&self, backlog: &mut Backlog, epoch: u64) -> Result<()> {
        if backlog.copied_epoch != Some(epoch) {
            let numbers = [(COPIED_EPOCH.into(), epoch)].into();
            Box::pin(self.server.commit_rows(Batch { numbers, ..Batch::default() })).await?;
            backlog.copied_epoch = Some(epoch);
        }
        Ok(())
    }

    /// Once this history is accepted, any record may be of the abandoned one.
    async fn abandon(&self, backlog: &mut Backlog) -> Result<()> {
        self.records.forget();
        self.log.discard().await;
        backlog.scan = Some(Scan::All);
        self.set_copied_epoch(backlog, ABANDONED).await?;
        records::require_writable(&self.server)
    }

    /// Fails with `Grace` while the stores' lists are needed, also after a catch-up.
    async fn update(&self, backlog: &mut Backlog) -> Result<()> {
        let listed = self.replicas.is_listed();
        if !self.log.is_contiguous() {
            self.server.blocking(|server| server.store.index_names()).await?;
            if let Some(scan) = backlog.scan.filter(|scan| *scan != Scan::Missing) {
                // After a rollback, the stores may have records of groups that no longer exist.
                let inodes = self.server.blocking(|server| server.store.inodes()).await?;
                if inodes > SMALL_TREE || scan == Scan::All {
                    listed.clone()?;
                }
                backlog.groups.extend(self.stale_groups(scan).await?);
                backlog.scan = listed.is_err().then_some(Scan::Missing);
            }
            self.log.discard().await;
            self.copy_round(backlog, false).await?;
        }
        self.set_copied_epoch(backlog, self.server.leader_epoch.into()).await?;
        if let Some(scan) = backlog.scan.filter(|_| listed.is_ok()) {
            backlog.groups.extend(self.stale_groups(scan).await?);
            backlog.scan = None;
        }
        backlog.groups.extend(self.lost_groups(&mut backlog.verified).await?);
        let has_marks = !self.server.activity.groups.is_empty() || backlog.is_round_open;
        if has_marks || !backlog.groups.is_empty() {
            self.log.send().await?;
            self.copy_round(backlog, true).await?;
        }
        if backlog.scan.is_some() { listed } else { Ok(()) }
    }

    /// Copies the groups of the backlog and all marked ones, which replaces the log so far.
    async fn copy_round(&self, backlog: &mut Backlog, has_log: bool) -> Result<()> {
        let start = self.replicas.next_version().await?;
        backlog.is_round_open = true;
        let end = self.server.activity.groups.end_round();
        self.server.flush().await?;
        let marks = self.server.blocking(move |server| {
            let mut marks = Vec::new();
            table::Scan::between(Table::ChangedGroup.key(&[]), end).each(
                &*server.store,
                |key, _| {
                    marks.push((table::number_in(&key, 1)?, key));
                    Ok(())
                },
            )?;
            Ok(marks)
        });
        for (group, key) in marks.await? {
            backlog.groups.extend(backlog.marks.insert(key).then_some(group));
        }
        while !backlog.groups.is_empty() {
            self.server.activity.outcomes.begin(Task::MetadataCopy, self.replicas.now());
            let batch = self.read_records(&backlog.groups).await?;
            if has_log {
                self.log.send().await?;
            }
            let write = |(group, born, bytes)| async move {
                self.records.write(&self.server, &self.replicas, (group, born, bytes)).await?;
                self.records.note_complete(group, born);
                Ok::<_, FsError>(group)
            };
            let mut writes = stream::iter(batch).map(write).buffer_unordered(CONCURRENT_WRITES);
            while let Some(group) = writes.try_next().await? {
                backlog.groups.remove(&group);
            }
        }
        self.log.restart_at(start, has_log).await?;
        for keys in Vec::from_iter(&backlog.marks).chunks(DELETIONS_MAX) {
            let records = keys.iter().map(|key| (key.to_vec(), None)).collect();
            Box::pin(self.server.commit_rows(Batch { records, ..Batch::default() })).await?;
        }
        (backlog.marks, backlog.is_round_open) = (BTreeSet::new(), false);
        Ok(())
    }

    /// The first records of these groups, with their versions.
    async fn read_records(&self, groups: &BTreeSet<u64>) -> Result<Vec<(u64, u64, Bytes)>> {
        let (mut batch, mut len) = (Vec::new(), 0);
        for &group in groups.iter().take(BATCH_RECORDS) {
            let born = self.replicas.next_version().await?;
            let read = move |it: &NameServer| Ok(records::pack(it, rows_of(&*it.store, group)?));
            let bytes = self.server.blocking(read).await?;
            len += bytes.len();
            batch.push((group, born, bytes));
            if len >= BATCH_BYTES {
                break;
            }
        }
        // A commit can be read before the change log has it.
        self.server.flush().await.map(|()| batch)
    }

    /// The groups whose newest record has lost all replicas of a part. Looks only if a store has
    /// joined or left since the time `verified`, which it then advances.
    async fn lost_groups(&self, verified: &mut BootTime) -> Result<Vec<u64>> {
        let (me, now) = (self.clone(), self.replicas.now());
        let has_changed = self.replicas.registry().stable_for(now) <= now.since(*verified);
        if !has_changed || self.replicas.is_listed().is_err() {
            return Ok(Vec::new());
        }
        let lost = self.server.blocking(move |_| {
            let (known, mut lost) = (me.records.newest.lock().clone(), Vec::new());
            for (group, born) in known {
                let mut all = me.replicas.table.objects_of(Ino(RECORDS + group))?;
                all.retain(|(_, holders)| holders.values().any(|copy| !copy.tombstone));
                let names = all.iter().filter_map(|(name, _)| ObjectStore::named(name));
                let parts = Vec::from_iter(names.filter(|it| it.born == born).filter_map(place_of));
                if parts.first().is_none_or(|(.., count)| parts.len() < *count as usize) {
                    lost.push(group);
                }
            }
            Ok(lost)
        });
        lost.await.inspect(|_| *verified = now)
    }

    /// The groups whose records have to be written.
    async fn stale_groups(&self, scan: Scan) -> Result<BTreeSet<u64>> {
        let me = self.clone();
        let scanned = self.server.blocking(move |server| {
            let (mut after, mut parts) = (String::new(), Vec::new());
            loop {
                let page = me.replicas.table.page(&after)?;
                let Some((last, _)) = page.last() else { break };
                after.clone_from(last);
                let live = page.iter().filter(|(_, all)| all.values().any(|copy| !copy.tombstone));
                let names = live.filter_map(|(name, _)| ObjectStore::named(name));
                parts.extend(names.filter(|name| place_of(*name).is_some()));
            }
            let mut stale = me.records.load(&parts);
            let known = me.records.newest.lock().clone();
            stale.extend(known.keys().filter(|_| scan == Scan::All));
            let recent_since = server.clock.wall().seconds - RECENT_S;
            server.store.each_row(&mut |row| {
                let Ok(Row::Inode(row)) = row else { return };
                let group = row.attr.ino.0 / GROUP;
                let is_recent = scan == Scan::Recent && row.attr.ctime.seconds >= recent_since;
                stale.extend((is_recent || !known.contains_key(&group)).then_some(group));
            })?;
            Ok(stale)
        });
        scanned.await
    }
}
