//! Delegates inodes on request, after evicting their idle readers
//! (`docs/internals/design/delegated-directories.md`).

use super::Coherence;
use super::invalidation::RegisteredMutation;
use crate::nameserver::replies::stopping;
use crate::nameserver::resolve;
use crate::nameserver::state::machines::Machines;
use dfs_core::attr::Kind;
use dfs_core::callback::{Item, Key};
use dfs_core::{BootTime, Ino, Result, Seq, SessionId, negotiate};
use std::time::Duration;

/// How long a request waits for readers. The inodes of one that takes longer are not delegated.
const ACK_WAIT: Duration = Duration::from_secs(1);

fn ino_of(wanted: Key) -> Ino {
    let (Key::Attr(ino) | Key::Dir(ino)) = wanted;
    ino
}

/// Whether an inode can be delegated once its readers are evicted.
fn is_available(machines: &Machines, now: BootTime, session: SessionId, wanted: Key) -> bool {
    let is_evictable = |reader| machines.outboxes.supports(reader, negotiate::EVICTION);
    machines.hub.may_delegate(now, session, wanted)
        && machines.hub.readers(session, wanted).all(is_evictable)
        && machines.grants.holders(ino_of(wanted)).all(|grant| grant.session == session)
}

impl Coherence {
    /// Delegates as many of the `wanted` directories ([`Key::Dir`]) and files ([`Key::Attr`]) as
    /// possible. Returns them, and the sequence number as of which they are delegated.
    pub async fn delegate(
        &self,
        session: SessionId,
        mut wanted: Vec<Key>,
    ) -> Result<(Vec<Ino>, Seq)> {
        let (running, granted) = RegisteredMutation::begin(self.state.clone(), session, Vec::new());
        granted.await.map_err(|_| stopping())?;
        let evicted = {
            let (now, mut machines) = (self.state.clock.now(), self.state.lock());
            let is_open = !machines.sessions.in_grace()
                && machines.outboxes.supports(session, negotiate::DELEGATION);
            wanted.retain(|key| is_open && is_available(&machines, now, session, *key));
            machines.evict(now, running.m, wanted.clone())
        };
        // After a timeout, the missing acks leave promises that prevent a delegation.
        let _ = tokio::time::timeout(ACK_WAIT, evicted).await;
        drop(running);
        let as_of = {
            let (now, mut machines) = (self.state.clock.now(), self.state.lock());
            wanted.retain(|key| {
                is_available(&machines, now, session, *key)
                    && machines.hub.delegate_wanted(now, session, *key)
            });
            machines.allocate_seq(1)
        };
        let delegated: Vec<Ino> = wanted.into_iter().map(ino_of).collect();
        self.delegations.record(&delegated).await?;
        Ok((delegated, as_of))
    }

    /// The directories whose evicted readers must learn of a change because it moves one of their
    /// subdirectories.
    pub fn moved_unnoticed(&self, items: &[Item]) -> Result<Vec<Ino>> {
        let mut dirs = Vec::new();
        for item in items {
            let Item::DirNames { dir, names } = item else { continue };
            if !self.state.lock().hub.has_evicted(*dir) {
                continue;
            }
            for name in names {
                let entry = resolve::entry(&self.state.cookie_key, &*self.state.store, *dir, name)?;
                let is_moved = entry.is_some_and(|entry| {
                    entry.kind == Kind::Directory
                        && !items.contains(&Item::Nlink0 { ino: entry.ino })
                });
                dirs.extend(is_moved.then_some(*dir));
            }
        }
        Ok(dirs)
    }

    /// Makes evicted readers receive the changes of `dirs` again. Must not be called with an intent
    /// held.
    pub async fn readmit(&self, dirs: &[Ino]) -> Result<()> {
        self.end_delegations(dirs).await?;
        let mut machines = self.state.lock();
        dirs.iter().for_each(|dir| machines.hub.readmit(*dir));
        Ok(())
    }
}
