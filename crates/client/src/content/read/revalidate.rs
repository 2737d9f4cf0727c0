//! Keeps files on the server's current version (PROTOCOL 4.3).
//!
//! A file is current if it matches attributes cached under a callback promise, or if this client
//! holds its write lease. Otherwise the server is queried. A file with readers is revalidated in
//! the background after every invalidation, by at most one task at a time.

use crate::backoff::Backoff;
use crate::content::file::File;
use crate::content::file::view::View;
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
/// How often and at which intervals a snapshot reader asks for a promise: for about one second.
const PROMISE_ATTEMPTS: u32 = 8;
const PROMISE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_secs(1));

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
            let is_promised = self.services.client.metadata.attr(file.ino).is_some();
            match &*file.lock() {
                state if is_promised && !state.lags() => return,
                // A file that was removed during a lapse gets no promise without a hold. It is
                // queued under the lock, so that it precedes the last close.
                state if !is_promised && state.open > 0 => self.services.client.open_hold(file.ino),
                _ => {}
            }
            pause = FOLLOW_BACKOFF.after(pause);
            tokio::time::sleep(pause).await;
        }
    }

    /// The version that a reader stays on under `reads=snapshot`, until
    /// [`release_snapshot`](Self::release_snapshot).
    ///
    /// The server keeps an old version only if this client pins it in the ack of an invalidation,
    /// which requires a promise. There is none while another client commits, so this waits for one.
    /// If the server keeps refusing, the data is fetched now.
    pub(crate) async fn snapshot(&self, file: &Arc<File>) -> Result<Arc<View>> {
        let mut refusals = 0;
        loop {
            let (view, needs_promise) = (file.view(), refusals < PROMISE_ATTEMPTS);
            match self.load_snapshot(file, &view, !needs_promise).await {
                Err(error) if error.code == Code::Stale && !Arc::ptr_eq(&view, &file.view()) => {
                    continue;
                }
                loaded => loaded?,
            }
            if !count_snapshot(file, &view).await {
                continue;
            }
            // Checked after counting, so that a later invalidation finds this reader.
            if !needs_promise || self.is_protected(file, &view) {
                return Ok(view);
            }
            self.release_snapshot(file, &view);
            interrupt::wait(tokio::time::sleep(PROMISE_BACKOFF.delay(refusals))).await?;
            refusals += 1;
            self.current(&system(), file.ino, true, 0).await?;
        }
    }

    /// Fetches all extents, because the server lists only those of the current version.
    async fn load_snapshot(&self, file: &Arc<File>, view: &Arc<View>, data: bool) -> Result<()> {
        self.services.versions.load_extents(file, view, Range::ALL).await?;
        if !data {
            return Ok(());
        }
        match self.fetcher.ensure(file, view, Range::ALL).await {
            // The reader gets `Stale` if the server deletes the version before it is read.
            Err(error) if error.code == Code::NoSpace => Ok(()),
            fetched => fetched,
        }
    }

    /// Whether the version of `view` is pinned, or cannot be replaced without notice.
    fn is_protected(&self, file: &File, view: &View) -> bool {
        let ver = view.working.version();
        let promised = self.services.client.metadata.attr(file.ino).map(|attr| attr.content_ver);
        let state = file.lock();
        promised == Some(ver) || state.pins.contains_key(&ver) || state.machine.writable().is_some()
    }

    /// Ends a [`snapshot`](Self::snapshot). The last one of a version releases its pin.
    pub(crate) fn release_snapshot(&self, file: &File, view: &Arc<View>) {
        let ver = view.working.version();
        let mut state = file.lock();
        if Arc::ptr_eq(view, &state.view) {
            state.snapshots = state.snapshots.saturating_sub(1);
        }
        if let Some(handles) = state.pins.get_mut(&ver) {
            *handles -= 1;
            if *handles == 0 {
                state.pins.remove(&ver);
                self.services.client.unpin(file.ino, ver);
            }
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

/// Counts a reader that stays on `view`, unless the file has moved since its extents were loaded.
async fn count_snapshot(file: &File, view: &Arc<View>) -> bool {
    let _gate = file.gate.read().await;
    let mut state = file.lock();
    let is_current =
        view.manifest().unknown(Range::ALL).is_none() && Arc::ptr_eq(view, &state.view);
    if is_current {
        state.snapshots += 1;
        state.pins.entry(view.working.version()).and_modify(|handles| *handles += 1);
    }
    is_current
}

/// Starts a refresh if the file has readers and none is running.
fn begin_refresh(file: &File) -> bool {
    let mut state = file.lock();
    let begin = state.has_readers() && !state.refreshing;
    state.refreshing |= begin;
    begin
}
