//! The slow pass over everything: recounts references, and compares the stored objects with the
//! metadata.

use super::{Collector, Counts, Report, Request, quarantine};
use crate::nameserver::committer::CountEdit;
use crate::nameserver::data::references::COUNTS_MAX;
use crate::storage::metadata::Reference;
use crate::storage::tally::{ObjectCounts, Tally};
use crate::timers::timers;
use dfs_core::collect::{Finding, Suspects, classify};
use dfs_core::extent::ObjectName;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, Result};
use std::time::Duration;

/// The result of a recount.
struct Census {
    /// The references and the stored count of each object.
    tally: Tally,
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
            let tally = Tally::new()?;
            server.store.each_reference(&mut |reference| match reference {
                Reference::Extent(name) => tally.add(name, ObjectCounts::REFERENCE),
                Reference::Count(name, count) => {
                    tally
                        .add(name, ObjectCounts { counted: count.refs, ..ObjectCounts::default() });
                }
            })?;
            Ok(tally)
        });
        let tally = read.await.inspect_err(|error| {
            if matches!(error.code, Code::Io | Code::BadChecksum) {
                *self.counts.lock() = Counts::Failed(error.clone());
            }
        })?;
        // Counts of metadata from an earlier release or an import are incomplete, not wrong.
        let is_first = !self.server.references.is_counted();
        let (mut differing, mut objects, mut after) = (0, 0, None);
        while let Some(page) = self.next_page(&tally, &mut after).await? {
            let differences = page.iter().map(|(name, it)| (*name, it.extents - it.counted));
            let differences = Vec::from_iter(differences.filter(|(_, change)| *change != 0));
            differing += differences.len();
            objects += page.iter().filter(|(_, facts)| facts.extents > 0).count();
            // Differences stay right although other commits have followed the snapshot.
            for differences in differences.chunks(COUNTS_MAX).filter(|_| is_first || repair) {
                self.server
                    .references
                    .edit_counts(CountEdit::Correct(differences.to_vec()))
                    .await?;
            }
        }
        let wrong = if is_first { 0 } else { differing };
        if wrong > 0 && !repair {
            tracing::error!(wrong, "reference counts disagree with a recount; collection stops");
            *self.counts.lock() = Counts::Wrong(wrong);
            return Ok(Census { tally, wrong });
        }
        if is_first {
            self.server.references.set_counted().await?;
            tracing::info!(objects, "reference counts were computed");
        }
        if std::mem::replace(&mut *self.counts.lock(), Counts::Verified) != Counts::Verified {
            self.server.activity.expect_garbage();
        }
        Ok(Census { tally, wrong })
    }

    /// The page of a tally that follows `after`, which moves to its end.
    async fn next_page(
        &self,
        tally: &Tally,
        after: &mut Option<ObjectName>,
    ) -> Result<Option<Vec<(ObjectName, ObjectCounts)>>> {
        let (tally, from) = (tally.clone(), *after);
        let page = self.server.blocking(move |_| tally.page(from)).await?;
        *after = page.last().map(|(name, _)| *name);
        Ok(after.map(|_| page))
    }

    /// Audits all objects. The report counts the garbage queue only among the kept objects.
    pub(super) async fn audit(&self, suspects: &mut Suspects, request: Request) -> Result<Report> {
        let census = self.census(false).await?;
        let tally = census.tally.clone();
        let add = move |name, bytes| {
            tally.add(name, ObjectCounts { bytes: Some(bytes), ..ObjectCounts::default() })
        };
        self.storage.list(Box::new(add)).await?;
        let (mut abandoned, mut unexplained) =
            (self.server.uploads.take_ended_uploads(), Vec::new());
        let (mut report, mut is_complete, mut after) = (Report::default(), true, None);
        while let Some(mut page) = self.next_page(&census.tally, &mut after).await? {
            report.kept += page.iter().filter(|(_, facts)| facts.bytes.is_some()).count() as u64;
            page.retain(|(_, facts)| (facts.extents > 0) != facts.bytes.is_some());
            let holds = self.server.references.holds(page.iter().map(|it| it.0).collect()).await?;
            for ((name, facts), holds) in page.into_iter().zip(holds) {
                match (facts.bytes, classify(holds.usage, holds.count)) {
                    // It has no replica in service, unless it was released meanwhile.
                    (None, _) => is_complete &= !holds.is_referenced(),
                    (_, Finding::Explained) => {}
                    (_, Finding::Abandoned) => abandoned.push(name),
                    (Some(bytes), Finding::Unexplained) => {
                        unexplained.push(name);
                        report.waiting.add(bytes);
                    }
                }
            }
        }
        self.queue_abandoned(&abandoned).await?;
        if !request.dry_run && census.wrong == 0 && self.server.history.may_change().is_ok() {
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
        if is_complete {
            self.storage.found_complete();
        }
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
}
