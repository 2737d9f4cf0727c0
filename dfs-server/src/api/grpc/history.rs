//! The `History` service: snapshots, versions and the trash.

use super::paths::place_from;
use super::{Answer, NOBODY, Services};
use crate::nameserver::old_paths::joined;
use crate::nameserver::timeline::RetainedUsage;
use crate::paths::{Listed, RestoreSource, TrashedName};
use crate::storage::metadata::records::{self, Point, Schedule};
use dfs_core::quota::Account;
use dfs_core::{Ino, Result};
use dfs_proto::convert::{attr_to, kind_to, time_to};
use dfs_proto::v1::history_server::History;
use dfs_proto::v1::*;
use tonic::Request;

/// The paths in one reply have at most this many bytes.
const PATH_BYTES_MAX: usize = 2 << 20;
/// The bytes of an entry of the trash besides its path.
const ENTRY_BYTES: usize = 48;
/// Skipped paths that a reply names.
const SKIPPED_MAX: usize = 20;

fn time_of(nanos: i64) -> Option<Timestamp> {
    (nanos != 0).then(|| time_to(records::time(nanos)))
}

fn snapshot_info(Listed { path, is_removed, record }: Listed<Point>) -> SnapshotInfo {
    let records::Snapshot { name, creator, scheduled, expires, .. } =
        record.snapshot.unwrap_or_default();
    let (path, time, expires) = (path.into(), time_of(record.taken), time_of(expires));
    SnapshotInfo { path, name, time, creator, removed: is_removed, scheduled, expires }
}

fn schedule_info(Listed { path, record, .. }: Listed<Schedule>) -> ScheduleInfo {
    let [hourly, daily, weekly, monthly] =
        [0, 1, 2, 3].map(|n| record.counts.get(n).copied().unwrap_or(0));
    ScheduleInfo { path: path.into(), hourly, daily, weekly, monthly }
}

fn retained_by_user(RetainedUsage { uid, bytes, quota }: RetainedUsage) -> RetainedByUser {
    RetainedByUser { uid, bytes, quota_bytes: quota }
}

fn trash_entry(TrashedName { entry, bytes, entries }: TrashedName) -> TrashEntry {
    let (removal, path) = (entry.removal, joined(&entry.path).into());
    let (kind, time) = (kind_to(removal.inode_kind()).into(), time_of(removal.time));
    TrashEntry { path, kind, time, remover: removal.remover, bytes, entries }
}

/// Lists the entries that fit into a reply, oldest first, and counts the others.
fn trash_reply(newest_first: impl ExactSizeIterator<Item = TrashEntry>) -> TrashRep {
    let (count, mut bytes) = (newest_first.len(), 0);
    let fits = |entry: &TrashEntry| {
        bytes += ENTRY_BYTES + entry.path.len();
        bytes <= PATH_BYTES_MAX
    };
    let mut entries: Vec<_> = newest_first.take_while(fits).collect();
    entries.reverse();
    TrashRep { fail: None, omitted: (count - entries.len()) as u64, entries }
}

impl Services {
    /// Whether the stated user of this peer is an administrator.
    pub(super) fn is_admin(&self, user: &Option<User>) -> bool {
        self.peer.is_admin() && self.is_for(user.clone()).is_ok()
    }

    /// Fails unless an administrator may change something. The call is then audited.
    pub(super) fn administer(&self, user: &Option<User>, what: &str) -> Result<()> {
        require!(self.is_admin(user), NotPermitted, "only an administrator may {what}");
        require!(!self.peer.rights().read_only, ReadOnly, "this client is read-only");
        if let Some(security) = &self.security {
            security.audit().note("call", self.peer.name(), what);
        }
        Ok(())
    }

