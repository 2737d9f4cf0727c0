//! Keeps other owners from removing or replacing a file that has a persistent lock.
//!
//! The mutation pipeline checks every operation while its intents are held. Taking a lock needs the
//! same intents, so no lock can appear between the check and the commit.
//!
//! The pipeline fails with `Busy` and does not wait: the kernel of a mount holds directory locks
//! during a rename or unlink, so waiting would block unrelated processes. Requests without a mount
//! wait for the unlock, as they do for writes.

use crate::nameserver::mutation::{Applied, Mutation};
use crate::nameserver::op::Op;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::{Caller, NameServer};
use dfs_core::limits::LEASE_WAIT_MAX;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use tokio::time::Instant;

/// How often a request is repeated when other owners keep locking its files.
const RETRIES_MAX: usize = 16;

impl NameServer {
    /// Fails with `Busy` if `op` removes or replaces a file that another owner has locked.
    pub(crate) fn check_displaced(&self, caller: &Caller, op: &dyn Op) -> Result<()> {
        match self.first_locked(caller, op)? {
            Some((_, conflict)) => Err(FsError::new(Code::Busy, conflict.message)),
            None => Ok(()),
        }
    }

    /// Executes a mutation that may remove or replace files. Waits up to `LEASE_WAIT_MAX` for their
    /// persistent locks, then fails with `Busy`.
    pub async fn mutate_when_unlocked(
        self: &Arc<Self>,
        session: &EphemeralSession,
        mutation: Mutation,
    ) -> Result<Applied> {
        let (until, mut retries) = (Instant::now() + LEASE_WAIT_MAX, 0);
        loop {
            match session.retry(|caller| self.mutate(caller, mutation.clone())).await {
                Err(error) if error.code == Code::Busy && retries < RETRIES_MAX => retries += 1,
                done => return done,
            }
            let (caller, op) = (session.caller(), &mutation.op);
            while let Some((ino, _)) = self
                .dry_run(op.is_large(), &caller, op, |server, caller, op| {
                    server.first_locked(caller, &**op)
                })
                .await?
            {
                self.until_unlocked(&caller, ino, until).await?;
                if Instant::now() >= until {
                    break;
                }
            }
        }
    }

    /// The first file that `op` displaces and another owner has locked, with the conflict.
    fn first_locked(&self, caller: &Caller, op: &dyn Op) -> Result<Option<(Ino, FsError)>> {
        if !self.standing.is_used() {
            return Ok(None);
        }
        for ino in op.displaced(&self.context(caller), &*self.store)? {
            match self.not_locked_by_others(caller, ino) {
                Err(error) if error.code == Code::WouldBlock => return Ok(Some((ino, error))),
                checked => checked?,
            }
        }
        Ok(None)
    }
}
