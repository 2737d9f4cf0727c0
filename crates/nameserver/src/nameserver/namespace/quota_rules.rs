//! Keeps quotas from refusing what a client has already acknowledged
//! (`docs/internals/design/quotas.md`). Near a limit nothing is delegated, so calls are exact.

use super::mutate::Mutator;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::Outcome;
use crate::nameserver::{Caller, resolve};
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::quota::Enforcement;
use dfs_core::{Ino, Result};

impl Mutator {
    /// Whether the inode, or a new file of the caller beside or in it, is near a limit.
    pub(super) fn is_near_limit(&self, caller: &Caller, attr: &Attr) -> bool {
        let (catalog, store) = (&self.state.catalog, &*self.state.store);
        let dir = if attr.kind == Kind::Directory { attr.ino } else { attr.parent };
        catalog.is_near_limit(store, dir, (caller.who.uid, caller.who.gid))
            || catalog.is_near_limit(store, Ino(0), (attr.uid, attr.gid))
    }

    /// The inode and its ancestors, if they are delegated to the caller and near a limit.
    fn delegated_near_limit(&self, caller: &Caller, attr: &Attr) -> Result<Vec<Ino>> {
        let mut inos = resolve::lineage(&*self.state.store, attr.parent)?;
        inos.push(attr.ino);
        inos.retain(|ino| self.state.inspect().hub.delegate_of(*ino) == Some(caller.sid));
        let rows = self.state.store.inode_batch(&inos)?.into_iter().flatten();
        Ok(rows
            .filter(|row| self.is_near_limit(caller, &row.attr))
            .map(|row| row.attr.ino)
            .collect())
    }

    /// How quotas apply to a change with these intents.
    pub(super) fn quota_rule(
        &self,
        caller: &Caller,
        mutation: &Mutation,
        intents: &[(IntentKey, Hold)],
    ) -> Result<Enforcement> {
        let rule = mutation.op.quota_rule();
        if rule == Enforcement::Exempt || self.state.catalog.tables().quotas.is_empty() {
            return Ok(if rule == Enforcement::Exempt { rule } else { Enforcement::Exact });
        }
        if caller.is_ephemeral {
            return Ok(Enforcement::Exact);
        }
        let acknowledged = Enforcement::Acknowledged(self.state.inspect().rows.len() as u32);
        let is_dated = mutation.op.acknowledged_at().is_some();
        if is_dated && intents.len() == 1 {
            // An earlier release acknowledges a change of the owner, which can move any amount.
            return Ok(Enforcement::Exempt);
        }
        if mutation.op.sets_owner() {
            return Ok(Enforcement::Exact);
        }
        if is_dated || mutation.drawn.is_some() || rule != Enforcement::Exact {
            return Ok(acknowledged);
        }
        for (key, _) in intents {
            if let Some(row) = self.state.store.inode(key.ino())?
                && self.is_near_limit(caller, &row.attr)
                && self.delegated_near_limit(caller, &row.attr)?.is_empty()
            {
                return Ok(Enforcement::Exact);
            }
        }
        Ok(acknowledged)
    }

    /// Whether a change has ended near a limit. If so, this recalls the caller's delegations there.
    pub(super) fn recall_near_limit(&self, caller: &Caller, outcome: &Outcome) -> bool {
        let all = [&outcome.object, &outcome.dir, &outcome.to_dir].into_iter().flatten();
        let near: Vec<_> = all.filter(|attr| self.is_near_limit(caller, attr)).collect();
        // After an error, the next change there tries again.
        let held = near.iter().filter_map(|attr| self.delegated_near_limit(caller, attr).ok());
        let mut held: Vec<Ino> = held.flatten().collect();
        held.sort_unstable();
        held.dedup();
        if !held.is_empty() {
            // The client acknowledges only after it has this change's reply.
            let coherence = self.coherence.clone();
            let recall = async move { drop(coherence.end_delegations(&held).await) };
            self.state.tasks.spawn("delegation recall", recall);
        }
        !near.is_empty()
    }
}
