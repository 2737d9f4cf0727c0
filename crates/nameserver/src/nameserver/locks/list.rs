//! One view of all lock types: record locks, persistent locks and leases.
//!
//! Record locks and leases are in memory. Persistent locks are rows of the metadata store, and
//! there may be millions, so a page reads a bounded number of them. Timed locks and range tokens
//! are leases.

use super::leases::grant_to;
use super::record::held_to;
use crate::nameserver::namespace::lock_check::LockCheck;
use crate::nameserver::op;
use crate::nameserver::replies::wire_size;
use crate::nameserver::resolve::PERSISTENT_LOCK_XATTR;
use crate::nameserver::state::State;
use crate::nameserver::state::lock_rights;
use crate::storage::metadata::codec;
use dfs_core::page::{Key, Page, PageRequest};
use dfs_core::persistent_lock::{Holder, Holders};
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use dfs_proto::v1::{GrantInfo, LockHolder, LockInfo};
use std::sync::Arc;

/// The most files with persistent locks on one page.
const PERSISTENT_FILES_MAX: usize = 4096;

/// The lock types that a listing includes in addition to record locks.
#[derive(Clone, Copy, Debug)]
pub struct LockTypes {
    /// Persistent locks.
    pub persistent: bool,
    /// Leases.
    pub leases: bool,
}

impl LockTypes {
    /// Whether a lock has one of these types.
    pub fn includes(self, info: &LockInfo) -> bool {
        (self.persistent || info.persistent.is_none()) && (self.leases || info.lease.is_none())
    }
}

/// Lists the locks of all types.
pub struct LockList {
    pub(super) state: Arc<State>,
    lock_check: Arc<LockCheck>,
}

impl LockList {
    constructor!(state: State, lock_check: LockCheck);

    /// A page of the locks, sorted by inode. All locks of an inode are on the same page.
    pub async fn list_locks(
        self: &Arc<Self>,
        types: LockTypes,
        page: PageRequest,
    ) -> Result<Page<LockInfo>> {
        let mut parts = Vec::new();
        if types.persistent && self.lock_check.is_used() {
            let this = self.clone();
            let read =
                self.state.spawn_blocking(async move { this.persistent_page(Ino(page.start.0)) });
            let interrupted = |_| FsError::new(Code::Io, "listing the locks was interrupted");
            parts.push(read.await.map_err(interrupted)??);
        }
        let _suspension =
            lock_rights::suspend(&self.state, Ino(page.start.0)..=Ino(u64::MAX)).await;
        parts.push(self.lock_page(page));
        if types.leases {
            parts.push(self.lease_page(page));
        }
        Ok(merge(parts, page))
    }

    /// Like [`blockers`](Self::blockers), after the recall of the inode's lock right.
    #[doc(hidden)]
    pub async fn locks_of(&self, ino: Ino) -> Result<Vec<LockInfo>> {
        let _suspension = lock_rights::suspend(&self.state, ino..=ino).await;
        self.blockers(ino)
    }

    /// The locks of all types that are held on an inode, and the record locks that wait for it.
    pub fn blockers(&self, ino: Ino) -> Result<Vec<LockInfo>> {
        let mut locks = Vec::new();
        if self.lock_check.is_used() {
            locks.extend(persistent_entries(ino, op::holders(&*self.state.store, ino)?));
        }
        // The smallest page has the entries of one inode.
        let page = PageRequest { start: (ino.0, 0), max_bytes: 0 };
        locks.extend(self.lock_page(page).entries);
        locks.extend(self.lease_page(page).entries);
        locks.retain(|lock| lock.ino == ino.0);
        Ok(locks)
    }

    fn persistent_page(&self, first: Ino) -> Result<Page<LockInfo>> {
        let mut rows = self.state.store.xattrs_named(
            PERSISTENT_LOCK_XATTR,
            first,
            PERSISTENT_FILES_MAX + 1,
        )?;
        let next = rows.get(PERSISTENT_FILES_MAX).map(|(ino, _)| (ino.0, 0));
        rows.truncate(PERSISTENT_FILES_MAX);
        let mut entries = Vec::new();
        for (ino, row) in rows {
            entries.extend(persistent_entries(ino, codec::persistent_lock::load(&row)?));
        }
        Ok(Page { entries, next })
    }

