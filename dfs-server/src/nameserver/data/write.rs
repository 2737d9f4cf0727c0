//! Changes of file data.

use crate::nameserver::Caller;
use crate::nameserver::locks::leases::Leases;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::namespace::mutate::Mutator;
use crate::nameserver::replies::busy;
use dfs_core::{Code, Ino, Result};
use std::sync::Arc;

/// Maximum attempts to reacquire a lease that a concurrent call released.
const LEASE_TRIES: usize = 8;

/// Executes all changes of file data.
pub struct Writer {
    mutator: Arc<Mutator>,
    leases: Arc<Leases>,
}

impl Writer {
    pub(in crate::nameserver) fn new(mutator: &Arc<Mutator>, leases: &Arc<Leases>) -> Writer {
        Writer { mutator: mutator.clone(), leases: leases.clone() }
    }

    /// Executes a change that needs the write lease only for its duration, such as a truncation by
    /// path. The lease is released afterwards unless the session already held it.
    pub async fn mutate_under_lease(
        &self,
        caller: Caller,
        ino: Ino,
        mut mutation: Mutation,
    ) -> Result<Applied> {
        let request = LeaseRequest::for_change(ino);
        for _ in 0..LEASE_TRIES {
            let grant = self.leases.acquire(&caller, request).await?;
            let guard = Guard { ino, grant: grant.id, fence: grant.fence };
            mutation.guards = vec![guard];
            let answer = self.mutator.mutate(caller.clone(), mutation.clone()).await;
            self.leases.end_passing(&caller, guard);
            match answer {
                // A concurrent call of the same session released the shared lease.
                Err(error) if error.code == Code::Fenced => continue,
                answer => return answer,
            }
        }
        Err(busy("lease"))
    }
}
