//! Stops the requests of a mount that must end while programs still use it.
//!
//! A write that is acknowledged after the last commit would stay in the cache. After a reboot, it
//! would need manual recovery.

use super::waitlist::WaitList;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Longest wait for requests that no interrupt ends, such as the write-back of a page.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// Interval between checks during that wait.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// Admits requests until it is closed.
pub(crate) struct Gate {
    waits: Arc<WaitList>,
    is_closed: AtomicBool,
    running: AtomicUsize,
}

/// An admitted request, until it has been answered.
pub(crate) struct Admitted(Arc<Gate>);

impl Gate {
    /// An open gate for the requests that wait on this list.
    pub(crate) fn new(waits: Arc<WaitList>) -> Arc<Gate> {
        Arc::new(Gate { waits, is_closed: AtomicBool::new(false), running: AtomicUsize::new(0) })
    }

    /// Admits a request, unless the gate is closed.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<Admitted> {
        // It is counted first, so that `close` cannot miss it.
        self.running.fetch_add(1, SeqCst);
        let admitted = Admitted(self.clone());
        (!self.is_closed.load(SeqCst)).then_some(admitted)
    }

    /// Refuses further requests, interrupts those that wait, and waits until all have ended.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        let began = Instant::now();
        while let requests @ 1.. = self.running.load(SeqCst) {
            if began.elapsed() >= DRAIN_MAX {
                tracing::warn!(requests, "the mount ends before all requests are answered");
                return;
            }
            // An admitted request can begin to wait at any time, so one round would miss it.
            self.waits.interrupt_callers();
            std::thread::sleep(DRAIN_INTERVAL);
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::waitlist::WaitingRequest;
    use dfs_client::interrupt::{self, Interrupt};
    use dfs_core::{Code, Ino};

    #[test]
    fn closing_ends_waiting_requests_and_refuses_new_ones() {
        let waits = Arc::new(WaitList::start().unwrap());
        let (gate, interrupt) = (Gate::new(waits.clone()), Interrupt::default());
        let admitted = gate.admit().unwrap();
        let _listed = waits.add(WaitingRequest::new(1, "setlk", Ino::ROOT, 1, interrupt.clone()));
        let request = std::thread::spawn(move || {
            let _admitted = admitted;
            let work = async { interrupt::wait(std::future::pending::<()>()).await };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(interrupt::scope(interrupt, work))
        });
        gate.close();
        assert!(gate.admit().is_none());
        assert_eq!(gate.running.load(SeqCst), 0);
        assert_eq!(request.join().unwrap().unwrap_err().code, Code::Interrupted);
    }
}
