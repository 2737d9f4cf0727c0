//! The small tables of history and quotas, in memory (`docs/internals/design/history.md`).
//!
//! Only the committer changes them, after each commit and before the next.

pub(super) mod unlinked;

pub use super::eras::POINT_INTERVAL;

use super::eras::Eras;
use super::removals::latest_removal;
use super::resolve;
use crate::clock::Clock;
use crate::storage::metadata::past::is_past;
use crate::storage::metadata::records::{
    self, Era, Point, Scan, Schedule, Settings, Snapshot, Stored, Table, Totals, View,
};
use crate::storage::metadata::{Batch, Inode, Read};
use dfs_core::attr::Attr;
use dfs_core::quota::{Account, Enforcement, Limits, Usage};
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use unlinked::Unlinked;

/// The tables and their locks.
#[derive(Debug, Default)]
pub struct Catalog {
    tables: RwLock<Tables>,
    /// The points that were read since the last look.
    used: Mutex<BTreeSet<u64>>,
    /// Held from the planning of an edit of history until its commit.
    pub(crate) editing: tokio::sync::Mutex<()>,
    /// Notified when a record has been committed.
    pub(crate) changed: Notify,
    /// The steady time at which the monotonic clock was 0.
    steady_origin: OnceLock<i64>,
    /// The bytes that running uploads add to accounts.
    charges: Mutex<BTreeMap<Account, i64>>,
    unlinked: Mutex<Unlinked>,
}

/// The limits of an account, and its usage.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quota {
    /// The limits.
    pub limits: Limits,
    /// The usage.
    pub usage: Usage,
}

/// The committed state.
#[derive(Debug, Default)]
pub struct Tables {
    /// `None` until history is enabled.
    pub settings: Option<Settings>,
    /// By ID, which is the order of time.
    pub points: BTreeMap<u64, Point>,
    /// By the directory of their anchor.
    pub schedules: BTreeMap<Ino, Schedule>,
    /// By number.
    pub views: BTreeMap<u64, View>,
    /// The numbers of the views, by point and live directory.
    pub view_numbers: BTreeMap<(u64, Ino), u64>,
    /// The number of views that were ever created.
    pub view_count: u64,
    /// The accounts that have limits.
    pub quotas: BTreeMap<Account, Quota>,
    /// The space that history retains.
    pub totals: Totals,
    /// The tree has not changed after this time.
    pub last_change: i64,
    pub(super) eras: Eras,
    /// The number of changes of past rows since the start.
    pub(super) past_changes: u64,
    /// The points that are retained snapshots.
    snapshot_ids: BTreeSet<u64>,
    /// The accounts that are near a limit.
    near: BTreeSet<Account>,
}

impl Tables {
    /// Whether automatic points and the trash are on.
    pub fn is_automatic(&self) -> bool {
        self.settings.is_some_and(|settings| settings.automatic)
    }

    /// Whether changes must save the previous values of rows.
    pub fn is_capturing(&self) -> bool {
        self.is_automatic() || !self.snapshot_ids.is_empty()
    }

    /// The snapshots with the IDs of their points, oldest first.
    pub fn snapshots(&self) -> impl DoubleEndedIterator<Item = (u64, &Point, &Snapshot)> {
        self.snapshot_ids.iter().filter_map(|id| {
            let point = self.points.get(id)?;
            Some((*id, point, point.snapshot.as_ref()?))
        })
    }

    /// The retained automatic points, oldest first.
    pub fn automatic(&self) -> impl DoubleEndedIterator<Item = (u64, &Point)> {
        let all = self.points.iter().map(|(id, point)| (*id, point));
        all.filter(|(_, point)| point.automatic && !point.dropped)
    }

    /// Whether the tree has changed since the latest automatic point.
    pub fn is_dirty(&self) -> bool {
        self.automatic().next_back().is_none_or(|(_, point)| point.since != self.last_change)
    }

    /// The steady time at which the state of a point began.
    pub(super) fn steady_since(&self, (id, point): (u64, &Point)) -> i64 {
        self.eras.steady_change(id, point.since)
    }