    /// Unlike `grant_page`, it does not split the leases of an inode.
    fn lease_page(&self, page: PageRequest) -> Page<LockInfo> {
        let Page { entries: mut leases, mut next } = self.grant_page(page);
        let last = leases.last().map(|lease| lease.ino);
        while let Some(start) = next.filter(|(ino, _)| Some(*ino) == last) {
            let rest = self.grant_page(PageRequest { start, max_bytes: 0 });
            leases.extend(rest.entries);
            next = rest.next;
        }
        let entries = leases.into_iter().map(|lease| LockInfo {
            ino: lease.ino,
            client: self.state.description(SessionId(lease.sid)),
            lease: Some(lease),
            ..LockInfo::default()
        });
        Page { entries: entries.collect(), next: next.map(|(ino, _)| (ino, 0)) }
    }

    /// A page of the grants, by inode and number.
    pub fn grant_page(&self, page: PageRequest) -> Page<GrantInfo> {
        let (now, machines) = (self.state.clock.now(), self.state.lock());
        let grants = machines.grants.grants_from(Ino(page.start.0)).map(|g| {
            let info = GrantInfo {
                ino: g.grant.ino.0,
                sid: g.grant.session.0,
                grant: Some(grant_to(&g.grant, now)),
                state: g.state.name().into(),
                waiters: g.waiters as u32,
            };
            ((info.ino, g.grant.id.0), info)
        });
        page.select(grants, wire_size)
    }

    /// A page of the record locks, by inode. The holders and waiters of an inode share a page;
    /// `LOCKS_PER_INODE` of them with the longest descriptions take 9 MiB.
    pub fn lock_page(&self, page: PageRequest) -> Page<LockInfo> {
        let (now, machines) = (self.state.clock.now(), self.state.lock());
        let locks = machines.locks.locks_from(Ino(page.start.0)).map(|(ino, lock, since)| {
            let info = LockInfo {
                ino: ino.0,
                lock: Some(held_to(&lock)),
                client: machines.sessions.description(lock.owner.session).unwrap_or("").into(),
                waiting_ms: since.map(|since| now.since(since).as_millis() as u64),
                ..LockInfo::default()
            };
            ((ino.0, 0), info)
        });
        page.select(locks, wire_size)
    }
}

/// The wire form of a persistent lock.
pub fn holder_to(holder: Holder) -> LockHolder {
    let Holder { owner, write, count } = holder;
    LockHolder { uid: owner.uid, client: owner.client, write, count }
}

fn persistent_entries(ino: Ino, holders: Holders) -> impl Iterator<Item = LockInfo> {
    holders.0.into_iter().map(move |holder| LockInfo::of_persistent(ino.0, holder_to(holder)))
}

/// Merges pages with the same start. The result ends where the first incomplete part ends.
fn merge(parts: Vec<Page<LockInfo>>, page: PageRequest) -> Page<LockInfo> {
    let key = |lock: &LockInfo| -> Key { (lock.ino, 0) };
    let end = parts.iter().filter_map(|part| part.next).min();
    let mut locks: Vec<_> = parts.into_iter().flat_map(|part| part.entries).collect();
    locks.retain(|lock| end.is_none_or(|end| key(lock) < end));
    locks.sort_by_key(key);
    let merged = page.select(locks.into_iter().map(|lock| (key(&lock), lock)), wire_size);
    Page { entries: merged.entries, next: merged.next.or(end) }
}

#[test]
fn merged_page_ends_with_its_shortest_incomplete_part() {
    let part = |inos: &[u64], next: Option<u64>| Page {
        entries: inos.iter().map(|&ino| LockInfo { ino, ..LockInfo::default() }).collect(),
        next: next.map(|ino| (ino, 0)),
    };
    let parts = || vec![part(&[2, 4], Some(6)), part(&[1, 4, 6, 9], None), part(&[5, 7], Some(8))];
    assert_eq!(merge(parts(), PageRequest::at((0, 0))), part(&[1, 2, 4, 4, 5], Some(6)));
    assert_eq!(merge(parts(), PageRequest { start: (3, 0), max_bytes: 1 }), part(&[4, 4], Some(5)));
}
