//! What a backend reports about a request in flight. It finds the request's [`Progress`] in a
//! task-local variable, because the S3 library passes nothing from a call to its HTTP client.

use super::rate::RateLimit;
use super::silence::Sample;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Option<Progress>;
}

/// The requests in flight on one link.
#[derive(Default)]
pub(super) struct Activity {
    /// By their numbers, which rise.
    requests: BTreeMap<u64, Request>,
    begun: u64,
    replies: u64,
    confirmed: u64,
}

#[derive(Default)]
struct Request {
    sent: u64,
    /// The value of `replies` after it last received data, and at its last sample.
    received_at: u64,
    sampled_at: u64,
    paused_until: Option<Instant>,
}

/// The counters of one attempt. Reports after its end are ignored.
#[derive(Clone)]
pub(crate) struct Progress {
    activity: Arc<Mutex<Activity>>,
    number: u64,
    /// The link's counters when it began.
    replies: u64,
    confirmed: u64,
    rate_limit: Option<RateLimit>,
}

/// Ends the attempt when it is dropped.
pub(super) struct Registration(Progress);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.activity.lock().requests.remove(&self.0.number);
    }
}

/// Lets `work` report to the current request from another task.
#[cfg(feature = "s3")]
pub(crate) fn inherit<Work: Future>(work: Work) -> impl Future<Output = Work::Output> {
    CURRENT.scope(Progress::current(), work)
}

impl Progress {
    pub(super) fn begin(
        activity: &Arc<Mutex<Activity>>,
        rate_limit: Option<RateLimit>,
    ) -> (Progress, Registration) {
        let mut link = activity.lock();
        link.begun += 1;
        let (number, replies, confirmed) = (link.begun, link.replies, link.confirmed);
        link.requests.insert(number, Request { sampled_at: replies, ..Request::default() });
        let activity = activity.clone();
        let progress = Progress { activity, number, replies, confirmed, rate_limit };
        (progress.clone(), Registration(progress))
    }

    pub(super) fn scope<Work: Future>(&self, work: Work) -> impl Future<Output = Work::Output> {
        CURRENT.scope(Some(self.clone()), work)
    }

    /// Notes that the server has answered another request.
    pub(super) fn note_reply(&self) {
        self.activity.lock().replies += 1;
    }

    /// Notes that the request has succeeded.
    pub(super) fn confirm(&self) {
        let sent = self.sent_bytes();
        let mut link = self.activity.lock();
        link.replies += 1;
        link.confirmed += sent;
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.update(|request| request.sent)
    }

    pub(super) fn sample(&self) -> Sample {
        let mut link = self.activity.lock();
        let (replies, confirmed) = (link.replies, link.confirmed);
        let uploads = link.requests.values().filter(|request| request.sent > 0).count() as u64;
        // A request may wait behind earlier ones. Later ones must not keep it alive for ever.
        let received_at = link.requests.range(..=self.number).map(|(_, it)| it.received_at).max();
        let Some(request) = link.requests.get_mut(&self.number) else { return Sample::default() };
        let has_received = received_at > Some(std::mem::replace(&mut request.sampled_at, replies));
        let is_paused = request.paused_until.is_some_and(|until| until > Instant::now());
        Sample {
            sent: request.sent,
            is_active: has_received || is_paused,
            replies: replies - self.replies,
            confirmed: confirmed - self.confirmed,
            uploads,
        }
    }

    fn update<T: Default>(&self, change: impl FnOnce(&mut Request) -> T) -> T {
        self.activity.lock().requests.get_mut(&self.number).map(change).unwrap_or_default()
    }
}

/// The reports of a backend.
#[cfg_attr(not(feature = "s3"), allow(dead_code))]
impl Progress {
    /// That of the request that this task runs.
    pub(crate) fn current() -> Option<Progress> {
        CURRENT.try_with(Option::clone).ok().flatten()
    }

    /// Notes bytes that were handed to the connection.
    pub(crate) fn sent(&self, bytes: u64) {
        self.update(|request| request.sent += bytes);
    }

    /// Notes that a part of the reply has arrived.
    pub(crate) fn received(&self) {
        let mut link = self.activity.lock();
        link.replies += 1;
        let replies = link.replies;
        if let Some(request) = link.requests.get_mut(&self.number) {
            request.received_at = replies;
        }
    }

    /// The most bytes to pass on at once.
    pub(crate) fn chunk_len(&self) -> usize {
        self.rate_limit.as_ref().map_or(RateLimit::CHUNK_MAX, RateLimit::chunk_len)
    }

    /// The time until which the rate limit delays `bytes`. The delay is not silence.
    pub(crate) fn pace(&self, bytes: u64) -> Option<Instant> {
        let until = self.rate_limit.as_ref()?.reserve(bytes);
        self.update(|request| request.paused_until = Some(until));
        Some(until)
    }
}
