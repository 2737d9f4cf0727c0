//! `dfs sync DIR` as a part of another program, the simulator.

use crate::host::Host;
use crate::state::dir::StateDir;
use crate::state::report::{Decision, Report};
use crate::{Options, run};
use dfs_paths::address::Source;
use std::path::Path;
use std::sync::Arc;

/// Synchronizes a directory with `/` on the server that its host dials.
pub struct Daemon(StateDir);

impl Daemon {
    /// A daemon for `dir` that keeps its journal in `state`.
    pub fn new(dir: &Path, state: &Path, host: Arc<dyn Host>) -> Daemon {
        Daemon(StateDir { dir: dir.to_owned(), path: state.to_owned(), host })
    }

    /// Runs until an error occurs, and returns its message.
    pub async fn run(&self) -> String {
        let source = Source { server: String::new(), here: Vec::new() };
        let options =
            Options { keep_days: u32::MAX, keep_size: Some(u64::MAX), ..Options::default() };
        let result = Box::pin(run::synchronize(&self.0, &source, &options)).await;
        result.err().map(|failure| failure.text()).unwrap_or_default()
    }

    /// The lines of `dfs sync --status`.
    pub fn status(&self) -> Option<String> {
        let (line, details, _) = Report::read(&self.0.path)?;
        Some([line].into_iter().chain(details).collect::<Vec<_>>().join("\n"))
    }

    /// As `dfs sync --confirm`. The error is its message.
    pub fn confirm(&self) -> Result<(), String> {
        self.0.answer(Decision::Confirm).map_err(|failure| failure.text())
    }
}
