//! How far a transfer is, on a terminal, once it takes longer than a moment.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Transfers that are done by then show nothing.
const SHOWN_AFTER: Duration = Duration::from_secs(1);
const STYLE: &str =
    "{wide_bar} {percent}%  {bytes} of {total_bytes}, {binary_bytes_per_sec}, {eta} left";

/// A bar on stderr; clones are the same bar. Shows nothing if stderr is no terminal.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
    shown: Arc<AtomicBool>,
}

impl Progress {
    /// Over so many bytes.
    pub fn over(bytes: u64) -> Progress {
        let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::hidden());
        let style = ProgressStyle::with_template(STYLE).expect("the template is right");
        bar.set_style(style);
        Progress { bar, shown: Arc::default() }
    }

    /// Never shown.
    pub fn none() -> Progress {
        Progress { bar: ProgressBar::hidden(), shown: Arc::new(true.into()) }
    }

    /// So many bytes more are done.
    pub fn add(&self, bytes: u64) {
        let is_late = self.bar.elapsed() >= SHOWN_AFTER;
        if is_late && !self.shown.swap(true, Ordering::Relaxed) {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        self.bar.inc(bytes);
    }

    /// Writes to stderr without damage to the bar.
    pub fn say(&self, text: &str) {
        // Nobody can be told that stderr is gone.
        self.aside(|| drop(std::io::stderr().write_all(text.as_bytes())));
    }

    /// Does something that writes to the terminal, without damage to the bar.
    pub fn aside<T>(&self, write: impl FnOnce() -> T) -> T {
        self.bar.suspend(write)
    }

    /// Takes the bar away.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}
