//! The [`Window`] that all transfers of a client share.

use dfs_core::window::{Request, Window};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

/// The window of a client. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedWindow(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    window: Mutex<Window>,
    origin: Instant,
    /// Notified when a request ends.
    ended: Notify,
}

impl Default for Shared {
    fn default() -> Shared {
        Shared { window: Mutex::default(), origin: Instant::now(), ended: Notify::new() }
    }
}

/// The requests of one file or one call, of which one may always be in flight.
#[derive(Debug)]
pub struct Transfer {
    window: SharedWindow,
    /// Each of its slots has a clone.
    slots: Arc<()>,
}

/// The place of a request in the window, until it is dropped.
#[derive(Debug)]
pub struct Slot {
    window: SharedWindow,
    request: Option<Request>,
    transfer: Option<Arc<()>>,
    is_complete: bool,
}

impl SharedWindow {
    fn lock(&self) -> (MutexGuard<'_, Window>, Duration) {
        (self.0.window.lock().unwrap_or_else(PoisonError::into_inner), self.0.origin.elapsed())
    }

    /// See [`Window::size`].
    pub fn size(&self, bytes: u64) -> u64 {
        self.lock().0.size(bytes)
    }

    /// See [`Window::requests`].
    pub fn requests(&self) -> usize {
        self.lock().0.requests()
    }

    /// See [`Window::delivers`].
    pub fn delivers(&self, bytes: u64, within: Duration) -> bool {
        let (window, now) = self.lock();
        window.delivers(now, bytes, within)
    }

    /// Starts a transfer.
    pub fn transfer(&self) -> Transfer {
        Transfer { window: self.clone(), slots: Arc::default() }
    }

    /// A slot for a request that nothing waits for, if the window has room.
    pub fn try_slot(&self, bytes: u64) -> Option<Slot> {
        self.begin(bytes, None)
    }

    fn begin(&self, bytes: u64, transfer: Option<&Arc<()>>) -> Option<Slot> {
        let (mut window, now) = self.lock();
        let is_first = transfer.is_some_and(|slots| Arc::strong_count(slots) == 1);
        let request = Some(window.begin(now, bytes, is_first)?);
        Some(Slot {
            window: self.clone(),
            request,
            transfer: transfer.cloned(),
            is_complete: false,
        })
    }
}

impl Transfer {
    /// A slot for a request of `bytes`, if there is room.
    pub fn try_slot(&self, bytes: u64) -> Option<Slot> {
        self.window.begin(bytes, Some(&self.slots))
    }

    /// Waits for room. The earlier slots must be dropped without the caller's help.
    pub async fn slot(&self, bytes: u64) -> Slot {
        loop {
            let mut ended = pin!(self.window.0.ended.notified());
            ended.as_mut().enable();
            if let Some(slot) = self.try_slot(bytes) {
                return slot;
            }
            ended.await;
        }
    }

    /// Like [`slot`](Transfer::slot). Meanwhile, `ended` gets each result of the `running` requests,
    /// and its first error ends the wait.
    pub async fn slot_beside<T: 'static, E>(
        &self,
        bytes: u64,
        running: &mut JoinSet<T>,
        mut ended: impl FnMut(Result<T, JoinError>) -> Result<(), E>,
    ) -> Result<Slot, E> {
        loop {
            tokio::select! {
                biased;
                Some(result) = running.join_next() => ended(result)?,
                slot = self.slot(bytes) => return Ok(slot),
            }
        }
    }
}

impl Slot {
    /// Ends a request that has succeeded.
    pub fn complete(mut self) {
        self.is_complete = true;
    }

    /// Ends the request with its result. A success measures the link.
    pub fn end<T, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        self.is_complete = result.is_ok();
        result
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (mut window, now) = self.window.lock();
        self.request.take().into_iter().for_each(|it| window.end(now, it, self.is_complete));
        self.transfer = None;
        drop(window);
        self.window.0.ended.notify_waiters();
    }
}

#[tokio::test]
async fn transfer_waits_for_room_unless_it_has_nothing_in_flight() {
    const OBJECT: u64 = 4 << 20;
    let window = SharedWindow::default();
    let (hung, transfer) = (window.transfer(), window.transfer());
    let _hung = Vec::from_iter(std::iter::from_fn(|| hung.try_slot(OBJECT)));
    let first = transfer.slot(OBJECT).await;
    assert!(transfer.try_slot(OBJECT).is_none() && window.try_slot(OBJECT).is_none());
    tokio::join!(biased; transfer.slot(OBJECT), async { drop(first) });
}
