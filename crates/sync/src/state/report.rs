//! The files in the state directory through which a daemon reports its status and gets answers.

use dfs_paths::failure::{Failure, Result};
use serde_json::{Value, json};
use std::io;
use std::path::{Path, PathBuf};

/// Maximum number of problems, and of conflict copies, that are listed. The rest are only counted.
const LISTED_MAX: usize = 100;

/// The status of a sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of paths that are not synchronized yet.
    pub waiting: usize,
    /// Conflict copies that both sides have.
    pub copies: Vec<String>,
    /// The reason why deletions are waiting for confirmation.
    pub stopped: Option<String>,
    /// The server does not answer.
    pub is_unreachable: bool,
    /// The paths that cannot be synced, with the reasons.
    pub problems: Vec<String>,
}

impl Report {
    /// The summary line, which `--status` prints first.
    pub fn line(&self) -> String {
        let mut parts = Vec::new();
        parts.extend(self.stopped.as_ref().map(|why| format!("stopped: {why}")));
        parts.extend(self.is_unreachable.then(|| "the server does not answer".to_owned()));
        parts.extend((self.waiting > 0).then(|| format!("{} waiting", self.waiting)));
        if parts.is_empty() && self.problems.is_empty() {
            parts.push("in step".to_owned());
        }
        let copies = self.copies.len();
        parts.extend((copies > 0).then(|| format!("{copies} conflict copies")));
        let problems = self.problems.len();
        parts.extend((problems > 0).then(|| format!("{problems} cannot be synced")));
        parts.join("; ")
    }

    /// Replaces the status file atomically.
    pub fn write(&self, state_dir: &Path) -> Result<()> {
        let problems: Vec<_> = self.problems.iter().take(LISTED_MAX).collect();
        let copies: Vec<_> = self.copies.iter().take(LISTED_MAX).collect();
        let failed = self.stopped.is_some() || !self.problems.is_empty();
        let line = self.line();
        let text =
            json!({ "line": line, "problems": problems, "copies": copies, "failed": failed });
        let text = text.to_string();
        let (new, file) = (state_dir.join("status.new"), state_dir.join("status"));
        let written = std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, &file));
        written.map_err(|error| Failure::of_local(&file, &error).fatal())
    }

    /// The line that a daemon wrote last, one for each problem and conflict copy, and whether
    /// something could not be synced.
    pub fn read(state_dir: &Path) -> Option<(String, Vec<String>, bool)> {
        let text = std::fs::read_to_string(state_dir.join("status")).ok()?;
        let value: Value = serde_json::from_str(&text).ok()?;
        let listed =
            |key: &str| value[key].as_array().into_iter().flatten().filter_map(Value::as_str);
        let copies = listed("copies").map(|copy| format!("{copy}: a conflict copy"));
        let details = listed("problems").map(str::to_owned).chain(copies).collect();
        Some((value["line"].as_str()?.to_owned(), details, value["failed"] == true))
    }
}

/// The file counts when confirmation of local and of remote deletions was requested; 0 if it was
/// not.
pub fn requested_counts(state_dir: &Path) -> [usize; 2] {
    let text = std::fs::read_to_string(state_dir.join("asked")).unwrap_or_default();
    let mut numbers = text.split_whitespace().map(|number| number.parse().unwrap_or_default());
    [numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default()]
}

/// Stores the counts that [`requested_counts`] returns.
pub fn save_requested_counts(state_dir: &Path, [here, there]: [usize; 2]) -> io::Result<()> {
    std::fs::write(state_dir.join("asked"), format!("{here} {there}\n"))
}

/// The user's decision about the deletions at which a sync has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Execute them.
    Confirm,
    /// Copy the files back.
    Reject,
}

impl Decision {
    fn file(self, state_dir: &Path) -> PathBuf {
        state_dir.join(if self == Decision::Confirm { "confirmed" } else { "rejected" })
    }
}

/// Leaves an answer for the daemon.
pub fn answer(state_dir: &Path, answer: Decision) -> io::Result<()> {
    std::fs::write(answer.file(state_dir), "")
}

/// Takes the answer that was left. Of two, the one that deletes nothing counts.
pub fn take_answer(state_dir: &Path) -> Option<Decision> {
    let take =
        |answer: Decision| std::fs::remove_file(answer.file(state_dir)).ok().map(|()| answer);
    take(Decision::Reject).or(take(Decision::Confirm))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_one_line() {
        let mut report = Report::default();
        assert_eq!(report.line(), "in step");
        report.copies = vec!["a".into(), "b".into()];
        assert_eq!(report.line(), "in step; 2 conflict copies");
        report.waiting = 3;
        report.stopped = Some("why".into());
        assert_eq!(report.line(), "stopped: why; 3 waiting; 2 conflict copies");
    }
}
