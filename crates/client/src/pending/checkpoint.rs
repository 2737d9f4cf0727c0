//! Lets the requests that an outage holds up survive a power loss of this machine.
//!
//! The operation journal is not flushed, so after a reboot any of its records may be missing or
//! outdated. If a request stays in it, the journal is flushed, and the file `checkpoint` then says
//! up to which number its requests are complete.
//!
//! ```text
//! checkpoint  number:u64 origin
//! ```

use crate::cache::{remove_file, replace, sync_with_name};
use dfs_core::Result;
use std::path::Path;

const FILE: &str = "checkpoint";

/// The requests of one boot and journal file that are on disk.
#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    /// The last of them, or 0.
    pub(super) number: u64,
    pub(super) origin: Vec<u8>,
}

impl Checkpoint {
    /// The checkpoint of the journal at `path`. It covers nothing if it is missing or torn.
    pub(super) fn read(path: &Path) -> Checkpoint {
        let bytes = std::fs::read(path.with_file_name(FILE)).unwrap_or_default();
        let (number, origin) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
        Checkpoint { number: u64::from_le_bytes(*number), origin: origin.to_vec() }
    }

    /// Flushes the journal at `path` and the ID of its mount, and then stores this checkpoint.
    pub(super) fn write(&self, path: &Path) -> Result<()> {
        sync_with_name(path)?;
        sync_with_name(&path.with_file_name("uuid"))?;
        let own = path.with_file_name(FILE);
        replace(&own, &[&self.number.to_le_bytes()[..], &self.origin].concat())?;
        sync_with_name(&own)
    }

    /// Removes the checkpoint of the journal at `path`, before a new daemon reuses its numbers.
    pub(super) fn remove(path: &Path) -> Result<()> {
        let own = path.with_file_name(FILE);
        if own.exists() { remove_file(&own).and_then(|()| sync_with_name(path)) } else { Ok(()) }
    }
}

/// Decides when the journal is flushed: never while the server keeps up.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    last_seen: Vec<u64>,
    covered: Vec<u64>,
}

impl Schedule {
    /// Takes the sorted numbers of the requests in the journal, about once a second. Returns the
    /// number for a new checkpoint if one is due. That also makes the removal of records durable.
    pub(super) fn step(&mut self, requests: Vec<u64>) -> Option<u64> {
        let is_stalled = requests.first().is_some_and(|oldest| self.last_seen.contains(oldest));
        let wanted = if is_stalled { requests.clone() } else { Vec::new() };
        self.last_seen = requests;
        let is_due = std::mem::replace(&mut self.covered, wanted) != self.covered;
        is_due.then(|| self.covered.last().copied().unwrap_or(0))
    }
}

#[test]
fn checkpoint_is_due_only_while_requests_are_held_up_and_once_after_that() {
    let mut schedule = Schedule::default();
    let seen: [&[u64]; 8] = [&[1, 2], &[3, 4], &[4, 5], &[4, 5], &[4, 5, 6], &[6], &[9], &[]];
    let due = seen.map(|requests| schedule.step(requests.to_vec()));
    assert_eq!(due, [None, None, Some(5), None, Some(6), Some(6), Some(0), None]);
}