    fn history_status(&self) -> Result<HistoryStatusRep> {
        let server = &self.server;
        server.store.check_available()?;
        let now = Some(time_to(server.clock.wall()));
        let Ok(settings) = server.catalog.settings() else {
            return Ok(HistoryStatusRep { now, ..HistoryStatusRep::default() });
        };
        let live = records::usage(&*server.store, Account::Directory(Ino::ROOT))?;
        let (budget_bytes, tables) = (server.timeline.budget()?, server.catalog.tables());
        let bytes = |bytes: i64| bytes.max(0).cast_unsigned();
        let oldest = tables.oldest();
        Ok(HistoryStatusRep {
            fail: None,
            enabled: true,
            automatic: settings.automatic,
            browsable: settings.browsable,
            budget_bytes,
            trash_days: settings.trash_days,
            oldest: time_of(oldest).filter(|_| settings.automatic),
            now,
            live_bytes: bytes(live.bytes),
            history_bytes: bytes(tables.totals.automatic),
            snapshot_bytes: bytes(tables.totals.snapshots),
            trash_bytes: bytes(tables.totals.trash),
            limit_snapshots: settings.limits_snapshots,
            retained: Vec::new(),
        })
    }

    async fn history_status_for(&self, req: HistoryStatusReq) -> Result<HistoryStatusRep> {
        let mut status = self.history_status()?;
        if req.by_user && status.enabled {
            let is_admin = self.is_admin(&req.user);
            let caller = self.user(req.user).who.uid;
            let all = self.server.timeline.retained().await?.into_iter();
            let shown = all.filter(|entry| is_admin || entry.uid == caller);
            status.retained = shown.map(retained_by_user).collect();
        }
        Ok(status)
    }

    async fn configure_history(&self, req: ConfigureHistoryReq) -> Result<HistoryStatusRep> {
        self.administer(&req.user, "configure history")?;
        require!(req.trash_days != Some(0), Invalid, "the trash keeps files for at least one day");
        if req.enable {
            self.server.timeline.enable().await?;
        }
        let configured = self.server.timeline.configure(|settings| {
            settings.automatic = req.automatic.unwrap_or(settings.automatic);
            settings.browsable = req.browsable.unwrap_or(settings.browsable);
            settings.budget = req.budget_bytes.unwrap_or(settings.budget);
            settings.trash_days = req.trash_days.unwrap_or(settings.trash_days);
            settings.limits_snapshots = req.limit_snapshots.unwrap_or(settings.limits_snapshots);
        });
        configured.await?;
        self.history_status()
    }

    async fn restore_path(&self, req: RestoreReq) -> Result<RestoreRep> {
        let source = match req.source {
            Some(restore_req::Source::Snapshot(name)) => RestoreSource::Snapshot(name),
            Some(restore_req::Source::Version(id)) => RestoreSource::Version(id),
            Some(restore_req::Source::Trash(true)) => RestoreSource::Trash,
            _ => fail!(Invalid, "the request has nothing to restore"),
        };
        let (place, to) =
            (place_from(req.place)?, req.to.map(|to| place_from(Some(to))).transpose()?);
        let report =
            self.paths.restore_and_report(self.user(req.user), (place, to), source).await?;
        let (skipped, done) = (report.skipped(), report.done);
        Ok(RestoreRep {
            fail: None,
            restored: done.restored,
            removed: done.removed,
            undo_snapshot: done.undo_snapshot.unwrap_or_default(),
            skipped,
            skipped_paths: done.skipped.into_iter().take(SKIPPED_MAX).map(Into::into).collect(),
            left_in_trash: done.left_in_trash,
            purged: done.purged,
            without_owner: done.without_owner,
            left_of_others: report.left_of_others,
            without_permissions: report.without_permissions,
        })
    }
}

#[tonic::async_trait]
impl History for Services {
    async fn status(&self, req: Request<HistoryStatusReq>) -> Answer<HistoryStatusRep> {
        self.answer("history.status", NOBODY, self.history_status_for(req.into_inner())).await
    }

    async fn configure(&self, req: Request<ConfigureHistoryReq>) -> Answer<HistoryStatusRep> {
        self.answer("history.configure", NOBODY, self.configure_history(req.into_inner())).await
    }

    async fn create_snapshot(&self, req: Request<SnapshotReq>) -> Answer<SnapshotsRep> {
        let SnapshotReq { user, place, name } = req.into_inner();
        let (is_admin, user) = (self.is_admin(&user), self.user(user));
        self.answer("history.create_snapshot", NOBODY, async {
            Box::pin(self.paths.create_snapshot((&user, is_admin), &place_from(place)?, &name))
                .await?;
            Ok(SnapshotsRep::default())
        })
        .await
    }

