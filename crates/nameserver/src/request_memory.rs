//! The memory budget for large gRPC requests.
//!
//! A call reserves the length of a large message before the message is read, and keeps the
//! reservation until the call ends or its next message begins. It never waits for the budget while
//! it has a reservation.
//!
//! The holder of a lock may need the budget to finish. So a call that waits for a lock moves its
//! reservation to a separate allowance, and is refused if that is full: its message is in memory
//! already, and it cannot wait anywhere else.

use dfs_core::limits::{LOCK_WAIT_MEMORY, MESSAGE_MAX, REQUEST_MEMORY, SMALL_MESSAGE_MAX};
use dfs_core::{Code, FsError, Result};
use dfs_proto::link::Link;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::futures::TaskLocalFuture;

/// The timeout for a sender that makes no progress.
const STALLED: Duration = Duration::from_secs(30);

tokio::task_local! {
    static CURRENT: Reservation;
}

/// The budget of a server, with one permit per byte. Clones share it.
#[derive(Clone)]
pub struct RequestMemory {
    active: Arc<Semaphore>,
    lock_waiters: Arc<Semaphore>,
}

impl Default for RequestMemory {
    fn default() -> RequestMemory {
        let [active, lock_waiters] = [REQUEST_MEMORY, LOCK_WAIT_MEMORY].map(Semaphore::new);
        RequestMemory { active: Arc::new(active), lock_waiters: Arc::new(lock_waiters) }
    }
}

/// The share of one call. It is returned when the last clone is dropped.
#[derive(Clone)]
pub struct Reservation(Arc<Share>);

struct Share {
    memory: RequestMemory,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    permit: Option<OwnedSemaphorePermit>,
    is_queued: bool,
    /// The call has waited for the budget since the last check for a stalled sender.
    was_queued: bool,
}

impl Reservation {
    /// An empty reservation.
    pub fn new(memory: RequestMemory) -> Reservation {
        Reservation(Arc::new(Share { memory, state: Mutex::default() }))
    }

    /// The reservation of the call that this task executes, if it executes one.
    pub fn current() -> Option<Reservation> {
        CURRENT.try_with(Reservation::clone).ok()
    }

    /// Makes this the current reservation while `call` runs.
    pub fn scope<F: Future>(self, call: F) -> TaskLocalFuture<Reservation, F> {
        CURRENT.scope(self, call)
    }

    /// Releases the previous message and waits, in order of arrival, for room for `len` bytes.
    /// Returns whether the message counts against the budget.
    pub async fn begin_message(&self, len: u32) -> bool {
        drop(self.take());
        // The decoder refuses a message that is too long without reading it.
        if !(SMALL_MESSAGE_MAX + 1..=MESSAGE_MAX).contains(&(len as usize)) {
            return false;
        }
        self.0.state.lock().is_queued = true;
        // The semaphore is never closed.
        let permit = self.0.memory.active.clone().acquire_many_owned(len).await.ok();
        *self.0.state.lock() = State { permit, is_queued: false, was_queued: true };
        true
    }

    /// Hands over the share of the last message, for work that continues after the next one.
    pub fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.0.state.lock().permit.take()
    }

    /// Whether the budget has delayed the call since this was last called.
    fn was_delayed(&self) -> bool {
        let mut state = self.0.state.lock();
        std::mem::take(&mut state.was_queued) || state.is_queued
    }
}

/// Must precede every wait for a lock or lease. Fails with `Busy` if too many large requests wait.
pub fn before_lock_wait() -> Result<()> {
    let Some(reservation) = Reservation::current() else { return Ok(()) };
    let (allowance, mut state) = (&reservation.0.memory.lock_waiters, reservation.0.state.lock());
    if let Some(permit) = &mut state.permit
        && !Arc::ptr_eq(permit.semaphore(), allowance)
    {
        let full = |_| FsError::new(Code::Busy, "too many large requests wait for locks");
        let bytes = permit.num_permits() as u32;
        *permit = allowance.clone().try_acquire_many_owned(bytes).map_err(full)?;
    }
    Ok(())
}

/// Waits for data from a sender. Fails with `Unavailable` if the sender stalls; a wait for the
/// budget is not the sender's fault and restarts the timeout.
pub async fn receive<T>(link: &Link, data: impl Future<Output = T>) -> Result<T> {
    let mut data = pin!(data);
    loop {
        if let Ok(data) = link.timeout(STALLED, &mut data).await {
            return Ok(data);
        }
        if !Reservation::current().is_some_and(|reservation| reservation.was_delayed()) {
            fail!(Unavailable, "the sender has stalled");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const LARGEST: u32 = MESSAGE_MAX as u32;

    /// Reservations that use up the budget.
    fn fill(memory: &RequestMemory) -> Vec<Reservation> {
        let reserve = |_| {
            let call = Reservation::new(memory.clone());
            assert_eq!(call.begin_message(LARGEST).now_or_never(), Some(true));
            call
        };
        (0..REQUEST_MEMORY / MESSAGE_MAX).map(reserve).collect()
    }

    #[test]
    fn full_budget_delays_only_large_messages() {
        let memory = RequestMemory::default();
        let (mut others, call) = (fill(&memory), Reservation::new(memory));
        assert_eq!(call.begin_message(SMALL_MESSAGE_MAX as u32).now_or_never(), Some(false));
        let mut large = pin!(call.begin_message(LARGEST));
        assert_eq!(large.as_mut().now_or_never(), None);
        others.pop();
        assert_eq!(large.now_or_never(), Some(true));
        assert_eq!(call.begin_message(LARGEST).now_or_never(), Some(true));
    }

    #[test]
    fn lock_waiters_leave_the_budget_and_are_bounded() {
        let memory = RequestMemory::default();
        let wait = |call: &Reservation| CURRENT.sync_scope(call.clone(), before_lock_wait);
        let waiters = fill(&memory);
        assert!(waiters.iter().chain(&waiters).all(|call| wait(call).is_ok()));
        assert_eq!(wait(&fill(&memory)[0]).unwrap_err().code, Code::Busy);
        assert!(wait(&Reservation::new(memory)).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_the_budget_is_not_a_stalled_sender() {
        let (memory, link) = (RequestMemory::default(), Link::default());
        let (others, call) = (fill(&memory), Reservation::new(memory));
        let mut delayed = pin!(call.clone().scope(receive(&link, call.begin_message(LARGEST))));
        assert!(tokio::time::timeout(STALLED * 10, &mut delayed).await.is_err());
        drop(others);
        assert!(delayed.await.unwrap());
        let stalled = call.clone().scope(receive(&link, std::future::pending::<()>())).await;
        assert_eq!(stalled.unwrap_err().code, Code::Unavailable);
    }
}
