//! How much file data a client has in flight (`docs/internals/design/window.md`).
//!
//! The window is twice what the link delivers during one request. While it limits the transfers,
//! it therefore doubles with each round trip, until the link is full and the rate stops rising.

use std::time::Duration;

/// Until a request of its class was measured, the window has at least this many bytes and requests.
const INITIAL_BYTES: u64 = 2 << 20;
const INITIAL_REQUESTS: u64 = 3;
/// The largest window in bytes.
pub const WINDOW_MAX: u64 = 128 << 20;
/// Bytes in flight at which a transfer waits even if it has no request in flight.
pub const MEMORY_MAX: u64 = 192 << 20;
/// Requests in the window.
const REQUESTS_MAX: usize = 64;
/// A shorter request counts as this many bytes.
const COST_MIN: u64 = 64 << 10;
/// The first request of a transfer never waits if it has at most this many bytes.
const URGENT_MAX: u64 = 256 << 10;
/// A longer request counts as this many bytes. It is also the HTTP/2 window of a client's streams.
pub const COST_MAX: u64 = 8 << 20;
/// Latency is measured separately for requests up to these costs.
const CLASSES: [u64; 3] = [512 << 10, 2 << 20, COST_MAX];
/// Covers the delays of scheduling.
const SLACK: Duration = Duration::from_millis(20);
/// A longer request has waited for something other than the distance.
const LATENCY_MAX: Duration = Duration::from_secs(1);
/// A lower rate replaces one that is older than this.
const RATE_TERM: Duration = Duration::from_secs(2);
/// After a longer pause, the link is measured again.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The requests in flight, and what the earlier ones have measured. Times count from any origin.
#[derive(Debug, Default)]
pub struct Window {
    in_flight: u64,
    requests: usize,
    /// The cost of all completed requests.
    delivered: u64,
    /// How often a request did not fit.
    refusals: u64,
    /// The highest recent rate in bytes per second, and when it was measured.
    rate: Option<(f64, Duration)>,
    /// The shortest duration of a request of each class.
    latency: [Option<Duration>; CLASSES.len()],
    last_end: Duration,
}

/// A request in flight.
#[derive(Debug)]
pub struct Request {
    bytes: u64,
    began: Duration,
    delivered: u64,
    refusals: u64,
}

fn cost(bytes: u64) -> u64 {
    bytes.clamp(COST_MIN, COST_MAX)
}

fn class(bytes: u64) -> usize {
    CLASSES.iter().filter(|most| cost(bytes) > **most).count()
}

impl Window {
    /// The size in bytes, for requests of `bytes`.
    pub fn size(&self, bytes: u64) -> u64 {
        let Some(((rate, _), latency)) = self.rate.zip(self.latency[class(bytes)]) else {
            return INITIAL_BYTES.max(INITIAL_REQUESTS * cost(bytes));
        };
        WINDOW_MAX.min((rate * (2 * latency + SLACK).as_secs_f64()) as u64)
    }

    /// The number of requests in flight.
    pub fn requests(&self) -> usize {
        self.requests
    }

    /// Whether the link is known to deliver this many bytes in this time.
    pub fn delivers(&self, now: Duration, bytes: u64, within: Duration) -> bool {
        let rate = self.rate.filter(|_| now.saturating_sub(self.last_end) <= IDLE_MAX);
        rate.is_some_and(|(rate, _)| bytes as f64 <= rate * within.as_secs_f64())
    }

    /// Admits a request if it fits. The first one of a transfer may exceed the window, so that the
    /// requests to a store that hangs stop no other transfer.
    pub fn begin(&mut self, now: Duration, bytes: u64, is_first: bool) -> Option<Request> {
        if self.requests == 0 && now.saturating_sub(self.last_end) > IDLE_MAX {
            (self.rate, self.latency) = Default::default();
        }
        let cost = cost(bytes);
        // One request is being prepared or stored while another is on the link.
        let fits = self.requests < REQUESTS_MAX && self.in_flight <= self.size(bytes) + cost;
        let is_urgent = is_first && (cost <= URGENT_MAX || self.in_flight + cost <= MEMORY_MAX);
        self.refusals += u64::from(!fits);
        if !fits && !is_urgent {
            return None;
        }
        (self.in_flight, self.requests) = (self.in_flight + cost, self.requests + 1);
        Some(Request { bytes, began: now, delivered: self.delivered, refusals: self.refusals })
    }

