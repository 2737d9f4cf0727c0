//! The lists of grants and record locks that operators see, page by page.

use super::leases::grant_to;
use super::list::LockList;
use super::record::held_to;
use crate::nameserver::replies::wire_size;
use dfs_core::Ino;
use dfs_core::page::{Page, PageRequest};
use dfs_proto::v1;

impl LockList {
    /// A page of the grants, by inode and number.
    pub fn grant_page(&self, page: PageRequest) -> Page<v1::GrantInfo> {
        let (now, machines) = (self.state.clock.now(), self.state.lock());
        let grants = machines.grants.grants_from(Ino(page.start.0)).map(|g| {
            let info = v1::GrantInfo {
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
    pub fn lock_page(&self, page: PageRequest) -> Page<v1::LockInfo> {
        let (now, machines) = (self.state.clock.now(), self.state.lock());
        let locks = machines.locks.locks_from(Ino(page.start.0)).map(|(ino, lock, since)| {
            let info = v1::LockInfo {
                ino: ino.0,
                lock: Some(held_to(&lock)),
                client: machines.sessions.description(lock.owner.session).unwrap_or("").into(),
                waiting_ms: since.map(|since| now.since(since).as_millis() as u64),
                ..v1::LockInfo::default()
            };
            ((ino.0, 0), info)
        });
        page.select(locks, wire_size)
    }
}
