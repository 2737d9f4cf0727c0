//! The client's counters and call latencies. Reading a counter is lock-free.

use crate::transport::Verb;
use dfs_metrics::Latencies;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// All counters of one client.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Calls sent, including retries, by [`Verb`].
    rpcs: VerbCounters,
    /// Calls sent again after a failure or a request to wait.
    pub repeats: Counter,
    /// Metadata cache hits.
    pub hits: Counter,
    /// Metadata cache misses.
    pub misses: Counter,
    /// Invalidations received that must be acknowledged.
    pub pushes: Counter,
    /// Acknowledgements sent.
    pub acks: Counter,
    /// Times the session lease ran out.
    pub lapses: Counter,
    /// Sessions established, the first included.
    pub sessions: Counter,
    /// Opens for reading of a file whose data was completely cached. Reads cannot be counted,
    /// because the kernel serves most of them itself.
    pub data_hits: Counter,
    /// Opens for reading of any other file that is not empty.
    pub data_misses: Counter,
    /// Bytes of requests and of uploaded objects.
    pub sent_bytes: Counter,
    /// Bytes of replies and of downloaded objects.
    pub received_bytes: Counter,
    /// The duration of each attempt of a call.
    pub latencies: Latencies,
}

/// One counter for each [`Verb`].
#[derive(Debug)]
struct VerbCounters(Vec<Counter>);

impl Default for VerbCounters {
    fn default() -> VerbCounters {
        VerbCounters(Verb::ALL.iter().map(|_| Counter::default()).collect())
    }
}

impl Metrics {
    /// Counts a call that is sent now.
    pub fn sent(&self, verb: Verb) {
        self.rpcs.0[verb as usize].inc();
    }

    /// Records the duration of an attempt that ends now.
    pub(crate) fn ended(&self, verb: Verb, begun: Instant) {
        self.latencies.observe(verb.name(), begun.elapsed());
    }

    /// Counts the bytes of a reply.
    pub(crate) fn received(&self, reply: &impl prost::Message) {
        self.received_bytes.add(reply.encoded_len() as u64);
    }

    /// Calls sent so far, without those never used.
    pub fn rpcs(&self) -> BTreeMap<&'static str, u64> {
        let all = Verb::ALL.iter().map(|verb| (verb.name(), self.rpcs.0[*verb as usize].get()));
        all.filter(|(_, n)| *n > 0).collect()
    }

    /// The counters of calls, metadata and sessions with their names; calls as `rpc.<verb>`.
    pub fn snapshot(&self) -> BTreeMap<String, u64> {
        let mut all: BTreeMap<String, u64> =
            self.rpcs().into_iter().map(|(verb, n)| (format!("rpc.{verb}"), n)).collect();
        let rest = [
            ("repeats", &self.repeats),
            ("hits", &self.hits),
            ("misses", &self.misses),
            ("pushes", &self.pushes),
            ("acks", &self.acks),
            ("lapses", &self.lapses),
            ("sessions", &self.sessions),
        ];
        all.extend(rest.map(|(name, counter)| (name.to_string(), counter.get())));
        all
    }
}
