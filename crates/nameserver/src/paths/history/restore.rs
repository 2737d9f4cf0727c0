//! Restores a path from a snapshot, a time, a version or the trash.

use super::compare::changed_meanwhile;
use super::deletion::{Choice, choose, left_of_others};
use super::plan::{Counts, Plan, Task};
use super::trash::select;
use super::{Request, names_of};
use crate::nameserver::old_paths::{joined, snapshots_named};
use crate::nameserver::op::{Change, Condition, Expected, Transaction};
use crate::nameserver::second_copy;
use crate::nameserver::timeline::SnapshotKind;
use crate::nameserver::timeline::trash::{self, Entry};
use crate::paths::{Paths, Place, User};
use crate::storage::metadata::past::{At, FINAL};
use dfs_core::access::{Privilege, WRITE};
use dfs_core::attr::Kind;
use dfs_core::extent::Source as Stored;
use dfs_core::name::Name;
use dfs_core::quota::Account;
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// What is restored.
#[derive(Clone, Debug)]
pub enum Source {
    /// The state in the snapshot of this name, or at `@TIME`.
    Snapshot(String),
    /// The version with this ID.
    Version(String),
    /// What the latest deletion removed.
    Trash,
    /// The entry of the trash with this ID.
    TrashEntry(u64),
}

/// The result of a restore.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// Entries that were created or changed.
    pub restored: u64,
    /// Entries that were removed.
    pub removed: u64,
    /// The paths that the caller may not restore, or that are taken.
    pub skipped: Vec<Vec<u8>>,
    /// The snapshot of the state before, if something could be overwritten.
    pub undo_snapshot: Option<String>,
    /// Entries below the path that stay in the trash.
    pub left_in_trash: u64,
    /// Files of the old state that were purged since, and so are not restored.
    pub purged: u64,
    /// Restored entries that belong to the caller, who may not give them their former owner.
    pub without_owner: u64,
}

/// A [`Restored`] with the further counts that replies have.
#[doc(hidden)]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreReport {
    pub done: Restored,
    /// Entries of the same deletion that stay in the trash, because they are not the caller's.
    pub left_of_others: u64,
    /// Entries that lack their former group or permissions, because the caller may not set those.
    pub without_permissions: u64,
}

impl RestoreReport {
    /// The number of entries that the caller may not restore.
    pub fn skipped(&self) -> u64 {
        self.done.skipped.len() as u64 + self.left_of_others
    }

    fn of(counts: Counts) -> RestoreReport {
        let Counts { restored, removed, skipped, purged, without_owner, without_permissions } =
            counts;
        let skipped = skipped.iter().map(|path| joined(path)).collect();
        let done =
            Restored { restored, removed, skipped, purged, without_owner, ..Restored::default() };
        RestoreReport { done, left_of_others: 0, without_permissions }
    }
}

/// Makes the restores of one user wait for each other. A restore continues after its client has
/// gone, and would otherwise collide with its repetition or its undo.
#[derive(Default)]
pub(crate) struct RestoreQueues(Mutex<BTreeMap<u32, Weak<tokio::sync::Mutex<()>>>>);

impl RestoreQueues {
    fn of(&self, uid: u32) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(&uid).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(uid, Arc::downgrade(&queue));
        queue
    }
}

fn not_found(text: impl Into<String>) -> FsError {
    FsError::new(Code::NotFound, text)
}

impl Paths {
    /// Like [`restore`](Paths::restore), but dropping the future does not stop it halfway. It
    /// waits for the user's earlier ones.
    pub async fn restore_to_end(
        &self,
        user: User,
        places: (Place, Option<Place>),
        source: Source,
    ) -> Result<Restored> {
        Ok(self.restore_and_report(user, places, source).await?.done)
    }

    /// Like [`restore_to_end`](Paths::restore_to_end), with all counts.
    #[doc(hidden)]
    pub async fn restore_and_report(
        &self,
        user: User,
        (place, to): (Place, Option<Place>),
        source: Source,
    ) -> Result<RestoreReport> {
        let paths = self.clone();
        let turn = self.restores.of(user.who.uid).lock_owned().await;
        let task = dfs_threads::spawn(async move {
            let _turn = turn;
            paths.run_restore(&user, (&place, to.as_ref()), source).await
        });
        task.await.map_err(|_| FsError::new(Code::Io, "the restore was interrupted"))?
    }

