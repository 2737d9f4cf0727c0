//! Decides when a request has timed out.
//!
//! The bytes of a download are seen when they arrive. Those of an upload disappear into socket
//! buffers and relays, and only the reply shows that they have arrived. An upload therefore gets the
//! time that they need on a very slow link, as long as the server answers other requests.

use std::time::Duration;

/// Time is counted in ticks, so that a suspension of this process is not blamed on the server.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// The silence after which a request fails.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
/// The server may be silent this many times as long during an upload, which delays all requests.
const UPLOAD_FACTOR: u32 = 3;
/// A listing may take this long while the server answers other requests.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
const LISTING_DOUBLINGS_MAX: u32 = 4;
pub(super) const GROWING_LISTING_TIMEOUTS: std::ops::Range<Duration> =
    LISTING_TIMEOUT..LISTING_TIMEOUT.saturating_mul(1 << LISTING_DOUBLINGS_MAX);
/// The interval of probes while the server is silent.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The bytes per tick that all uploads together are assumed to deliver: 128 kbit/s.
const RATE_MIN: u64 = 16 << 10;
/// Uploads that finish show a faster link. The others are assumed to be this many times slower.
const UNFAIRNESS: u64 = 8;
const DOUBLINGS_MAX: u32 = 3;
const HALVINGS_MAX: u32 = 5;

/// Relaxes the limits after a timeout, for a link that is even slower than assumed.
#[derive(Clone, Copy, Default)]
pub(super) struct Backoff {
    /// Of the timeout, after the whole server was silent.
    doublings: u32,
    /// Of the assumed rate, after an upload was overdue.
    halvings: u32,
    /// Of the time for a listing. They stay, because the listings of other prefixes are quick.
    listing_doublings: u32,
    /// The most bytes that one of those requests had sent.
    sent: u64,
}

impl Backoff {
    /// Notes a timeout. Requests that began with the same `earlier` value count only once.
    pub(super) fn raise(&mut self, earlier: Backoff, sent: u64, is_outage: bool) {
        if is_outage {
            self.doublings = self.doublings.max(DOUBLINGS_MAX.min(earlier.doublings + 1));
        } else if sent > RATE_MIN {
            self.halvings = self.halvings.max(HALVINGS_MAX.min(earlier.halvings + 1));
        }
        self.sent = self.sent.max(sent);
    }

    /// Notes that a listing has timed out while the server answered other requests.
    pub(super) fn raise_for_listings(&mut self, earlier: Backoff) {
        let doublings = LISTING_DOUBLINGS_MAX.min(earlier.listing_doublings + 1);
        self.listing_doublings = self.listing_doublings.max(doublings);
    }

    /// Notes a success. That of a much smaller request says nothing about the one that timed out.
    pub(super) fn lower(&mut self, sent: u64, longest_silence: Duration) {
        if sent >= self.sent / 2 && longest_silence < self.timeout() / 8 {
            self.doublings = self.doublings.saturating_sub(1);
            self.halvings = self.halvings.saturating_sub(1);
            if self.doublings + self.halvings == 0 {
                self.sent = 0;
            }
        }
    }

    fn timeout(self) -> Duration {
        TIMEOUT * (1 << self.doublings)
    }
}

/// The state of a request and its link at one tick. The counters only rise.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    /// Bytes that the request has handed to its connection.
    pub(super) sent: u64,
    /// Since the last tick, it has waited for the rate limit, or it or an earlier request has
    /// received data.
    pub(super) is_active: bool,
    /// Counts everything that has arrived from the server since it began.
    pub(super) replies: u64,
    /// The bytes of all uploads that have finished since it began.
    pub(super) confirmed: u64,
    /// The uploads in flight.
    pub(super) uploads: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Wait,
    /// Test whether the server answers another request.
    Probe,
    TimedOut {
        is_outage: bool,
    },
}

/// How long one request and its server have been silent.
#[derive(Default)]
pub(super) struct Silence {
    backoff: Backoff,
    is_listing: bool,
    last: Sample,
    /// Bytes that were sent and may still be on their way.
    buffered: u64,
    request: Duration,
    server: Duration,
    /// The part of `request` after the buffered bytes must have arrived.
    overdue: Duration,
    longest: Duration,
}

impl Silence {
    pub(super) fn new(backoff: Backoff, is_listing: bool) -> Silence {
        Silence { backoff, is_listing, ..Silence::default() }
    }

    pub(super) fn current(&self) -> Duration {
        self.request
    }

    pub(super) fn longest(&self) -> Duration {
        self.longest
    }

    pub(super) fn tick(&mut self, now: Sample) -> Verdict {
        let last = std::mem::replace(&mut self.last, now);
        let delivered = RATE_MIN.max((now.confirmed - last.confirmed) / UNFAIRNESS);
        let share = (delivered >> self.backoff.halvings).div_ceil(now.uploads.max(1));
        self.buffered = (self.buffered + now.sent - last.sent).saturating_sub(share);
        let has_moved = now.is_active || now.sent > last.sent;
        let count = |time, is_reset| if is_reset { Duration::ZERO } else { time + TICK };
        self.request = count(self.request, has_moved);
        self.server = count(self.server, has_moved || now.replies > last.replies);
        self.overdue = count(self.overdue, has_moved || self.buffered > 0);
        self.longest = self.longest.max(self.request);
        let timeout = self.backoff.timeout();
        let is_outage = self.server >= timeout * if self.buffered > 0 { UPLOAD_FACTOR } else { 1 };
        let listing_timeout = LISTING_TIMEOUT * (1 << self.backoff.listing_doublings);
        if is_outage || self.overdue >= if self.is_listing { listing_timeout } else { timeout } {
            return Verdict::TimedOut { is_outage };
        }
        let is_due = self.server.as_secs().is_multiple_of(PROBE_INTERVAL.as_secs());
        if is_due && !self.server.is_zero() { Verdict::Probe } else { Verdict::Wait }
    }
}
