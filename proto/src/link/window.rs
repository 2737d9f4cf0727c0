//! A bound on unacknowledged data that keeps a transfer from filling the queue of a slow link.
//!
//! TCP fills whatever buffer a router has. Lease renewals use another connection, but wait in the
//! same buffer. The window is what the link delivers in one second plus a round trip.

use super::socket::Counters;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(1);
/// Bytes, before anything was measured. The window then doubles with each round trip.
const INITIAL: u64 = 32 * 1024;
const MIN: u64 = 8 * 1024;

/// The estimate of one connection.
#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    /// When the current period began, and the counters then.
    began: Option<(Duration, Counters)>,
}

impl Window {
    pub fn new() -> Window {
        Window { size: INITIAL, began: None }
    }

    /// The bytes that may be written at the time `now`.
    pub fn credit(&mut self, now: Duration, counters: Counters) -> u64 {
        let (began, first) = *self.began.get_or_insert((now, counters));
        let (elapsed, delivered) = (now - began, counters.acknowledged - first.acknowledged);
        if elapsed < PERIOD {
            self.size = self.size.max(delivered);
        } else {
            let periods = (PERIOD + counters.round_trip).div_duration_f64(elapsed);
            let measured = ((delivered as f64 * periods) as u64).max(MIN);
            // A sender that paused has measured itself, not the link.
            let was_busy = first.backlog > 0 && counters.backlog > 0 && elapsed < PERIOD * 3;
            self.size = if was_busy { measured } else { self.size.max(measured) };
            self.began = Some((now, counters));
        }
        self.size.saturating_sub(counters.backlog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// A sender that always has data, and a link without propagation delay.
    struct Model(Window, Duration, Counters);

    impl Model {
        /// Returns the bytes delivered in `seconds`, and the longest queue.
        fn run(&mut self, rate: u64, seconds: u32) -> (u64, u64) {
            let Model(window, now, counters) = self;
            let (before, mut longest) = (counters.acknowledged, 0);
            for _ in 0..seconds * 100 {
                counters.backlog += window.credit(*now, *counters);
                longest = longest.max(counters.backlog);
                let delivered = counters.backlog.min(rate / 100);
                counters.backlog -= delivered;
                counters.acknowledged += delivered;
                *now += STEP;
            }
            (counters.acknowledged - before, longest)
        }
    }

    #[test]
    fn window_follows_the_link_and_keeps_it_busy() {
        const SLOW: u64 = 16_000;
        const FAST: u64 = 100_000_000;
        let mut model = Model(Window::new(), Duration::ZERO, Counters::default());
        assert_eq!(model.run(SLOW, 5), (5 * SLOW, INITIAL));
        let (delivered, longest) = model.run(SLOW, 60);
        assert!(delivered == 60 * SLOW && longest <= SLOW + SLOW / 10, "{delivered} {longest}");
        assert!(model.run(FAST, 1).0 > FAST * 8 / 10);
        model.run(0, 5);
        assert!(model.run(FAST, 2).0 > FAST * 18 / 10, "an outage keeps the window small");
    }
}
