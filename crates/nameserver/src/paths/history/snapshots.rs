//! Creates, deletes, lists and schedules snapshots.

use super::Request;
use crate::nameserver::old_paths::{Location, joined, snapshots_named};
use crate::nameserver::resolve::Context;
use crate::nameserver::timeline::SnapshotKind;
use crate::paths::{Paths, Place, User};
use crate::storage::metadata::Read;
use crate::storage::metadata::records::{Anchor, Point, Schedule};
use dfs_core::history::check_snapshot_name;
use dfs_core::{Code, FsError, Result};

/// A snapshot or a schedule.
#[derive(Clone, Debug)]
pub struct Listed<T> {
    /// The path of its directory from the caller's root; empty also if that is above the root.
    pub path: Vec<u8>,
    /// Its directory has been removed.
    pub is_removed: bool,
    /// Its record.
    pub record: T,
}

impl Request {
    /// Fails unless the caller owns the directory or is an administrator.
    fn may_manage(&self, is_admin: bool) -> Result<()> {
        self.may_change()?;
        match self.location.dir() {
            Some(dir) if !is_admin && !self.who.owns(dir) => {
                let text = "only the owner of a directory or an administrator may take snapshots";
                Err(FsError::new(Code::NotPermitted, text))
            }
            _ => Ok(()),
        }
    }
}

/// The position from which a caller lists snapshots and schedules.
struct Listing<'a> {
    cx: &'a Context<'a>,
    store: &'a dyn Read,
    location: &'a Location,
    root_depth: usize,
    is_admin: bool,
}

impl Listing<'_> {
    /// Describes an anchor that is on the path to `location`, or below it and the caller's own.
    fn entry<T>(&self, anchor: &Anchor, creator: u32, record: T) -> Result<Option<Listed<T>>> {
        let Listing { cx, store, location, root_depth, is_admin } = *self;
        let found = Location::of_anchor(store, cx.cookie_key, anchor)?;
        let is_own = is_admin || [creator, anchor.owner].contains(&cx.who.uid);
        let is_shown = location.depth_of(store, anchor)?.is_some()
            || is_own && found.names.starts_with(&location.names);
        let path = joined(found.names.get(root_depth..).unwrap_or_default());
        let is_removed = found.dir().is_none() || !found.has(store, anchor)?;
        Ok(is_shown.then_some(Listed { path, is_removed, record }))
    }
}

impl Paths {
    /// Takes a snapshot. Errors: `Invalid`, `Exists`, `NotPermitted`, `NotFound`, `NotDirectory`.
    pub async fn create_snapshot(
        &self,
        (user, is_admin): (&User, bool),
        place: &Place,
        name: &str,
    ) -> Result<()> {
        let result = async {
            check_snapshot_name(name)?;
            let request = self.request(user, place).await?;
            request.may_manage(is_admin)?;
            let kind = if is_admin { SnapshotKind::Unlimited } else { SnapshotKind::Limited };
            let (timeline, by) = (&self.server.timeline, (request.who.uid, kind));
            request.session.retry(|_| timeline.take_snapshot(&request.location, name, by)).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// Deletes a snapshot of exactly this directory. Errors: `NotFound`, `NotPermitted`.
    pub async fn delete_snapshot(
        &self,
        (user, is_admin): (&User, bool),
        place: &Place,
        name: &str,
    ) -> Result<()> {
        let result = async {
            let request = self.request(user, place).await?;
            request.may_change()?;
            let own = self.server.timeline.snapshots_of(&request.location)?;
            let Some((id, snapshot)) = own.into_iter().rfind(|(_, record)| record.name == name)
            else {
                fail!(NotFound, "this directory has no snapshot '{name}': see `dfs snapshot list`");
            };
            if !is_admin && (snapshot.protected || snapshot.creator != request.who.uid) {
                let text = "only an administrator may delete the snapshot of another user or of an \
                            administrator";
                return Err(FsError::new(Code::NotPermitted, text));
            }
            self.server.timeline.delete_snapshot(id).await?;
            self.server.activity.changes.mark_due();
            Ok(())
        };
        self.explain(user, &[place], result.await).await
    }

    /// Sets how many hourly, daily, weekly and monthly snapshots a directory keeps. Errors: as
    /// [`create_snapshot`](Paths::create_snapshot).
    pub async fn schedule(
        &self,
        (user, is_admin): (&User, bool),
        place: &Place,
        counts: [u32; 4],
    ) -> Result<()> {
        let result = async {
            let request = self.request(user, place).await?;
            request.may_manage(is_admin)?;
            let by = (request.who.uid, !is_admin);
            let timeline = &self.server.timeline;
            request.session.retry(|_| timeline.schedule(&request.location, counts, by)).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// The snapshots and schedules of a path, of its ancestors, and the caller's own below it.
    pub async fn snapshots(
        &self,
        (user, is_admin): (&User, bool),
        place: &Place,
    ) -> Result<(Vec<Listed<Point>>, Vec<Listed<Schedule>>)> {
        let result = async {
            let Request { who, path, location, .. } = self.request(user, place).await?;
            self.read_as(&who, move |cx, server| {
                let (store, root_depth) = (&*server.store, location.names.len() - path.len());
                let listing = Listing { cx, store, location: &location, root_depth, is_admin };
                let (points, schedules) = {
                    let tables = server.catalog.tables();
                    (snapshots_named(&tables, None), tables.schedules.clone())
                };
                let mut found = (Vec::new(), Vec::new());
                for (_, point) in points {
                    let Some(record) = point.snapshot.clone() else { continue };
                    found.0.extend(listing.entry(&record.anchor, record.creator, point)?);
                }
                for record in schedules.into_values() {
                    found.1.extend(listing.entry(
                        &record.anchor,
                        record.creator,
                        record.clone(),
                    )?);
                }
                Ok(found)
            })
            .await
        };
        self.explain(user, &[place], result.await).await
    }
}
