//! A progress bar for long transfers, shown only on a terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Shorter transfers show no bar.
const SHOWN_AFTER: Duration = Duration::from_secs(1);
const STYLE: &str =
    "{wide_bar} {percent}%  {bytes} of {total_bytes}, {binary_bytes_per_sec}, {eta} left";

/// A progress bar on stderr, shared by its clones. It is hidden if stderr is not a terminal.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
    shown: Arc<AtomicBool>,
}

impl Progress {
    /// A bar for this many bytes.
    pub fn with_total(bytes: u64) -> Progress {
        let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::hidden());
        let style = ProgressStyle::with_template(STYLE).expect("the template is valid");
        bar.set_style(style);
        Progress { bar, shown: Arc::default() }
    }

    /// Never shown.
    pub fn none() -> Progress {
        Progress { bar: ProgressBar::hidden(), shown: Arc::new(true.into()) }
    }

    /// Advances the bar.
    pub fn add(&self, bytes: u64) {
        let is_late = self.bar.elapsed() >= SHOWN_AFTER;
        if is_late && !self.shown.swap(true, Ordering::Relaxed) {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        self.bar.inc(bytes);
    }

    /// Starts to count a transfer that may have to be repeated.
    pub fn attempt(&self) -> Attempt {
        Attempt { progress: self.clone(), bytes: 0 }
    }

    /// Writes to stderr without garbling the bar.
    pub fn eprint(&self, text: &str) {
        // There is nowhere to report a failure to write to stderr.
        self.suspend(|| drop(std::io::stderr().write_all(text.as_bytes())));
    }

    /// Hides the bar while `write` uses the terminal.
    pub fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.bar.suspend(write)
    }

    /// Removes the bar.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}

/// The share of one attempt in a progress bar.
pub struct Attempt {
    progress: Progress,
    bytes: u64,
}

impl Attempt {
    /// Advances the bar.
    pub fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.progress.add(bytes);
    }

    /// Takes the bytes of a failed attempt off the bar.
    pub fn end(self, has_succeeded: bool) {
        if !has_succeeded {
            self.progress.bar.dec(self.bytes);
        }
    }
}