    /// Restores a path, or copies its old state `to` a new path. Each 5,000 changes are atomic, and
    /// an interrupted call can be repeated. Errors: `NotFound`, `Exists`, and those of the changes.
    pub async fn restore(
        &self,
        user: &User,
        places: (&Place, Option<&Place>),
        source: Source,
    ) -> Result<Restored> {
        Ok(self.run_restore(user, places, source).await?.done)
    }

    async fn run_restore(
        &self,
        user: &User,
        (place, to): (&Place, Option<&Place>),
        source: Source,
    ) -> Result<RestoreReport> {
        let result = Box::pin(async {
            let request = self.request(user, place).await?;
            request.may_change()?;
            let to = match to {
                Some(to) if self.entry(&request.session, to).await?.2.is_some() => {
                    fail!(Exists, "{to} already exists");
                }
                to => to.map(names_of).transpose()?,
            };
            match source {
                Source::Trash => self.undelete(&request, to, None).await,
                Source::TrashEntry(id) => self.undelete(&request, to, Some(id)).await,
                Source::Snapshot(name) => {
                    let old = self.in_snapshot(&request, name).await?;
                    self.mirror(&request, old, to, false).await
                }
                Source::Version(id) => {
                    let versions = self.versions_of(&request).await?;
                    let missing = || not_found(format!("no version '{id}': see `dfs versions`"));
                    let version =
                        versions.into_iter().rfind(|other| other.id == id).ok_or_else(missing)?;
                    self.mirror(&request, (version.point, version.attr.ino), to, true).await
                }
            }
        });
        self.explain(user, &[place], result.await).await
    }

    /// The point of a snapshot or a time, and the inode that the path had then.
    async fn in_snapshot(&self, request: &Request, name: String) -> Result<(u64, Ino)> {
        let location = request.location.clone();
        if let Some(time) = name.strip_prefix('@') {
            let (id, point) = self.server.point_at(time.as_bytes()).await?;
            let found = self.read_as(&request.who, move |cx, server| {
                location.find(cx, &At { store: &*server.store, point: id }, &point)
            });
            let found =
                found.await?.ok_or_else(|| not_found("the path did not exist at that time"))?;
            return Ok((id, found.ino));
        }
        let candidates = snapshots_named(&self.server.catalog.tables(), Some(name.as_bytes()));
        let found = self.read_as(&request.who, move |cx, server| {
            location.snapshots((cx, &*server.store), candidates)
        });
        let missing =
            || not_found(format!("no snapshot '{name}' has this path: see `dfs snapshot list`"));
        found.await?.pop().map(|(id, _, attr)| (id, attr.ino)).ok_or_else(missing)
    }

    async fn mirror(
        &self,
        request: &Request,
        (point, old): (u64, Ino),
        to: Option<&[Name]>,
        is_version: bool,
    ) -> Result<RestoreReport> {
        self.recall_changes(request).await?;
        let live = match to {
            Some(_) => None,
            None if request.path.is_empty() => request.location.dir().cloned(),
            None => self.entry(&request.session, &Place::Path(request.path.clone())).await?.2,
        };
        let task = Task::Start { old, live: live.as_ref().map(|live| live.ino) };
        let mut plan =
            Plan::new(point, vec![(to.unwrap_or(&request.path).to_vec(), task)], to.is_some());
        (plan.record, plan.keeps_private) = (self.server.catalog.use_point(point), is_version);
        let (counts, undo_snapshot) = self.execute(request, plan, live.is_some()).await?;
        if let Some(dir) = live.filter(|live| live.kind == Kind::Directory)
            && (counts.restored, counts.removed) == (0, 0)
            && !counts.skipped.is_empty()
        {
            // That is the reason, if the caller may not change the directory at all.
            self.server.reader.access(&request.session.caller(), dir.ino, WRITE)?;
        }
        if undo_snapshot.is_some() {
            // Not earlier, as the source may be one of them.
            self.server.timeline.trim_undo_snapshots(request.who.uid).await?;
        }
        let mut report = RestoreReport::of(counts);
        report.done.undo_snapshot = undo_snapshot;
        Ok(report)
    }

