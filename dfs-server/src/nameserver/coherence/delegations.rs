//! Records directory delegations for recovery after a crash
//! (`docs/internals/design/delegated-directories.md`). A delegate may have changes that the server has not
//! received, so the directory must stay blocked until the delegate reconnects and sends them, or
//! expires.
//!
//! Each record in the file is a session and a directory. The last record of a directory wins, and
//! session 0 means no delegate. Records are written on grant and recall and are never synced: they
//! survive a crash but may be stale after a power loss. A delegation that ends on its own stays in
//! the file until the next rewrite, which at worst causes a needless recall.

use super::Coherence;
use crate::nameserver::state::NOBODY;
use crate::storage::disk;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Ino, Result, SessionId, callback};
use std::collections::{BTreeMap, HashMap};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The number of directories above which the file is compacted.
const KNOWN_MAX: usize = 8192;

/// The append-only file of directory delegations.
pub(super) struct Delegations {
    path: PathBuf,
    file: File,
    /// The contents of the file.
    known: HashMap<Ino, SessionId>,
    /// The number of directories that triggers the next rewrite.
    rewrite_at: usize,
}

impl Delegations {
    fn open(path: &Path) -> io::Result<Delegations> {
        let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let numbers = bytes.as_chunks::<8>().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
        let numbers: Vec<u64> = numbers.collect();
        let records = numbers.as_chunks::<2>().0;
        let known = records.iter().map(|[sid, dir]| (Ino(*dir), SessionId(*sid))).collect();
        if bytes.len() > records.len() * 16 {
            file.set_len(records.len() as u64 * 16)?;
        }
        Ok(Delegations { path: path.to_owned(), file, known, rewrite_at: KNOWN_MAX })
    }

    fn append(&mut self, present: &[(Ino, SessionId)]) -> io::Result<()> {
        let mut records = Vec::new();
        for (dir, sid) in present {
            if self.known.insert(*dir, *sid) != Some(*sid) {
                records.extend(record(*sid, *dir));
            }
        }
        if records.is_empty() { Ok(()) } else { self.file.write_all(&records) }
    }

    /// Atomically replaces the file with one that holds only `present`, and appends to that.
    fn rewrite(&mut self, present: HashMap<Ino, SessionId>) -> io::Result<()> {
        self.rewrite_at = KNOWN_MAX.max(2 * present.len());
        let records: Vec<u8> = present.iter().flat_map(|(dir, sid)| record(*sid, *dir)).collect();
        let temp = self.path.with_extension("new");
        std::fs::write(&temp, records)?;
        let file = OpenOptions::new().append(true).open(&temp)?;
        std::fs::rename(&temp, &self.path)?;
        (self.file, self.known) = (file, present);
        Ok(())
    }
}

fn record(sid: SessionId, dir: Ino) -> [u8; 16] {
    let mut record = [0; 16];
    record[..8].copy_from_slice(&sid.0.to_le_bytes());
    record[8..].copy_from_slice(&dir.0.to_le_bytes());
    record
}

impl Coherence {
    /// Starts recording delegations in this file, and restores those of the previous run, which
    /// remain reserved for their sessions. Call this before serving any client.
    pub fn remember_delegations(&self, path: &Path) -> Result<()> {
        let failed = |e: io::Error| disk::failed(format_args!("open {}", path.display()), &e);
        let mut delegations = Delegations::open(path).map_err(failed)?;
        let mut present = std::mem::take(&mut delegations.known);
        if planted(Fault::DelegationsForgotten) {
            present.clear();
        }
        let mut of: BTreeMap<SessionId, Vec<Ino>> = BTreeMap::new();
        {
            let mut machines = self.state.lock();
            // A session that has already lapsed does not lapse again, so readers would wait forever.
            present.retain(|_, sid| machines.rows.get(sid).is_some_and(|row| !row.absent));
            present.iter().for_each(|(dir, sid)| of.entry(*sid).or_default().push(*dir));
            for (session, dirs) in of {
                machines
                    .hub(self.state.clock.now(), callback::Event::WasDelegated { session, dirs });
            }
        }
        delegations.rewrite(present).map_err(failed)?;
        let first = self.delegations.set(Mutex::new(delegations)).is_ok();
        debug_assert!(first, "the file is opened once");
        Ok(())
    }

    /// Records the current delegates of these directories: before a grant is sent, and after a
    /// release. After a failure, a crash may let other clients read the directory too early.
    pub(crate) fn note_delegations(&self, dirs: &[Ino]) {
        let Some(delegations) = self.delegations.get().filter(|_| !dirs.is_empty()) else { return };
        let mut delegations = delegations.lock().unwrap_or_else(PoisonError::into_inner);
        // Read under the `delegations` lock, so that the last record reflects the latest state.
        let present: Vec<_> = {
            let machines = self.state.lock();
            let holder = |dir: &Ino| machines.hub.delegate_of(*dir).unwrap_or(NOBODY);
            dirs.iter().map(|dir| (*dir, holder(dir))).collect()
        };
        let mut noted = delegations.append(&present);
        if delegations.known.len() > delegations.rewrite_at {
            let present = self.state.lock().hub.delegations().into_iter().collect();
            noted = noted.and_then(|()| delegations.rewrite(present));
        }
        if let Err(error) = noted {
            tracing::warn!(%error, "cannot record delegations for crash recovery");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions<const N: usize>(of: [(u64, u64); N]) -> HashMap<Ino, SessionId> {
        of.into_iter().map(|(dir, sid)| (Ino(dir), SessionId(sid))).collect()
    }

    #[test]
    fn latest_delegations_are_read_back_despite_a_torn_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("delegations");
        let mut file = Delegations::open(&path).unwrap();
        file.append(&[(Ino(5), SessionId(1)), (Ino(6), SessionId(1))]).unwrap();
        file.append(&[(Ino(6), SessionId(2))]).unwrap();
        let len = std::fs::metadata(&path).unwrap().len();
        file.append(&[(Ino(6), SessionId(2))]).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().len(), len, "it is known");
        let want = sessions([(5, 1), (6, 2)]);
        for torn in [0, 1, 8, 15] {
            file.file.write_all(&vec![0xff; torn]).unwrap();
            let mut again = Delegations::open(&path).unwrap();
            assert_eq!(again.known, want, "{torn}");
            again.append(&[(Ino(7), SessionId(3))]).unwrap();
            assert_eq!(Delegations::open(&path).unwrap().known.len(), 3);
            again.rewrite(want.clone()).unwrap();
            again.append(&[(Ino(5), NOBODY)]).unwrap();
            assert_eq!(Delegations::open(&path).unwrap().known, sessions([(5, 0), (6, 2)]));
            again.rewrite(want.clone()).unwrap();
            file = again;
        }
    }

    #[test]
    fn large_delegation_file_is_not_rewritten_on_every_append() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = Delegations::open(&dir.path().join("delegations")).unwrap();
        let many = 1..=KNOWN_MAX as u64 + 1;
        file.rewrite(many.map(|dir| (Ino(dir), SessionId(1))).collect()).unwrap();
        assert!(file.known.len() * 2 <= file.rewrite_at);
    }
}
