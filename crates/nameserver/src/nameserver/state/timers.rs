//! The timer task of the state machines. It ticks while they are active, else at the next deadline.

use super::State;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The tick interval while the machines are active; far shorter than any of their deadlines.
const TICK: Duration = Duration::from_millis(20);
/// Maximum sleep, because the timer clock does not advance while the host is suspended.
const REST_MAX: Duration = Duration::from_secs(10);
/// The interval between checks whether removed files can be freed, while there are any.
const ORPHAN_CHECK: Duration = Duration::from_secs(1);

impl State {
    /// Runs the timers until the server is dropped.
    pub async fn run_timers(self: Arc<Self>) {
        let (me, rest) = (Arc::downgrade(&self), self.rest.clone());
        drop(self);
        let mut checked = Instant::now();
        sleep(TICK).await;
        loop {
            let Some(this) = me.upgrade() else { return };
            if checked.elapsed() >= ORPHAN_CHECK {
                // Renewals do the same, but a server without mounts receives none.
                checked = Instant::now();
                this.lock().after_contact(this.clock.now());
            }
            let pause = this.fire_timers();
            drop(this);
            match timeout(pause.max(TICK), rest.woken()).await {
                Ok(()) => sleep(TICK).await,
                Err(_) => rest.clear_idle(),
            }
        }
    }

    /// Fires the expired timers. Returns the time until the next, assuming no new activity.
    fn fire_timers(&self) -> Duration {
        self.tick();
        let now = self.clock.now();
        let (next, longest) = {
            let machines = self.inspect();
            self.rest.set_idle();
            let is_settling = machines.hub.has_unsettled_orphans(now);
            (machines.next_deadline(), if is_settling { ORPHAN_CHECK } else { REST_MAX })
        };
        if self.pending().is_waiting() {
            return Duration::ZERO;
        }
        next.map_or(longest, |at| at.since(now)).min(longest)
    }
}
