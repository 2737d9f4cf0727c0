//! Counters and latency histograms with one label. Label values are static, which bounds the number
//! of series.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// Upper bounds of the latency buckets in seconds, from a cached lookup to a stalled disk.
const BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// One counter for each value of a label.
#[derive(Debug)]
pub struct Counters(pub(crate) Series<Counter>);

impl Counters {
    /// Creates the counters. Those in `initial` are exported from the start, because `increase()`
    /// misses the first event of a series that appears with the value 1.
    pub fn new(label: &'static str, initial: &[&'static str]) -> Counters {
        let initial = initial.iter().map(|value| (*value, Counter::default()));
        let by_value = Arc::new(RwLock::new(initial.collect()));
        Counters(Series { label, kind: MetricType::Counter, by_value })
    }

    /// Counts one event.
    pub fn inc(&self, value: &'static str) {
        self.0.update(value, Counter::default, |counter| _ = counter.inc());
    }
}

/// One latency histogram for each value of the label `op`.
#[derive(Debug)]
pub struct Latencies(pub(crate) Series<Histogram>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Series { label: "op", kind: MetricType::Histogram, by_value: Arc::default() })
    }
}

impl Latencies {
    /// Records the duration of one operation.
    pub fn observe(&self, op: &'static str, took: Duration) {
        let seconds = took.as_secs_f64();
        self.0.update(op, || Histogram::new(BUCKETS), |histogram| histogram.observe(seconds));
    }
}

/// The series of one metric. Clones share them.
///
/// Not the library's `Family`, which is a hash map. A static one would draw a hash key only in the
/// first simulation of a process, so a replay would differ.
#[derive(Clone, Debug)]
pub(crate) struct Series<M> {
    label: &'static str,
    kind: MetricType,
    by_value: Arc<RwLock<BTreeMap<&'static str, M>>>,
}

impl<M> Series<M> {
    fn update(&self, value: &'static str, new: impl FnOnce() -> M, update: impl FnOnce(&M)) {
        let known = self.by_value.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(metric) = known.get(value) {
            return update(metric);
        }
        drop(known);
        let mut all = self.by_value.write().unwrap_or_else(PoisonError::into_inner);
        update(all.entry(value).or_insert_with(new));
    }
}

impl<M: EncodeMetric> EncodeMetric for Series<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for (value, metric) in &*self.by_value.read().unwrap_or_else(PoisonError::into_inner) {
            metric.encode(encoder.encode_family(&[(self.label, *value)])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        self.kind
    }
}
