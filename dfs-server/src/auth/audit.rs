//! The audit log: one line per login, refusal and administrative action.

use crate::storage::disk;
use dfs_core::Result;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Writes audit events to the server log, and to a file if one is configured.
#[derive(Clone, Debug, Default)]
pub struct Audit(PathBuf);

impl Audit {
    /// Also appends events to `file`. Fails if it is not writable.
    pub fn open(file: Option<PathBuf>) -> Result<Audit> {
        let Some(path) = file else { return Ok(Audit::default()) };
        let failed = |e| disk::failed(format!("write the audit file {}", path.display()), &e);
        // Administrative commands append to it from other working directories.
        let audit = Audit(std::path::absolute(&path).map_err(failed)?);
        audit.file().map_err(failed)?;
        Ok(audit)
    }

    /// The audit log that a running server uses.
    pub fn at(path: PathBuf) -> Audit {
        Audit(path)
    }

    /// The path of the file; empty if there is none.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the file if it was rotated away. The server runs as the owner of `directory`, and could
    /// not append to one of root.
    pub(super) fn create_for_owner_of(&self, directory: &Path) -> io::Result<()> {
        let owner = directory.metadata()?;
        let file = OpenOptions::new().append(true).create_new(true).mode(0o600).open(&self.0)?;
        fchown(&file, Some(owner.uid()), Some(owner.gid()))
    }

    /// Opened for each event, so that the file can be rotated without signalling the server.
    fn file(&self) -> io::Result<File> {
        dfs_private::open_log(&self.0)
    }

    /// Records `event` on success, or a refusal with its reason.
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

    /// Records an event.
    pub fn note(&self, event: &'static str, who: &str, what: &str) {
        tracing::info!(target: "dfs_server::audit", event, who, what);
        if self.0.as_os_str().is_empty() {
            return;
        }
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let line = json!({ "time": time.as_secs_f64(), "event": event, "who": who, "what": what });
        let line = dfs_core::text::escape_json(&line.to_string());
        let written =
            self.file().and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        if let Err(error) = written {
            tracing::error!(%error, path = %self.0.display(), "cannot write the audit file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_command_creates_a_rotated_file_for_the_user_of_the_server() {
        let directory = tempfile::tempdir().unwrap();
        if disk::own_user() == 0 {
            std::os::unix::fs::chown(directory.path(), Some(4001), None).unwrap();
        }
        let audit = Audit::at(directory.path().join("audit"));
        audit.create_for_owner_of(directory.path()).unwrap();
        assert_eq!(
            audit.path().metadata().unwrap().uid(),
            directory.path().metadata().unwrap().uid()
        );
    }

    #[test]
    fn audit_has_a_line_for_each_event() {
        let directory = tempfile::tempdir().unwrap();
        let audit = Audit::open(Some(directory.path().join("audit"))).unwrap();
        assert!(Audit::open(Some(directory.path().join("no/audit"))).is_err());
        audit.note("login", "alice\n", "from 127.0.0.1:1");
        audit.note("revoke", "root", "alice");
        let text = std::fs::read_to_string(directory.path().join("audit")).unwrap();
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(
            (&lines[0]["who"], lines[0]["event"].as_str()),
            (&"alice\n".into(), Some("login"))
        );
        assert_eq!(lines.len(), 2);
    }
}
