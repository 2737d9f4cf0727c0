//! The log of deletions and other events that a user may need to reconstruct later.

use crate::host::Host;
use crate::local::fs::now;
use dfs_paths::failure::Failure;
use dfs_paths::transfer::omission::{Omission, Omissions};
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
    omissions: Arc<Omissions>,
}

impl Log {
    /// The log in a state directory.
    pub fn new(state_dir: &Path, host: Arc<dyn Host>) -> Log {
        Log { file: state_dir.join("log"), host, omissions: Arc::default() }
    }

    /// Records an event that concerns one path.
    pub fn event(&self, path: &[u8], event: &str) {
        let line = [path, b": ", event.as_bytes()].concat();
        let line = dfs_paths::text::safe(&line);
        self.host.print(&format!("{line}\n"), false);
        self.append(&line);
    }

    /// Records a warning, and prints it on standard error.
    pub fn warn(&self, warning: &Failure) {
        self.host.print(&warning.text(), true);
        self.append(warning.brief());
    }

    /// Warns of something that is not synchronized, if it is the first case of its kind.
    pub fn omit(&self, path: &[u8], omission: Omission) {
        if self.omissions.is_first(omission) {
            self.warn(&Failure::new(dfs_paths::text::safe(path), omission));
        }
    }

    fn append(&self, line: &str) {
        if self.file.metadata().is_ok_and(|meta| meta.len() > BYTES_MAX) {
            let _ = std::fs::rename(&self.file, self.file.with_extension("1"));
        }
        let file = OpenOptions::new().create(true).append(true).open(&self.file);
        let _ = file.and_then(|mut file| file.write_all(format!("{} {line}\n", now()).as_bytes()));
    }
}

#[test]
fn long_log_keeps_its_end_in_two_files() {
    let dir = tempfile::tempdir().unwrap();
    let (log, line) = (Log::new(dir.path(), Arc::new(crate::host::ThisHost)), "x".repeat(1 << 16));
    (0..10 * BYTES_MAX / line.len() as u64).for_each(|_| log.append(&line));
    log.append("last");
    assert!(std::fs::read_to_string(&log.file).unwrap().ends_with(" last\n"));
    let files = dir.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap());
    let are_bounded = files.map(|file| file.len() < BYTES_MAX + 2 * line.len() as u64);
    assert_eq!(Vec::from_iter(are_bounded), [true; 2]);
}
