//! The log of deletions and other events that a user may need to reconstruct later.

use crate::host::Host;
use crate::local::fs::now;
use dfs_paths::failure::Failure;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// At this size `log` becomes `log.1`.
const BYTES_MAX: u64 = 4 << 20;

/// Writes to standard output and to a file in the state directory. A failed write does not stop
/// the sync.
#[derive(Clone)]
pub struct Log {
    file: PathBuf,
    host: Arc<dyn Host>,
}

impl Log {
    /// The log in a state directory.
    pub fn new(state_dir: &Path, host: Arc<dyn Host>) -> Log {
        Log { file: state_dir.join("log"), host }
    }

    /// Records an event that concerns one path.
    pub fn event(&self, path: &[u8], event: &str) {
        let line = format!("{}: {event}", dfs_paths::text::safe(path));
        self.host.print(&format!("{line}\n"), false);
        self.append(&line);
    }

    /// Records a warning, and prints it on standard error.
    pub fn warn(&self, warning: &Failure) {
        self.host.print(&warning.text(), true);
        self.append(warning.brief());
    }

    fn append(&self, line: &str) {
        if self.file.metadata().is_ok_and(|meta| meta.len() > BYTES_MAX) {
            let _ = std::fs::rename(&self.file, self.file.with_extension("1"));
        }
        let file = OpenOptions::new().create(true).append(true).open(&self.file);
        let _ = file.and_then(|mut file| file.write_all(format!("{} {line}\n", now()).as_bytes()));
    }
}
