//! Counts the data that the snapshots of each user retain, and compares it with the user's quota.
//!
//! The totals of history cannot tell: a past row moves to a snapshot only when the automatic points
//! after it are gone. A count therefore reads the past stripes.

use super::Timeline;
use super::prune::Plan;
use crate::nameserver::catalog::Tables;
use crate::nameserver::resolve::lineage;
use crate::nameserver::state::State;
use crate::storage::metadata::past::{At, RowKey, Value, is_past};
use crate::storage::metadata::{Read, Stripe};
use dfs_core::extent::{Extent, Source};
use dfs_core::quota::Account;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::sync::{Arc, MutexGuard};
use std::time::Instant;

/// The pause after a count in the background is this many times as long as the count.
const PAUSE_FACTOR: u32 = 20;

/// What the snapshots of one user retain.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct RetainedUsage {
    pub uid: u32,
    /// The bytes that the live files no longer have.
    pub bytes: u64,
    /// The user's limit on bytes, or else that of the directories of the snapshots.
    pub quota: Option<u64>,
}

impl RetainedUsage {
    #[doc(hidden)]
    pub fn exceeds_quota(&self) -> bool {
        self.quota.is_some_and(|quota| self.bytes > quota)
    }
}

/// The result of a count.
#[derive(Default)]
pub(super) struct Count {
    users: BTreeMap<u32, Share>,
    /// It is current while this stays the same.
    basis: Basis,
}

#[derive(Default)]
struct Share {
    bytes: u64,
    /// The directory of each snapshot, with its ancestors.
    places: BTreeSet<Vec<Ino>>,
}

/// What a count depends on.
#[derive(Default, PartialEq)]
struct Basis {
    past_changes: u64,
    /// The users who took the snapshots, by point.
    creators: BTreeMap<u64, u32>,
}

impl Basis {
    fn of(tables: &Tables) -> Basis {
        let named = tables.snapshots().filter(|(_, point, _)| point.is_named());
        let creators = named.map(|(id, _, record)| (id, record.creator)).collect();
        Basis { past_changes: tables.past_changes, creators }
    }
}

impl Share {
    fn quota(&self, uid: u32, tables: &Tables) -> Option<u64> {
        let limit = |account| tables.quotas.get(&account)?.limits.bytes;
        let tightest =
            |dirs: &Vec<Ino>| dirs.iter().filter_map(|dir| limit(Account::Directory(*dir))).min();
        // A snapshot of a directory without a limit leaves the user without one.
        let largest =
            || self.places.iter().try_fold(0, |most, dirs| Some(tightest(dirs)?.max(most)));
        limit(Account::User(uid)).or_else(largest)
    }
}

/// The bytes of a stripe that none of the `counted` extents has. Adds its extents to them.
fn add_new(stripe: &Stripe, counted: &mut Vec<Extent>) -> u64 {
    let is_shared = |a: &Extent, b: &Extent| match (&a.source, &b.source) {
        (Source::Object(a, _), Source::Object(b, _)) => a == b,
        _ => a == b,
    };
    let is_new = |own: &&Extent| !counted.iter().any(|other| is_shared(own, other));
    let new = Vec::from_iter(stripe.iter().filter(is_new).cloned());
    let bytes = new.iter().map(|extent| extent.range.len()).sum();
    counted.extend(new);
    bytes
}

fn count(state: &State) -> Result<Count> {
    let (store, catalog) = (&*state.store as &dyn Read, &*state.catalog);
    let basis = Basis::of(&catalog.tables());
    let (creators, mut users) = (&basis.creators, BTreeMap::<u32, Share>::new());
    for (&point, creator) in creators {
        let Some(scope) = catalog.tables().points.get(&point).map(|record| record.scope()) else {
            continue;
        };
        users.entry(*creator).or_default().places.insert(lineage(&At { store, point }, scope)?);
    }
    // For the file at hand, by user and stripe: the extents that are live or have been counted.
    let (mut file, mut counted) = (Ino(0), BTreeMap::<(u32, u64), Vec<Extent>>::new());
    let mut is_orphan = false;
    Plan::each_past_row((store, catalog), is_past, |plan, row, after| {
        if file != row.key.ino() {
            (file, counted) = (row.key.ino(), BTreeMap::new());
            is_orphan = state.inspect().hub.is_orphan(file);
        }
        let stripes = match (row.key, row.value) {
            (RowKey::Stripe(_, index), Some(Value::Stripe(old))) => vec![(index, old)],
            // A removed file keeps its live stripes until it is freed.
            (RowKey::Inode(_), _) if is_orphan => {
                At { store, point: row.point }.stripes(file, 0, u64::MAX)?
            }
            _ => return Ok(()),
        };
        let mut holders = BTreeSet::new();
        for (id, creator) in creators.range(after + 1..=row.point) {
            if !holders.contains(creator) && plan.has_file(*id, file)? {
                holders.insert(*creator);
            }
        }
        for (uid, (index, old)) in holders.iter().flat_map(|uid| repeat(*uid).zip(&stripes)) {
            if !is_orphan && !counted.contains_key(&(uid, *index)) {
                let live = store.stripes(file, *index, *index)?.pop().unwrap_or_default().1;
                counted.insert((uid, *index), live);
            }
            users.entry(uid).or_default().bytes +=
                add_new(old, counted.entry((uid, *index)).or_default());
        }
        Ok(())
    })?;
    Ok(Count { users, basis })
}

impl Timeline {
    fn count(&self) -> MutexGuard<'_, Count> {
        self.count.lock().expect("no panic under this lock")
    }

    /// The result of the last count, for each user who has snapshots.
    #[doc(hidden)]
    pub fn last_retained(&self) -> Vec<RetainedUsage> {
        let (count, tables) = (self.count(), self.state.catalog.tables());
        let of = |(&uid, share): (&u32, &Share)| RetainedUsage {
            uid,
            bytes: share.bytes,
            quota: share.quota(uid, &tables),
        };
        count.users.iter().map(of).collect()
    }

    /// Like [`last_retained`](Self::last_retained), after a new count if anything has changed.
    #[doc(hidden)]
    pub async fn retained(&self) -> Result<Vec<RetainedUsage>> {
        let basis = Basis::of(&self.state.catalog.tables());
        if self.count().basis != basis {
            let new = self.state.read(count).await?;
            *self.count() = new;
        }
        Ok(self.last_retained())
    }

    /// Renews the count for `dfs health` and the schedules, and pauses.
    pub(super) async fn count_and_pause(self: Arc<Self>) {
        let began = Instant::now();
        if let Err(error) = self.retained().await {
            tracing::warn!(%error, "cannot count what snapshots retain");
        }
        tokio::time::sleep(began.elapsed() * PAUSE_FACTOR).await;
    }

    /// Like [`check_retained`](Self::check_retained), after a new count.
    pub(super) async fn check_retained_now(&self, user: u32) -> Result<()> {
        if self.state.catalog.settings()?.limits_snapshots {
            self.retained().await?;
        }
        self.check_retained(user)
    }

    /// Fails with `QuotaExceeded` if snapshots are limited, and those of a user retained too much at
    /// the last count.
    pub(super) fn check_retained(&self, user: u32) -> Result<()> {
        let is_over = |record: &RetainedUsage| record.uid == user && record.exceeds_quota();
        if self.state.catalog.settings()?.limits_snapshots
            && self.last_retained().iter().any(is_over)
        {
            let text = format!(
                "the snapshots of user {user} retain more than the quota: delete some, and see \
                 `dfs history`"
            );
            return Err(FsError::new(Code::QuotaExceeded, text));
        }
        Ok(())
    }
}
