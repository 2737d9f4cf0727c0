//! Prometheus metrics for the server and the mount: instruments that record events, and the page
//! that a scrape returns. Each program declares its metric names in its own `metrics.rs`.

mod instruments;
mod page;
mod text;

pub use instruments::{Counters, Latencies};
pub use page::Page;
pub use text::CONTENT_TYPE;