    async fn delete_snapshot(&self, req: Request<SnapshotReq>) -> Answer<SnapshotsRep> {
        let SnapshotReq { user, place, name } = req.into_inner();
        let (is_admin, user) = (self.is_admin(&user), self.user(user));
        self.answer("history.delete_snapshot", NOBODY, async {
            Box::pin(self.paths.delete_snapshot((&user, is_admin), &place_from(place)?, &name))
                .await?;
            Ok(SnapshotsRep::default())
        })
        .await
    }

    async fn list_snapshots(&self, req: Request<SnapshotReq>) -> Answer<SnapshotsRep> {
        let SnapshotReq { user, place, .. } = req.into_inner();
        let (is_admin, user) = (self.is_admin(&user), self.user(user));
        self.answer("history.list_snapshots", NOBODY, async {
            let (snapshots, schedules) =
                Box::pin(self.paths.snapshots((&user, is_admin), &place_from(place)?)).await?;
            let snapshots = snapshots.into_iter().map(snapshot_info).collect();
            let schedules = schedules.into_iter().map(schedule_info).collect();
            Ok(SnapshotsRep { fail: None, snapshots, schedules })
        })
        .await
    }

    async fn schedule(&self, req: Request<ScheduleReq>) -> Answer<SnapshotsRep> {
        let ScheduleReq { user, place, schedule } = req.into_inner();
        let (is_admin, user) = (self.is_admin(&user), self.user(user));
        let ScheduleInfo { hourly, daily, weekly, monthly, .. } = schedule.unwrap_or_default();
        self.answer("history.schedule", NOBODY, async {
            let counts = [hourly, daily, weekly, monthly];
            Box::pin(self.paths.schedule((&user, is_admin), &place_from(place)?, counts)).await?;
            Ok(SnapshotsRep::default())
        })
        .await
    }

    async fn versions(&self, req: Request<VersionsReq>) -> Answer<VersionsRep> {
        let VersionsReq { user, place } = req.into_inner();
        self.answer("history.versions", NOBODY, async {
            let found =
                Box::pin(self.paths.versions(&self.user(user), &place_from(place)?)).await?;
            let versions = found.into_iter().map(|entry| FileVersion {
                id: entry.id,
                attr: Some(attr_to(&entry.attr)),
                source: entry.source,
            });
            Ok(VersionsRep { fail: None, versions: versions.collect() })
        })
        .await
    }

    async fn restore(&self, req: Request<RestoreReq>) -> Answer<RestoreRep> {
        self.answer("history.restore", NOBODY, self.restore_path(req.into_inner())).await
    }

    async fn list_trash(&self, req: Request<TrashReq>) -> Answer<TrashRep> {
        let TrashReq { user, place, recursive } = req.into_inner();
        self.answer("history.list_trash", NOBODY, async {
            let all = Box::pin(self.paths.trash(&self.user(user), &place_from(place)?, recursive))
                .await?;
            Ok(trash_reply(all.into_iter().rev().map(trash_entry)))
        })
        .await
    }

    async fn purge(&self, req: Request<PurgeReq>) -> Answer<PurgeRep> {
        let PurgeReq { user, place, everywhere } = req.into_inner();
        self.answer("history.purge", NOBODY, async {
            let place = place_from(place)?;
            let done = if everywhere {
                self.administer(&user, "purge a file from all history")?;
                Box::pin(self.paths.purge_everywhere(&self.user(user), &place)).await?
            } else {
                Box::pin(self.paths.purge_trash(&self.user(user), &place)).await?
            };
            Ok(PurgeRep { fail: None, purged: done.purged, still_linked: done.still_linked })
        })
        .await
    }
}

#[test]
fn long_trash_lists_the_newest_entries_and_counts_the_others() {
    let (path, count) = (vec![b'x'; 100], 10 * PATH_BYTES_MAX / 100);
    let entry = |n| TrashEntry { path: path.clone().into(), bytes: n as u64, ..Default::default() };
    let reply = trash_reply((0..count).rev().map(entry));
    assert!(reply.entries.iter().map(|entry| entry.bytes).eq(reply.omitted..count as u64));
    assert_eq!(reply.entries.len(), PATH_BYTES_MAX / (ENTRY_BYTES + path.len()));
}
