//! Builds the reply to one scrape.

use crate::{Counters, Latencies, text};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

type Labels = Vec<(&'static str, String)>;

/// The metrics of one scrape. A name includes its unit; a counter gets the suffix `_total`.
#[derive(Debug)]
pub struct Page(Registry);

impl Page {
    /// An empty page whose names start with `prefix` and an underscore.
    pub fn new(prefix: &str) -> Page {
        Page(Registry::with_prefix(prefix))
    }

    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.0.register(name, help, ConstGauge::new(saturated(value)));
    }

    /// Adds a gauge with a fractional value.
    pub fn ratio(&mut self, name: &str, help: &str, value: f64) {
        self.0.register(name, help, ConstGauge::new(value));
    }

    /// Adds one gauge for each value of `label`.
    pub fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'a str, u64)>,
    ) {
        let family = Family::<Labels, Gauge>::default();
        for (key, value) in values {
            family.get_or_create(&vec![(label, key.to_owned())]).set(saturated(value));
        }
        self.0.register(name, help, family);
    }

    /// Adds a counter that is maintained elsewhere.
    pub fn total(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    /// Adds one such counter for each combination of values of `labels`.
    pub fn totals<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
        values: impl IntoIterator<Item = ([&'a str; N], u64)>,
    ) {
        let family = Family::<Labels, Counter>::default();
        for (keys, value) in values {
            let labels = labels.into_iter().zip(keys.map(str::to_owned)).collect();
            family.get_or_create(&labels).inc_by(value);
        }
        self.0.register(name, help, family);
    }

    /// Adds one counter of seconds for each value of `label`.
    pub fn times(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: &[(&str, Duration)],
    ) {
        let family = Family::<Labels, Counter<f64, AtomicU64>>::default();
        for (key, time) in values {
            family.get_or_create(&vec![(label, (*key).to_owned())]).inc_by(time.as_secs_f64());
        }
        self.0.register(name, help, family);
    }

    /// Adds the current values of `counters`.
    pub fn counters(&mut self, name: &str, help: &str, counters: &Counters) {
        self.0.register(name, help, counters.0.clone());
    }

    /// Adds the current histograms of `latencies`.
    pub fn latencies(&mut self, name: &str, help: &str, latencies: &Latencies) {
        self.0.register(name, help, latencies.0.clone());
    }

    /// The page in the format of [`CONTENT_TYPE`](crate::CONTENT_TYPE).
    pub fn text(&self) -> String {
        text::render(&self.0)
    }
}

fn saturated(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_the_classic_text_format() {
        let mut page = Page::new("dfs");
        page.counters("errors", "Faults", &Counters::new("code", &["io"]));
        page.gauges("free_bytes", "Space", "store", [("a\"b", u64::MAX)]);
        let wanted = "# HELP dfs_errors_total Faults.\n\
                      # TYPE dfs_errors_total counter\n\
                      dfs_errors_total{code=\"io\"} 0\n\
                      # HELP dfs_free_bytes Space.\n\
                      # TYPE dfs_free_bytes gauge\n\
                      dfs_free_bytes{store=\"a\\\"b\"} 9223372036854775807\n";
        assert_eq!(page.text(), wanted);
    }
}
