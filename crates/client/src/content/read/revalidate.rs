//! Keeps files on the server's current version (PROTOCOL 4.3).
//!
//! A file is current if it matches attributes cached under a callback promise, or if this client
//! holds its write lease. Otherwise the server is queried. A file with readers is revalidated in
//! the background after every invalidation, by at most one task at a time.

use crate::backoff::Backoff;
use crate::content::file::File;
use crate::content::read::fetch::Fetcher;
use crate::content::remote::{ContentRequest, system};
use crate::content::services::Services;
use crate::content::version::have_ver;
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use std::sync::Arc;
use std::time::Duration;

/// Backoff bounds for revalidation while the server grants no callback promise.
const FOLLOW_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

component! {
    /// Brings files to their current version.
    pub(crate) struct Revalidator {
        services: Arc<Services>,
        fetcher: Arc<Fetcher>,
    }
}

impl Revalidator {
    /// The file at its current version, revalidated if necessary. Includes the data if it is at
    /// most `data_max` bytes or in passthrough mode. `opened`: read permission was checked.
    pub(crate) async fn current(
        &self,
        creds: &Credentials,
        ino: Ino,
        opened: bool,
        data_max: u32,
    ) -> Result<Arc<File>> {
        let file = self.at_current(creds, ino, opened, data_max).await?;
        self.refill(&file).await?;
        Ok(file)
    }

    async fn at_current(
        &self,
        creds: &Credentials,
        ino: Ino,
        opened: bool,
        data_max: u32,
    ) -> Result<Arc<File>> {
        let mut appended = !opened && self.services.client.metadata.is_appended(ino);
        loop {
            let attr = self.services.client.metadata.attr(ino);
            let file = match &attr {
                Some(attr) => Some(self.services.files.file(ino, attr.content_ver, attr.size)?),
                None => self.services.files.find(ino),
            };
            match (&attr, &file) {
                (Some(attr), Some(file)) if !appended && file.is_current(attr) => {
                    return Ok(Arc::clone(file));
                }
                // No other client can commit while we hold the lease.
                (None, Some(file)) if file.lock().machine.writable().is_some() => {
                    return Ok(Arc::clone(file));
                }
                _ => {}
            }
            let working = match &file {
                Some(file) => Some(Arc::clone(&file.view().working)),
                None => self.services.cache.get(ino)?,
            };
            let have_ver = working.map_or(0, |working| have_ver(&working, data_max));
            let wanted = ContentRequest { have_ver, data_max, from: 0, opened };
            let update = self.services.remote.get_content(creds, ino, wanted).await?;
            appended = false;
            let file = self.services.files.file(ino, update.attr.content_ver, update.attr.size)?;
            let in_transit = file.lock().in_transit();
            if self.services.versions.adopt(&file, update).await?
                || !(in_transit || file.lock().in_transit())
            {
                return Ok(file);
            }
            // Another client has committed since this one had the lease, so the bytes here are
            // outdated. The reply to the release or rescue lets the file move on.
            interrupt::wait(file.wait_until(|state| !state.in_transit())).await?;
        }
    }

    /// Revalidates after an invalidation until the server grants a callback promise again, so that
    /// open handles follow this change and the next (PROTOCOL 4.3).
    pub(crate) async fn follow(&self, file: &Arc<File>) {
        let mut pause = Duration::ZERO;
        while begin_refresh(file) {
            let revalidated = self.current(&system(), file.ino, true, 0).await;
            file.lock().refreshing = false;
            if let Err(error) = revalidated {
                tracing::debug!(ino = %file.ino, %error, "cannot revalidate a changed file");
                if matches!(error.code, Code::NotFound | Code::Stale) {
                    return;
                }
            }
            // Checked after the refresh has ended, so a later invalidation starts a new one.
            if self.services.client.metadata.attr(file.ino).is_some() && !file.lock().lags() {
                return;
            }
            pause = FOLLOW_BACKOFF.after(pause);
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits for the version that a record lock promised its owner.
    pub(crate) async fn catch_up(&self, file: &Arc<File>) -> Result<()> {
        let behind = {
            let state = file.lock();
            state.machine.writable().is_none() && state.view.working.version() < state.must_reach
        };
        if behind {
            self.current(&system(), file.ino, true, 0).await?;
        }
        Ok(())
    }

    /// Returns when `attr` can be shown. Errors: those of fetching the data; `Interrupted`.
    pub(crate) async fn advance_to(&self, attr: &Attr) -> Result<()> {
        let file = self.current(&system(), attr.ino, true, 0).await?;
        interrupt::wait(file.wait_for_invalidations()).await
    }

    /// Fetches the ranges that a newer version changed in a passthrough file. If the cache's disk
    /// is full, its readers keep the old data, later ones are served by the daemon, and the mount's
    /// status reports the failure.
    ///
    /// Errors: those of fetching.
    pub(crate) async fn refill(&self, file: &Arc<File>) -> Result<()> {
        if !file.lock().is_passthrough() {
            return Ok(());
        }
        let filled = self.fetcher.ensure(file, &file.view(), Range::ALL).await;
        let failure = filled.clone().err();
        if failure.as_ref().is_some_and(|error| error.code == Code::Interrupted) {
            return filled;
        }
        let previous = std::mem::replace(&mut file.lock().refill_failure, failure.clone());
        if let (None, Some(error)) = (previous, &failure) {
            let path = self.services.client.metadata.named(file.ino);
            tracing::warn!(path, %error, "passthrough readers stay on an older version");
        }
        failure.filter(|error| error.code != Code::NoSpace).map_or(Ok(()), Err)
    }
}

/// Starts a refresh if the file has readers and none is running.
fn begin_refresh(file: &File) -> bool {
    let mut state = file.lock();
    let begin = state.has_readers() && !state.refreshing;
    state.refreshing |= begin;
    begin
}
