//! Deletes the objects of the garbage queue.
//!
//! A count of zero only nominates an object. It is deleted after the commit that dropped its last
//! reference is durable, and after its count and all holds were read again.

use super::Collector;
use crate::nameserver::committer::CountEdit;
use crate::nameserver::data::references::COUNTS_MAX;
use crate::storage::objects::Totals;
use crate::timers::timers;
use dfs_core::Result;
use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use std::time::Duration;

/// The result of one pass over the queue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    pub(super) removed: Totals,
    pub(super) waiting: Totals,
    /// The bytes of `waiting` that wait for nothing but their delay.
    pub(super) delayed_bytes: u64,
    /// The number of objects whose deletion has failed.
    pub(super) failed: usize,
    /// The shortest remaining delay of the waiting objects; zero if one is held or failed.
    pub(super) next_due: Option<Duration>,
}

impl Pass {
    fn postpone(&mut self, bytes: u64, remaining: Duration) {
        self.waiting.add(bytes);
        self.next_due = Some(self.next_due.map_or(remaining, |due| due.min(remaining)));
    }
}

impl Collector {
    /// How long garbage waits. An external database can roll back to a state that refers to it.
    pub(super) fn garbage_delay(&self) -> Duration {
        match self.server.references.has_external_metadata() {
            true => timers().external_garbage_delay(),
            false => Duration::ZERO,
        }
    }

    /// Queues the objects of ended uploads that no commit has named. A commit that was accepted
    /// before its upload ended is ahead of this in the committer's queue.
    pub(super) async fn queue_abandoned(&self, names: &[ObjectName]) -> Result<()> {
        for names in names.chunks(COUNTS_MAX) {
            self.server.references.edit_counts(CountEdit::Abandon(names.to_vec())).await?;
        }
        Ok(())
    }

    /// One pass over the queue. `is_urgent` waives the delay.
    pub(super) async fn collect_garbage(&self, is_urgent: bool, dry_run: bool) -> Result<Pass> {
        let delay = if is_urgent { Duration::ZERO } else { self.garbage_delay() };
        let (mut pass, mut after) = (Pass::default(), None);
        loop {
            let page = self.server.blocking(move |server| server.store.garbage(after, COUNTS_MAX));
            let page = page.await?;
            let Some((last, _)) = page.last() else { return Ok(pass) };
            after = Some(*last);
            self.collect_page(page, delay, dry_run, &mut pass).await?;
        }
    }

    async fn collect_page(
        &self,
        page: Vec<(ObjectName, RefCount)>,
        delay: Duration,
        dry_run: bool,
        pass: &mut Pass,
    ) -> Result<()> {
        let names: Vec<_> = page.iter().map(|(name, _)| *name).collect();
        let sizes = self.storage.sizes(names.clone()).await?;
        let (now_s, mut due) = (self.server.clock.wall().seconds, Vec::new());
        for (((name, count), holds), bytes) in
            page.into_iter().zip(self.server.references.holds(names).await?).zip(sizes)
        {
            let remaining = count.remaining(delay, now_s);
            if !remaining.is_zero() && holds.usage != Usage::Held {
                pass.delayed_bytes += bytes;
            }
            match remaining.is_zero() && holds.usage != Usage::Held && self.may_delete() {
                true => due.push((name, bytes)),
                false => pass.postpone(bytes, remaining),
            }
        }
        let deleted = match dry_run || due.is_empty() {
            true => due.iter().map(|(name, _)| *name).collect(),
            false => self.delete(due.iter().map(|(name, _)| *name).collect(), pass).await?,
        };
        for (name, bytes) in due {
            match deleted.binary_search(&name) {
                Ok(_) => pass.removed.add(bytes),
                Err(_) => pass.postpone(bytes, Duration::ZERO),
            }
        }
        Ok(())
    }

    /// Deletes those of these sorted objects that are still garbage, and returns them.
    async fn delete(&self, names: Vec<ObjectName>, pass: &mut Pass) -> Result<Vec<ObjectName>> {
        self.checkpoint().await?;
        let holds = self.server.references.holds(names.clone()).await?;
        if !self.may_delete() {
            return Ok(Vec::new());
        }
        let free = names.into_iter().zip(holds).filter(|(_, holds)| {
            holds.usage != Usage::Held && holds.count.is_some_and(|count| count.is_garbage())
        });
        let free = Vec::from_iter(free.map(|(name, _)| name));
        let (due, deleted) = (free.len(), self.storage.delete(free).await?);
        pass.failed += due - deleted.len();
        self.server.references.edit_counts(CountEdit::Forget(deleted.clone())).await?;
        Ok(deleted)
    }
}
