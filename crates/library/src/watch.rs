//! Waiting for changes.

use crate::cancel::{self, CHECK_EVERY};
use crate::client::Client;
use dfs_core::attr::Attr;
use dfs_core::{Code, Ino, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Polling interval, as a fallback for when the server has no room for another callback promise.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Waits for changes at a path: see [`Session::watch`](crate::Session::watch).
pub struct Watch {
    client: Arc<Client>,
    path: PathBuf,
    known: Option<(Ino, u64)>,
}

impl Watch {
    pub(crate) fn new(client: Arc<Client>, path: &Path) -> Result<Watch> {
        let known = version(client.stat(path))?;
        Ok(Watch { client, path: path.to_owned(), known })
    }

    /// Waits until the path differs from the last check: its contents, attributes or directory
    /// entries changed, or it was created, replaced or removed. Returns false on timeout.
    pub fn changes_within(&mut self, time: Duration) -> Result<bool> {
        let (start, is_cancelled) = (Instant::now(), cancel::check());
        let longest = if is_cancelled.is_some() { CHECK_EVERY } else { POLL_INTERVAL };
        loop {
            let notifier = self.client.notifier.count();
            let now = version(self.client.stat(&self.path))?;
            if now != self.known {
                self.known = now;
                return Ok(true);
            }
            let left = time.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Ok(false);
            }
            if is_cancelled.as_ref().is_some_and(|is_cancelled| is_cancelled()) {
                return Err(Code::Interrupted.into());
            }
            self.client.notifier.wait(notifier, left.min(longest));
        }
    }
}

/// The inode and attribute version that identify a state; `None` if the path does not exist.
fn version(found: Result<Attr>) -> Result<Option<(Ino, u64)>> {
    match found {
        Ok(attr) => Ok(Some((attr.ino, attr.attr_ver))),
        Err(error) if error.code == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