    /// The steady time of a wall time in the record with this ID.
    pub(crate) fn steady(&self, id: u64, wall: i64) -> i64 {
        self.eras.steady(id, wall)
    }

    /// The earliest wall time that automatic history shows.
    #[doc(hidden)]
    pub fn oldest(&self) -> i64 {
        let changes = self.automatic().map(|(_, point)| point.since).chain([self.last_change]);
        changes.map(|change| self.eras.current_since(change)).min().unwrap_or(self.last_change)
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if is_past(key) {
            self.past_changes += 1;
        } else if Table::Usage.has(key) || Table::Quota.has(key) {
            self.set_account(key, value)?;
        } else if Table::Totals.has(key) {
            self.totals = decoded(value)?.unwrap_or_default();
        } else if Table::Settings.has(key) {
            self.settings = decoded(value)?;
        } else if Table::ViewCount.has(key) {
            self.view_count = decoded(value)?.unwrap_or_default();
        } else if Table::Era.has(key) {
            replace(&mut self.eras.0, records::number_in(key, 0)?, decoded(value)?);
        } else if Table::Schedule.has(key) {
            replace(&mut self.schedules, Ino(records::number_in(key, 0)?), decoded(value)?);
        } else if Table::Point.has(key) {
            let (id, point) = (records::number_in(key, 0)?, decoded::<Point>(value)?);
            match point.as_ref().is_some_and(|point| point.snapshot.is_some() && !point.dropped) {
                true => self.snapshot_ids.insert(id),
                false => self.snapshot_ids.remove(&id),
            };
            replace(&mut self.points, id, point);
        } else if Table::View.has(key) {
            let (number, view) = (records::number_in(key, 0)?, decoded::<View>(value)?);
            if let Some(old) = replace(&mut self.views, number, view) {
                self.view_numbers.remove(&(old.point, Ino(old.shown_in)));
            }
            self.view_numbers.extend(view.map(|view| ((view.point, Ino(view.shown_in)), number)));
        }
        Ok(())
    }

    fn set_account(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let account = records::account_in(key)?;
        if Table::Usage.has(key) {
            let Some(quota) = self.quotas.get_mut(&account) else { return Ok(()) };
            quota.usage = records::load_usage(value)?;
        } else if let Some(value) = value {
            self.quotas.entry(account).or_default().limits = records::load_limits(value)?;
        } else {
            self.quotas.remove(&account);
        }
        match self.quotas.get(&account).is_some_and(|quota| quota.limits.is_near(quota.usage)) {
            true => self.near.insert(account),
            false => self.near.remove(&account),
        };
        Ok(())
    }
}

fn decoded<T: Stored>(value: Option<&[u8]>) -> Result<Option<T>> {
    value.map(T::from_bytes).transpose()
}

fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

/// The accounts that a file of this owner and group in `dir` is charged to.
pub fn accounts_of(view: &dyn Read, dir: Ino, uid: u32, gid: u32) -> Result<Vec<Account>> {
    let dirs = resolve::lineage(view, dir)?.into_iter().map(Account::Directory);
    Ok(dirs.chain([Account::User(uid), Account::Group(gid)]).collect())
}

/// The accounts of a file. Without a name, it can outlast its directory.
fn accounts_of_file(view: &dyn Read, file: &Attr) -> Result<Vec<Account>> {
    let mut accounts = accounts_of(view, file.parent, file.uid, file.gid)?;
    if file.nlink == 0 && !accounts.contains(&Account::Directory(Ino::ROOT)) {
        let above = latest_removal(view, file.parent)?.map_or(vec![Ino::ROOT.0], |it| it.1.lineage);
        accounts.extend(above.into_iter().map(|dir| Account::Directory(Ino(dir))));
        accounts.sort_unstable();
        accounts.dedup();
    }
    Ok(accounts)
}

/// The error for a change that a quota refuses. It names no path, because the directory can be
/// above the one that the client is confined to.
pub fn exceeded(account: Account) -> FsError {
    let whose = match account {
        Account::Directory(_) => "a parent directory".to_owned(),
        _ => account.to_string(),
    };
    FsError::new(Code::QuotaExceeded, format!("the quota of {whose} is exceeded"))
}