    /// Ends a request. Only one that `is_complete` measures the link.
    pub fn end(&mut self, now: Duration, request: Request, is_complete: bool) {
        self.in_flight -= cost(request.bytes);
        self.requests -= 1;
        self.last_end = now;
        if !is_complete {
            return;
        }
        self.delivered += request.bytes.max(COST_MIN);
        let took = now.saturating_sub(request.began).max(Duration::from_micros(1));
        let latency = &mut self.latency[class(request.bytes)];
        *latency = Some(took.min(latency.unwrap_or(LATENCY_MAX)));
        let measured = (self.delivered - request.delivered) as f64 / took.as_secs_f64();
        // A program that leaves the window empty has measured itself, not the link.
        let is_link = self.refusals != request.refusals || took > LATENCY_MAX;
        let is_replaced = |(rate, at): (f64, Duration)| {
            measured >= rate || is_link && now.saturating_sub(at) > RATE_TERM
        };
        if self.rate.is_none_or(is_replaced) {
            self.rate = Some((measured, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const MIB: u64 = 1 << 20;

    /// One transfer that always has requests, over a link that serves them in order.
    #[derive(Default)]
    struct Model {
        window: Window,
        now: Duration,
        free_at: Duration,
        queue: VecDeque<(Duration, Request)>,
    }

    impl Model {
        /// Returns the share of the link that is used for `seconds`.
        fn run(&mut self, rate: u64, trip_ms: u64, bytes: u64, seconds: u64) -> f64 {
            let (until, mut delivered) = (self.now + Duration::from_secs(seconds), 0);
            while self.now < until {
                while let Some(request) = self.window.begin(self.now, bytes, self.queue.is_empty())
                {
                    let busy = Duration::from_secs_f64(bytes as f64 / rate as f64);
                    self.free_at = self.free_at.max(self.now) + busy;
                    self.queue.push_back((self.free_at + Duration::from_millis(trip_ms), request));
                }
                let (done, request) = self.queue.pop_front().unwrap();
                self.now = self.now.max(done);
                self.window.end(self.now, request, true);
                delivered += bytes;
            }
            delivered as f64 / (rate * seconds) as f64
        }
    }

    #[test]
    fn window_fills_the_link_and_little_more() {
        for (rate, trip_ms, bytes) in [
            (110 * MIB, 40, 200 << 10),
            (110 * MIB, 40, 4 * MIB),
            (110 * MIB, 3, 2 * MIB),
            (1100 * MIB, 40, 2 * MIB),
            (10 * MIB, 300, 256 << 10),
        ] {
            let mut model = Model::default();
            let share = model.run(rate, trip_ms, bytes, 10);
            assert!(share > 0.9, "{share} of {rate} B/s at {trip_ms} ms");
            let most = rate * (2 * trip_ms + 20) / 1000 + 5 * bytes;
            assert!(model.window.in_flight <= most, "{:?} of {most}", model.window);
        }
    }

    #[test]
    fn window_follows_a_link_that_slows_down_and_recovers() {
        let (mut model, bytes) = (Model::default(), 256 << 10);
        model.run(100 * MIB, 40, bytes, 5);
        assert!(model.window.delivers(model.now, MIB, Duration::from_millis(20)));
        model.run(MIB / 10, 40, bytes, 300);
        assert_eq!(model.window.requests, 1);
        assert!(!model.window.delivers(model.now, MIB, Duration::from_secs(1)));
        model.run(100 * MIB, 40, bytes, 5);
        assert!(model.run(100 * MIB, 40, bytes, 5) > 0.9);
    }

    #[test]
    fn requests_that_hang_stop_no_other_transfer_and_memory_is_bounded() {
        let (mut window, now) = (Window::default(), Duration::ZERO);
        let mut admit = |bytes, is_first| window.begin(now, bytes, is_first);
        assert_eq!(std::iter::from_fn(|| admit(4 * MIB, false)).count(), 5);
        let others = std::iter::from_fn(|| admit(4 * MIB, true)).count() as u64;
        assert_eq!((5 + others) * 4 * MIB, MEMORY_MAX);
        assert!(admit(4096, true).is_some() && admit(4096, false).is_none());
    }

    #[test]
    fn slow_program_does_not_shrink_the_window_but_a_long_pause_resets_it() {
        let (mut window, ms) = (Window::default(), Duration::from_millis);
        let mut request = |at, bytes| {
            let request = window.begin(ms(at), bytes, true).unwrap();
            window.end(ms(at + 40), request, true);
            window.size(bytes)
        };
        assert_eq!([request(0, 4 * MIB), request(9000, 4096)], [10 * MIB; 2]);
        assert!(request(99_000, 4096) < MIB);
    }
}
