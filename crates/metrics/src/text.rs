//! The classic Prometheus text format, which every scraper reads.

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::registry::Registry;

/// The media type of [`Page::text`](crate::Page::text).
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders a registry without units. The library writes OpenMetrics, in which the `HELP` and `TYPE`
/// lines of a counter lack the suffix `_total`; a classic parser would miss its type.
pub(crate) fn render(registry: &Registry) -> String {
    let mut open_metrics = String::new();
    // Writing into a String cannot fail.
    let _ = encode_registry(&mut open_metrics, registry);
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        let counter = |line: &&str| line.starts_with("# TYPE ") && line.ends_with(" counter\n");
        let help = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' '));
        match help {
            Some((name, help)) if lines.next_if(counter).is_some() => {
                text += &format!("# HELP {name}_total {help}# TYPE {name}_total counter\n");
            }
            _ => text += line,
        }
    }
    text
}
