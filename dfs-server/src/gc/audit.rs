//! The slow pass over everything: recounts references, and compares the stored objects with the
//! metadata.

use super::{Collector, Counts, Report, Request, quarantine};
use crate::nameserver::committer::CountEdit;
use crate::nameserver::data::references::COUNTS_MAX;
use crate::storage::metadata::Reference;
use crate::timers::timers;
use dfs_core::collect::{Finding, Suspects, classify};
use dfs_core::extent::ObjectName;
use dfs_core::planted::{Fault, planted};
use dfs_core::refcount::Changes;
use dfs_core::{Code, Result};
use std::time::Duration;

/// The result of a recount.
struct Census {
    /// The referenced objects.
    referenced: Vec<ObjectName>,
    /// How many stored counts were wrong.
    wrong: usize,
}

impl Collector {
    /// Compares the stored reference counts with a recount, and returns how many were wrong.
    /// Corrects them if `repair` is set.
    pub async fn recount(&self, repair: bool) -> Result<usize> {
        let _alone = self.state.lock().await;
        Ok(self.census(repair).await?.wrong)
    }

    /// The caller holds the lock of `state`, so that no difference is applied twice.
    async fn census(&self, repair: bool) -> Result<Census> {
        let read = self.server.blocking(|server| {
            let (mut differences, mut referenced) = (Changes::default(), Vec::new());
            server.store.each_reference(&mut |reference| match reference {
                Reference::Extent(name) => {
                    differences.add(name, 1);
                    referenced.push(name);
                }
                Reference::Count(name, count) => differences.add(name, -count.refs),
            })?;
            referenced.sort_unstable();
            referenced.dedup();
            Ok((differences.into_nonzero(), referenced))
        });
        let (differences, referenced) = read.await.inspect_err(|error| {
            if matches!(error.code, Code::Io | Code::BadChecksum) {
                *self.lock_counts() = Counts::Failed(error.clone());
            }
        })?;
        // Counts of metadata from an earlier release or an import are incomplete, not wrong.
        let is_first = !self.server.references.is_counted();
        let wrong = if is_first { 0 } else { differences.len() };
        if wrong > 0 && !repair {
            tracing::error!(wrong, "reference counts disagree with a recount; collection stops");
            *self.lock_counts() = Counts::Wrong(wrong);
            return Ok(Census { referenced, wrong });
        }
        // Differences stay right although other commits have followed the snapshot.
        for differences in differences.chunks(COUNTS_MAX) {
            self.server.references.edit_counts(CountEdit::Correct(differences.to_vec())).await?;
        }
        if is_first {
            self.server.references.set_counted().await?;
            tracing::info!(objects = referenced.len(), "reference counts were computed");
        }
        if std::mem::replace(&mut *self.lock_counts(), Counts::Verified) != Counts::Verified {
            self.server.activity.expect_garbage();
        }
        Ok(Census { referenced, wrong })
    }

    /// Audits all objects. The report counts the garbage queue only among the kept objects.
    pub(super) async fn audit(&self, suspects: &mut Suspects, request: Request) -> Result<Report> {
        let census = self.census(false).await?;
        let mut inventory = self.storage.inventory().await?;
        inventory.sort_unstable();
        let mut report = Report { kept: inventory.len() as u64, ..Report::default() };
        let (mut abandoned, mut unexplained) =
            (self.server.uploads.take_ended_uploads(), Vec::new());
        let is_referenced = |name: &ObjectName| census.referenced.binary_search(name).is_ok();
        let others: Vec<_> = inventory.iter().filter(|(name, _)| !is_referenced(name)).collect();
        let holds =
            self.server.references.holds(others.iter().map(|(name, _)| *name).collect()).await?;
        for ((name, bytes), holds) in others.into_iter().zip(holds) {
            match classify(holds.usage, holds.count) {
                Finding::Explained => {}
                Finding::Abandoned => abandoned.push(*name),
                Finding::Unexplained => {
                    unexplained.push(*name);
                    report.waiting.add(*bytes);
                }
            }
        }
        self.queue_abandoned(&abandoned).await?;
        if !request.dry_run && census.wrong == 0 {
            let due = suspects.update(&unexplained, self.server.clock.now(), timers().collection);
            if !due.is_empty() {
                tracing::warn!(objects = due.len(), "quarantining objects that no record explains");
                self.checkpoint().await?;
                match planted(Fault::UnexplainedDeleted) {
                    true => drop(self.storage.delete(due).await?),
                    false => self.storage.quarantine(due).await?,
                }
            }
        }
        self.review_quarantine(request, &mut report).await?;
        self.check_complete(census.referenced, &inventory).await?;
        Ok(report)
    }

    pub(super) async fn review_quarantine(
        &self,
        request: Request,
        report: &mut Report,
    ) -> Result<()> {
        let retention = if request.purge_quarantine { Duration::ZERO } else { self.retention };
        for store in self.storage.stores() {
            let retention = self.may_delete().then_some(retention);
            let review = quarantine::review(
                &self.server,
                &*self.storage,
                &store,
                retention,
                request.dry_run,
            );
            let outcome = review.await?;
            for (sum, part) in
                [(&mut report.purged, outcome.purged), (&mut report.quarantined, outcome.kept)]
            {
                sum.objects += part.objects;
                sum.bytes += part.bytes;
            }
        }
        Ok(())
    }

    /// Tells the storage if every object that is still referenced has a replica in service.
    async fn check_complete(
        &self,
        mut referenced: Vec<ObjectName>,
        inventory: &[(ObjectName, u64)],
    ) -> Result<()> {
        referenced.retain(|name| inventory.binary_search_by_key(name, |(name, _)| *name).is_err());
        if !self
            .server
            .references
            .holds(referenced)
            .await?
            .iter()
            .any(|holds| holds.is_referenced())
        {
            self.storage.found_complete();
        }
        Ok(())
    }
}
