//! Runs the read-only steps of an operation, to plan it or to explain its failure.

use super::mutate::Mutator;
use crate::nameserver::Caller;
use crate::nameserver::committer::check_quotas;
use crate::nameserver::op::{Op, Transaction};
use crate::nameserver::replies::stopping;
use dfs_core::{FsError, Ino, Result};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Mutator {
    /// Runs a step that only reads. For a large operation it runs on the blocking pool, because
    /// this thread also renews sessions.
    pub(super) async fn dry_run<A: Clone + Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        is_large: bool,
        caller: &Caller,
        input: &A,
        step: fn(&Mutator, &Caller, &A) -> Result<T>,
    ) -> Result<T> {
        if !is_large {
            return step(self, caller, input);
        }
        let (this, caller, input) = (self.clone(), caller.clone(), input.clone());
        let task = self.state.spawn_blocking(async move { step(&this, &caller, &input) });
        task.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Files whose write lease a transaction needs.
    pub async fn written_by(
        self: &Arc<Self>,
        caller: &Caller,
        all: &Transaction,
    ) -> Result<BTreeSet<Ino>> {
        self.dry_run(all.is_large(), caller, all, |this, caller, all| {
            Ok(all.written(&this.state.context(caller), &*this.state.store))
        })
        .await
    }

    /// Like [`Transaction::precheck`], with the quotas.
    pub(crate) async fn precheck(
        self: &Arc<Self>,
        caller: &Caller,
        all: &Transaction,
    ) -> Result<()> {
        self.dry_run(true, caller, all, |this, caller, all| {
            let (store, catalog) = (&*this.state.store, &this.state.catalog);
            let rows = all.precheck(&this.state.context(caller), store)?;
            if catalog.tables().quotas.is_empty() {
                return Ok(());
            }
            check_quotas(store, catalog, rows)
        })
        .await
    }

    /// See [`Transaction::failed_part`].
    pub async fn failed_part(
        self: &Arc<Self>,
        caller: &Caller,
        all: Transaction,
        error: FsError,
    ) -> Option<u32> {
        let (is_large, input) = (all.is_large(), (all, error));
        let part = self.dry_run(is_large, caller, &input, |this, caller, (all, error)| {
            Ok(all.failed_part(&this.state.context(caller), &*this.state.store, error))
        });
        part.await.ok().flatten()
    }

    /// The first file that `op` would remove or replace and that another owner has locked.
    pub async fn blocked_by_lock(
        self: &Arc<Self>,
        caller: &Caller,
        op: &Arc<dyn Op>,
    ) -> Result<Option<Ino>> {
        let locked = self.dry_run(op.is_large(), caller, op, |this, caller, op| {
            this.lock_check.first_locked(caller, &**op)
        });
        Ok(locked.await?.map(|(ino, _)| ino))
    }
}
