//! A line for each login, each refusal and each act of an operator.

use crate::storage::disk;
use dfs_core::Result;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Where the lines go: to the log, and to a file if there is one.
#[derive(Clone, Debug, Default)]
pub struct Audit(PathBuf);

impl Audit {
    /// Adds lines to the end of this file, too. Fails if that cannot be written.
    pub fn open(file: Option<PathBuf>) -> Result<Audit> {
        let Some(path) = file else { return Ok(Audit::default()) };
        let failed = |e| disk::failed(format!("write the audit file {}", path.display()), &e);
        // Others write it from elsewhere.
        let audit = Audit(std::path::absolute(&path).map_err(failed)?);
        audit.file().map_err(failed)?;
        Ok(audit)
    }

    /// That of a running server.
    pub fn at(path: PathBuf) -> Audit {
        Audit(path)
    }

    /// The file; empty: there is none.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Opened each time: who moves the file away need not tell the server.
    fn file(&self) -> io::Result<File> {
        OpenOptions::new().append(true).create(true).mode(0o600).open(&self.0)
    }

    /// Notes what somebody did, or why it was refused.
    pub fn outcome<T>(
        &self,
        event: &'static str,
        who: &str,
        done: Result<T>,
        what: impl FnOnce(&T) -> String,
    ) -> Result<T> {
        match &done {
            Ok(done) => self.note(event, who, &what(done)),
            Err(error) => self.note("refused", who, &error.message),
        }
        done
    }

    /// Notes what somebody did.
    pub fn note(&self, event: &'static str, who: &str, what: &str) {
        tracing::info!(target: "dfs_server::audit", event, who, what);
        if self.0.as_os_str().is_empty() {
            return;
        }
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let line = json!({ "time": time.as_secs_f64(), "event": event, "who": who, "what": what });
        let written =
            self.file().and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        if let Err(error) = written {
            tracing::error!(%error, path = %self.0.display(), "the audit file cannot be written");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_has_a_line_for_each_event() {
        let folder = tempfile::tempdir().unwrap();
        let audit = Audit::open(Some(folder.path().join("audit"))).unwrap();
        assert!(Audit::open(Some(folder.path().join("no/audit"))).is_err());
        audit.note("login", "alice\n", "from 127.0.0.1:1");
        audit.note("revoke", "root", "alice");
        let text = std::fs::read_to_string(folder.path().join("audit")).unwrap();
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(
            (&lines[0]["who"], lines[0]["event"].as_str()),
            (&"alice\n".into(), Some("login"))
        );
        assert_eq!(lines.len(), 2);
    }
}