impl Catalog {
    /// Reads the tables of a server that starts at `now`. Fails as the store does.
    pub fn load(store: &dyn Read, now: Timestamp) -> Result<Catalog> {
        let mut tables = Tables::default();
        Scan::catalog().each(store, |key, value| tables.set(&key, Some(&value)))?;
        for account in Vec::from_iter(tables.quotas.keys().copied()) {
            let key = Table::Usage.key_of(account);
            tables.set(&key, records::get(store, &key)?.as_deref())?;
        }
        let (now, latest) = (records::nanos(now), tables.points.values().next_back());
        tables.last_change = match latest {
            // A later change would have added a point.
            Some(point) if tables.is_automatic() && point.snapshot.is_some() => point.since,
            Some(point) if tables.is_automatic() => {
                now.clamp(point.taken + 1, point.taken + POINT_INTERVAL)
            }
            _ => now.max(latest.map_or(0, |point| point.taken + 1)),
        };
        Ok(Catalog { tables: RwLock::new(tables), ..Catalog::default() })
    }

    /// The tables. Do not wait, and do not read a view, while the guard exists.
    pub fn tables(&self) -> RwLockReadGuard<'_, Tables> {
        self.tables.read().expect("no panic under this lock")
    }

    /// The time that counts for the age of history. It continues from the last recorded one at the
    /// first call.
    pub(super) fn steady(&self, clock: &dyn Clock) -> i64 {
        let running = clock.now().since(BootTime::default()).as_nanos() as i64;
        let origin = || {
            let tables = self.tables();
            tables.eras.reached(tables.last_change) - running
        };
        self.steady_origin.get_or_init(origin) + running
    }

    /// The wall time to record for a change now, and the era that begins with it, if any.
    pub(super) fn time_of_change(&self, clock: &dyn Clock) -> (i64, Option<Era>) {
        let (now, tables) = ((self.steady(clock), records::nanos(clock.wall())), self.tables());
        let oldest = tables.points.values().next().map_or(i64::MIN, |point| point.since);
        tables.eras.time_of_change(now, oldest, tables.last_change)
    }

    /// The settings. Fails with `NotSupported` until history is enabled.
    pub fn settings(&self) -> Result<Settings> {
        let text =
            "history and quotas are not enabled: run `dfs history enable` as an administrator";
        self.tables().settings.ok_or_else(|| FsError::new(Code::NotSupported, text))
    }

    /// Takes over a committed batch, which changed the tree at `changed_at`.
    pub(super) fn apply(&self, batch: &Batch, changed_at: Option<i64>) {
        if batch.records.is_empty() && changed_at.is_none() {
            return;
        }
        let mut tables = self.tables.write().expect("no panic under this lock");
        tables.last_change = changed_at.unwrap_or(tables.last_change);
        for (key, value) in &batch.records {
            tables.set(key, value.as_deref()).expect("the committer writes valid records");
        }
        if !batch.records.is_empty() {
            self.changed.notify_one();
        }
    }

    /// A point, if it is retained. Reading it defers its thinning.
    pub fn use_point(&self, id: u64) -> Option<Point> {
        self.used.lock().expect("no panic under this lock").insert(id);
        self.tables().points.get(&id).filter(|point| point.is_retained()).cloned()
    }

    /// A view, if it can be browsed.
    pub fn use_view(&self, number: u64) -> Option<View> {
        let tables = self.tables();
        let view = *tables.views.get(&number)?;
        self.used.lock().expect("no panic under this lock").insert(view.point);
        (tables.settings?.browsable && tables.points.get(&view.point)?.is_retained())
            .then_some(view)
    }

    /// The points that were used since the last call.
    pub(super) fn take_used(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.used.lock().expect("no panic under this lock"))
    }

    /// Whether a user or a group has a quota.
    #[doc(hidden)]
    pub fn has_owner_quotas(&self) -> bool {
        self.tables().quotas.range(Account::User(0)..).next().is_some()
    }

    /// Whether a file of this owner and group in `dir` would be near a limit.
    pub fn is_near_limit(&self, view: &dyn Read, dir: Ino, (uid, gid): (u32, u32)) -> bool {
        if self.tables().near.is_empty() {
            return false;
        }
        accounts_of(view, dir, uid, gid).map_or(true, |accounts| {
            let tables = self.tables();
            accounts.iter().any(|account| tables.near.contains(account))
        })
    }

    /// Fails with `QuotaExceeded` unless `bytes` more fit into all quotas of a file.
    pub fn check_growth(&self, view: &dyn Read, file: &Attr, bytes: i64) -> Result<()> {
        if bytes <= 0 || self.tables().quotas.is_empty() {
            return Ok(());
        }
        let accounts = accounts_of_file(view, file)?;
        match file.nlink {
            0 => self.admit_unlinked(
                file.ino,
                &accounts,
                bytes.saturating_add(Usage::of(file).bytes),
            ),
            _ => self.admit(&accounts, |_, _| bytes),
        }
    }

    fn admit(&self, accounts: &[Account], growth: impl Fn(&Account, i64) -> i64) -> Result<()> {
        let tables = self.tables();
        let refuses = |account: &&Account| {
            tables.quotas.get(account).is_some_and(|Quota { limits, usage }| {
                let grown = Usage {
                    bytes: usage.bytes.saturating_add(growth(account, usage.bytes)),
                    ..*usage
                };
                !limits.admit(*usage, grown, Enforcement::Exact)
            })
        };
        accounts.iter().find(refuses).map_or(Ok(()), |account| Err(exceeded(*account)))
    }

    /// The most data that a file can have within its quotas, if any limits its bytes.
    pub(crate) fn file_bytes_max(&self, view: &dyn Read, ino: Ino) -> Result<Option<u64>> {
        let row = if self.tables().quotas.is_empty() { None } else { view.inode(ino)? };
        let Some(Inode { attr, .. }) = row else { return Ok(None) };
        let (accounts, tables) = (accounts_of_file(view, &attr)?, self.tables());
        let quotas = accounts.iter().filter_map(|account| tables.quotas.get(account));
        let room =
            |quota: &Quota| Some(quota.limits.bytes?.saturating_sub_signed(quota.usage.bytes));
        let blocks = quotas.filter_map(room).min().map(|room| match attr.nlink {
            0 => attr.blocks.max(room / 512),
            _ => attr.blocks + room / 512,
        });
        Ok(blocks.map(|blocks| blocks.saturating_mul(512)))
    }

    /// Adds the bytes of an upload to accounts. Fails with `QuotaExceeded` unless they fit, together
    /// with those of the other uploads. With `may_replace_all`, the present files do not count.
    pub(super) fn charge(
        &self,
        accounts: &[Account],
        bytes: i64,
        may_replace_all: bool,
    ) -> Result<()> {
        let mut charges = self.charges();
        self.admit(accounts, |account, used| {
            let charged = bytes.saturating_add(*charges.get(account).unwrap_or(&0));
            if may_replace_all { charged - used } else { charged }
        })?;
        for account in accounts {
            let charged = charges.entry(*account).or_default();
            *charged = charged.saturating_add(bytes);
        }
        Ok(())
    }

    /// Undoes a [`charge`](Self::charge).
    pub(super) fn discharge(&self, accounts: &[Account], bytes: i64) {
        let mut charges = self.charges();
        for account in accounts {
            if let Some(rest @ 1..) = charges.remove(account).map(|charged| charged - bytes) {
                charges.insert(*account, rest);
            }
        }
    }

    /// Lock it before the tables.
    pub(super) fn unlinked(&self) -> MutexGuard<'_, Unlinked> {
        self.unlinked.lock().expect("no panic under this lock")
    }

    fn charges(&self) -> MutexGuard<'_, BTreeMap<Account, i64>> {
        self.charges.lock().expect("no panic under this lock")
    }
}
