//! Looks for damaged copies before a reader finds them, and writes them anew from whole ones.

use super::Keeper;
use super::names::Name;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// All is read once in this time.
const ROUND: Duration = Duration::from_secs(14 * 24 * 3600);
/// So many bytes in a second, or as many more as that takes.
const RATE: u64 = 8 << 20;
/// Before a copy is looked at again that nobody could replace.
const AGAIN: Duration = Duration::from_secs(60);
/// Such copies that are remembered.
const HURT_MAX: usize = 10_000;
/// Under which name it is noted how far it got.
const PLACE: &str = "scrubbed";

impl Keeper {
    /// Reads all copies, again and again, until the process ends.
    pub(super) async fn keep_scrubbing(self: &Arc<Self>) {
        let mut hurt = Vec::new();
        // One that was always alone removes objects in another way, and nobody else has any.
        while self.circle.alive().is_empty() {
            sleep(AGAIN).await;
        }
        loop {
            let next = Instant::now() + ROUND;
            if let Err(error) = self.scrub(&mut hurt).await {
                tracing::error!(%error, "content could not be compared with its checksums");
            }
            while !hurt.is_empty() && Instant::now() < next {
                sleep(AGAIN).await;
                for name in std::mem::take(&mut hurt) {
                    self.look_at(name, &mut hurt).await;
                }
            }
            sleep_until(next).await;
        }
    }

    /// From where the last process got to until the end.
    async fn scrub(self: &Arc<Self>, hurt: &mut Vec<ObjectName>) -> Result<()> {
        let (_, all) = self.beside(|its| its.copies.totals()).await?;
        let rate = RATE.max(all / ROUND.as_secs());
        loop {
            let page = self.beside(|its| {
                let after = String::from_utf8(its.copies.noted(PLACE)?).unwrap_or_default();
                its.copies.page(&after)
            });
            let page = page.await?;
            let last = page.last().map(|copy| copy.name.clone()).unwrap_or_default();
            for copy in page.iter().filter(|copy| !copy.tombstone) {
                let Ok(Name::Object(name)) = Name::parse(&copy.name) else { continue };
                self.look_at(name, hurt).await;
                sleep(Duration::from_secs_f64(copy.len as f64 / rate as f64)).await;
            }
            let is_over = last.is_empty();
            self.beside(move |its| its.copies.note(PLACE, last.as_bytes())).await?;
            if is_over {
                return Ok(());
            }
        }
    }

    async fn look_at(self: &Arc<Self>, name: ObjectName, hurt: &mut Vec<ObjectName>) {
        let looked = self.beside(move |its| {
            let is_here = its.copies.get(&Name::Object(name))?.is_some_and(|copy| !copy.tombstone);
            if is_here { its.objects.verify(name) } else { Ok(()) }
        });
        match looked.await {
            Err(FsError { code: Code::BadChecksum | Code::NotFound, .. }) => {}
            Err(error) => return tracing::error!(%error, "a copy cannot be read"),
            Ok(()) => return,
        }
        if let Err(error) = self.mend(name).await {
            tracing::error!(%error, "a damaged copy is left: there is no whole one");
            if hurt.len() < HURT_MAX {
                hurt.push(name);
            }
        }
    }
}
