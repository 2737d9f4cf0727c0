//! Connects `auth` with the name server, neither of which imports the other.

use crate::auth::{MemberRows, Peer, SessionOwners, SubtreeResolver};
use crate::nameserver::{Caller, NameServer};
use crate::storage::metadata::Batch;
use crate::storage::metadata::number_names::{MEMBERS_RESTORED, UPGRADE_EPOCH};
use crate::storage::metadata::records::{Scan, Table};
use dfs_core::name::Name;
use dfs_core::{Ino, Result, SessionId};
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// Restricts a stated caller to the peer's credentials, and clears a session of another peer.
pub fn authorize(peer: &Peer, server: &NameServer, mut caller: Caller) -> Caller {
    caller.who = peer.admit(caller.who);
    if !peer.has_session(server, caller.sid) {
        caller.sid = SessionId(0);
    }
    caller
}

impl SubtreeResolver for NameServer {
    fn resolve(&self, path: &[Name]) -> Result<Ino> {
        self.access.confine(path)
    }

    fn prepare_checks(&self) {
        self.access.index_names();
    }

    fn withdraw_delegations(self: Arc<Self>, tag: [u8; 8]) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { self.coherence.withdraw_delegations(&tag).await })
    }
}

impl MemberRows for NameServer {
    fn member_rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut rows = Vec::new();
        Scan::new(Table::Member.key(&[])).each(&*self.store, |key, value| {
            rows.push((key[1..].to_vec(), value));
            Ok(())
        })?;
        Ok(rows)
    }

    fn upgrade_epoch(&self) -> Result<Option<u64>> {
        self.store.number(UPGRADE_EPOCH)
    }

    fn is_restored(&self) -> Result<bool> {
        Ok(self.store.number(MEMBERS_RESTORED)?.is_some_and(|flag| flag != 0))
    }

    fn unmark_restored(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        let batch = Batch { numbers: [(MEMBERS_RESTORED.into(), 0)].into(), ..Batch::default() };
        Box::pin(async move { self.commit_rows(batch).await })
    }

    fn put_member_rows(
        self: Arc<Self>,
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> BoxFuture<'static, Result<()>> {
        let record = |(key, value)| ([Table::Member.key(&[]), key].concat(), Some(value));
        let batch = Batch { records: rows.into_iter().map(record).collect(), ..Batch::default() };
        Box::pin(async move { self.commit_rows(batch).await })
    }
}

impl SessionOwners for NameServer {
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool {
        self.sessions.has_client(sid, tag)
    }

    fn count_of(&self, tag: &[u8]) -> usize {
        self.sessions.clients(tag)
    }

    fn evict_lapsed(&self, tag: &[u8]) -> bool {
        self.sessions.evict_lapsed(tag)
    }
}
