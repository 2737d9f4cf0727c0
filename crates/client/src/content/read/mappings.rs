//! Keeps programs from storing into pages that another client has changed (PROTOCOL 4.3).
//!
//! The kernel reports neither mappings nor stores, so this applies to every file that is open for
//! reading and writing. Its pages are dropped before an invalidation is acknowledged or a reclaim
//! ends, and are loaded again from the current version.
//!
//! The wait for that drop is bounded, so a page can still be outdated. Its write-back is then not
//! [timely](is_timely), and the merge refuses it if the other client has changed locked bytes.

use super::revalidate::Revalidator;
use crate::backoff::Backoff;
use crate::client::BoxFuture;
use crate::content::file::File;
use crate::content::file::pages::DROP_PAGES_MAX;
use crate::content::remote::system;
use crate::content::services::Services;
use crate::interrupt;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long after its start reads wait for a drop, which may in turn be waiting for their pages.
const READ_DELAY_MAX: Duration = Duration::from_millis(20);
/// How long after an acknowledgement, and at which intervals, reads wait for the change to end.
const CHANGE_MAX: Duration = Duration::from_secs(1);
const CHANGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// Implements [`ContentHooks::before_change`](crate::client::ContentHooks::before_change).
pub(crate) fn before_change(services: &Services, ino: Ino) -> Option<BoxFuture<'static, ()>> {
    drop_pages(services, services.files.find(ino)?, true)
}

/// Drops the pages of every file that may be mapped, because changes are no longer announced.
pub(crate) fn drop_all_pages(services: &Services) -> Vec<BoxFuture<'static, ()>> {
    services.files.all().into_iter().filter_map(|file| drop_pages(services, file, false)).collect()
}

fn drop_pages(
    services: &Services,
    file: Arc<File>,
    is_changing: bool,
) -> Option<BoxFuture<'static, ()>> {
    let is_current = is_current(services, &file);
    let mut state = file.lock();
    if state.read_writers == 0 || state.machine.writable().is_some() {
        return None;
    }
    state.delayed_acks.count += 1;
    state.delayed_acks.keep_current = is_current;
    state.delayed_acks.is_shared |= is_changing;
    state.delayed_acks.updated_at = Some(Instant::now());
    drop(state);
    file.changed.notify_waiters();
    // All of them, because further changes are not announced until there is a new promise.
    services.page_cache.invalidate_unchanged(&file, Range::ALL);
    Some(Box::pin(async move {
        let _ = timeout(DROP_PAGES_MAX, file.wait_for_unblocked_invalidations()).await;
        let mut state = file.lock();
        state.delayed_acks.count -= 1;
        state.delayed_acks.updated_at = Some(Instant::now());
        file.changed.notify_waiters();
    }))
}

/// Brings a file that may be mapped to its current version, before the kernel loads pages of it.
///
/// Errors: those of revalidating it.
pub(super) async fn before_load(
    services: &Services,
    revalidator: &Revalidator,
    file: &File,
) -> Result<()> {
    let age = || file.lock().delayed_acks.updated_at.map_or(Duration::MAX, |at| at.elapsed());
    let acknowledged = file.wait_until(|state| state.delayed_acks.count == 0);
    if timeout(READ_DELAY_MAX.saturating_sub(age()), acknowledged).await.is_err() {
        return Ok(());
    }
    let mut pause = Duration::ZERO;
    // In an outage the cached version is served, unless another client is known to change the file.
    let is_shared = || file.lock().delayed_acks.is_shared;
    while !is_current(services, file) && (is_shared() || !services.client.is_unreachable()) {
        if !pause.is_zero() {
            // The server grants no promise during a change, and none for a hot file.
            // The next change waits for a drop of these pages.
            let next = timeout(pause, file.wait_until(|state| state.delayed_acks.count > 0));
            if age() > CHANGE_MAX || interrupt::wait(next).await?.is_ok() {
                break;
            }
        }
        match revalidator.current(&system(), file.ino, true, 0).await {
            Ok(_) => pause = CHANGE_BACKOFF.after(pause),
            // A deleted file gets no new versions.
            Err(error) if matches!(error.code, Code::NotFound | Code::Stale) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether the stores in pages that the kernel writes back now precede all changes that they lack.
pub(crate) fn is_timely(services: &Services, file: &File, pages: Range) -> bool {
    is_current(services, file) && !file.outdated.overlaps(pages)
}

/// Whether no other client can have committed a newer version.
fn is_current(services: &Services, file: &File) -> bool {
    let promised = services.client.metadata.attr(file.ino).map(|attr| attr.content_ver);
    let has_session = services.client.session.lease_left().is_some();
    let state = file.lock();
    let is_held_back = state.delayed_acks.count > 0 && state.delayed_acks.keep_current;
    let is_promised = promised == Some(state.view.working.version());
    has_session && (is_promised || is_held_back || state.machine.writable().is_some())
}