    /// Takes a snapshot of the directory of a request, or of the one that contains its file.
    async fn take_undo_snapshot(&self, request: &Request) -> Result<String> {
        let mut location = request.location.clone();
        location.names.truncate(location.dirs.len() - 1);
        let (date, second) = self.server.clock.wall().date();
        let time = format!("{date}T{:02}{:02}{:02}Z", second / 3600, second / 60 % 60, second % 60);
        let (mut name, by) =
            (format!("before-restore-{time}"), (request.who.uid, SnapshotKind::Undo));
        let taken = |name: &str| {
            !snapshots_named(&self.server.catalog.tables(), Some(name.as_bytes())).is_empty()
        };
        let mut count = 1;
        while taken(&name) {
            count += 1;
            name = format!("before-restore-{time}-{count}");
        }
        request.session.retry(|_| self.server.timeline.take_snapshot(&location, &name, by)).await?;
        Ok(name)
    }

    /// Runs a plan, after a snapshot if it `overwrites` and changes anything.
    async fn execute(
        &self,
        request: &Request,
        mut plan: Plan,
        overwrites: bool,
    ) -> Result<(Counts, Option<String>)> {
        let (mut undo, count) = (None, self.restore_step);
        while !plan.tasks.is_empty() {
            let next = self.read_as(&request.who, move |cx, server| {
                plan.next(cx, &*server.store, count).map(|changes| (plan, changes))
            });
            let changes;
            (plan, changes) = next.await?;
            let is_first = overwrites && undo.is_none() && !changes.is_empty();
            if is_first {
                undo = Some(self.take_undo_snapshot(request).await?);
            }
            let saved = undo.as_deref().and_then(|name| self.id_of_snapshot(name));
            let Err(error) = self.commit_restored(request, plan.point, saved, changes).await else {
                continue;
            };
            return Err(match undo {
                Some(name) => self.interrupted(error, &name, is_first).await,
                None => error,
            });
        }
        for (path, limits) in plan.quotas {
            let Some(dir) = self.lookup_path(&request.session, &path).await? else { continue };
            let account = Account::Directory(dir.ino);
            if dir.kind == Kind::Directory
                && !self.server.catalog.tables().quotas.contains_key(&account)
            {
                request.session.retry(|_| self.server.set_limits(account, limits)).await?;
            }
        }
        Ok((plan.counts, undo))
    }

    fn id_of_snapshot(&self, name: &str) -> Option<u64> {
        snapshots_named(&self.server.catalog.tables(), Some(name.as_bytes()))
            .pop()
            .map(|(id, _)| id)
    }

    /// Names the snapshot that undoes a partial restore, or deletes it if nothing has changed.
    async fn interrupted(&self, error: FsError, undo: &str, is_first: bool) -> FsError {
        if !is_first || matches!(error.code, Code::Io | Code::Unavailable) {
            let advice = format!("repeat the restore, or undo it with the snapshot '{undo}'");
            return FsError::new(error.code, format!("{}; {advice}", error.message));
        }
        if let Some(id) = self.id_of_snapshot(undo) {
            // Otherwise it expires.
            let _ = self.server.timeline.delete_snapshot(id).await;
        }
        error
    }

    /// Commits changes that restore `point`. They overwrite no data that is newer than the snapshot
    /// `saved`: points and versions are numbered by one counter.
    async fn commit_restored(
        &self,
        request: &Request,
        point: u64,
        saved: Option<u64>,
        changes: Vec<Change>,
    ) -> Result<()> {
        let stored = changes.iter().filter_map(|change| match change {
            Change::Store { content, .. } => Some(&content.extents),
            _ => None,
        });
        let object =
            |source: &Stored| if let Stored::Object(name, _) = source { Some(*name) } else { None };
        let objects: BTreeSet<_> =
            stored.flatten().filter_map(|extent| object(&extent.source)).collect();
        // History may have given way since the rows were read.
        let _held = self.server.files.hold_objects(objects.iter().copied().collect());
        let holds = self.server.references.holds(objects.into_iter().collect()).await?;
        let is_stored =
            !self.server.references.is_counted() || holds.iter().all(|hold| hold.is_referenced());
        if !is_stored || point != FINAL && self.server.catalog.use_point(point).is_none() {
            return Err(not_found("the state to restore is no longer retained"));
        }
        for place in changes.iter().flat_map(Change::places).collect::<Vec<_>>() {
            if let Place::File(ino) = place {
                self.server.access.prepare_path_check(&request.session.caller(), *ino).await?;
            }
        }
        let recent = self.server.coherence.recent.clone();
        let conditions = changes.iter().filter_map(|change| match change {
            Change::Store { place: place @ Place::File(_), .. } => {
                Some(Condition { place: place.clone(), expected: Expected::NotAfter(saved?) })
            }
            _ => None,
        });
        let (conditions, changes, leased) = (conditions.collect(), changes.into(), BTreeSet::new());
        let transaction = Transaction { conditions, changes, leased, recent };
        let committed = self.server.writer.transact(&request.session, None, transaction).await;
        committed.map_err(|failed| match failed.error.code {
            Code::TxnConflict(_) => changed_meanwhile(),
            _ => failed.error,
        })?;
        Box::pin(second_copy::for_program(&self.server)).await
    }

    /// Restores what the latest deletion removed at or below the path, or the entry `id`. It
    /// overwrites nothing.
    async fn undelete(
        &self,
        request: &Request,
        to: Option<&[Name]>,
        id: Option<u64>,
    ) -> Result<RestoreReport> {
        let is_related =
            |other: &[Name], path: &[Name]| other.starts_with(path) || path.starts_with(other);
        let (mut entries, path) =
            (self.trash_where(request, is_related).await?, request.path.clone());
        id.map_or(Ok(()), |id| select(&mut entries, &path, id))?;
        let is_moved = to.is_some();
        let chosen = self.read_as(&request.who, move |cx, server| {
            let store = &*server.store;
            let mut others = trash::entries_of_others(cx, store, &path)?;
            for Entry { id, removal, .. } in entries.iter_mut().chain(&mut others) {
                // A step of the clock must neither join nor split deletions.
                removal.time = server.catalog.tables().steady(*id, removal.time);
            }
            let choice = choose(cx, store, entries, &path, is_moved)?;
            Ok((left_of_others(cx, store, &choice, &path, others), choice))
        });
        let (left_of_others, Choice { entries: chosen, copies, taken, left }) = chosen.await?;
        let target = |path: &[Name]| {
            to.map_or(path.to_vec(), |to| [to, &path[request.path.len()..]].concat())
        };
        let (mut tasks, mut open) = (Vec::new(), Vec::<&[Name]>::new());
        for (path, Entry { id, removal, .. }) in &chosen {
            while let Some(dir) = open.pop_if(|dir| !path.starts_with(dir)) {
                tasks.push((target(dir), Task::Finish));
            }
            let (old, dir, copy) = (Ino(removal.ino), Ino(removal.dir), copies.get(id).copied());
            tasks.push((target(path), Task::Create { old, dir, copy }));
            open.extend((removal.inode_kind() == Kind::Directory).then_some(&path[..]));
        }
        tasks.extend(open.into_iter().rev().map(|dir| (target(dir), Task::Finish)));
        tasks.reverse();
        let (mut counts, _) =
            self.execute(request, Plan::new(FINAL, tasks, is_moved), false).await?;
        let skipped: BTreeSet<_> = counts.skipped.iter().collect();
        // The copy of another user's file is the caller's, who could purge it.
        let is_own = |owner| owner == request.who.uid || request.who.may(Privilege::Override);
        let done = chosen.iter().filter(|(path, _)| !skipped.contains(&target(path)));
        let done = done.filter(|(_, entry)| is_own(entry.removal.owner));
        self.server.timeline.forget(done.map(|(_, entry)| entry.id).collect()).await?;
        counts.skipped.extend(taken);
        let mut report = RestoreReport { left_of_others, ..RestoreReport::of(counts) };
        report.done.left_in_trash = left;
        Ok(report)
    }
}
