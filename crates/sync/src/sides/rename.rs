//! Detects a rename on one side.

use super::LocalEntry;
use super::remote::Remote;
use crate::error::StepError;
use crate::local::fs::Root;
use crate::state::journal::{Journal, Record};
use dfs_core::sync::{EntryContent, Follow, Inodes, RemoteState, follow};
use parking_lot::Mutex;
use std::os::unix::fs::MetadataExt;

/// Number of a directory's entries that are compared with the journal to recognize it.
const SAMPLE_ENTRIES: usize = 100;

/// Finds the previous paths of new entries by their inode numbers.
pub struct RenameDetector<'a> {
    pub root: &'a Root,
    pub remote: &'a Remote,
    pub journal: &'a Mutex<Journal>,
}

impl RenameDetector<'_> {
    /// If a new entry was renamed, returns its previous path and the side that must follow.
    pub async fn origin(
        &self,
        path: &[u8],
        here: Option<&LocalEntry>,
        there: Option<&RemoteState>,
    ) -> Result<Option<(Vec<u8>, Follow)>, StepError> {
        let new =
            Inodes { here: here.map(|here| here.stamp.ino), there: there.map(|there| there.ino) };
        let olds = self.journal.lock().paths_of(new)?;
        for old in olds {
            let Some(record) = self.journal.lock().get(&old).cloned() else { continue };
            let [local, remote] =
                [record.stamp.ino, record.stored.ino].map(|ino| (ino != 0).then_some(ino));
            let agreed = Inodes { here: local, there: remote };
            let is_other = |here: &LocalEntry| {
                agreed.here == new.here && !self.is_same(here, &record, &old, path)
            };
            if here.is_some_and(is_other) {
                continue;
            }
            let at_old = Inodes {
                here: self.local_ino(&old)?,
                there: self.remote.lookup(&old).await?.map(|found| found.attr.ino.0),
            };
            if let Some(follow) = follow(agreed, (&old, at_old), (path, new)) {
                return Ok(Some((old, follow)));
            }
        }
        Ok(None)
    }

    fn local_ino(&self, path: &[u8]) -> Result<Option<u64>, StepError> {
        Ok(self.root.meta(path)?.map(|meta| meta.ino()))
    }

    /// Whether a local inode is the recorded one, given that inode numbers are reused. A file must
    /// have the same size and time; a directory must still contain one of its recorded entries.
    fn is_same(&self, here: &LocalEntry, record: &Record, old: &[u8], new: &[u8]) -> bool {
        match (&here.state.thing, &record.stored.state.thing) {
            (EntryContent::Directory, EntryContent::Directory) => {
                let inside: Vec<(Vec<u8>, u64)> = {
                    let journal = self.journal.lock();
                    let inside = journal.below(old).take(SAMPLE_ENTRIES);
                    inside
                        .map(|(path, record)| (path[old.len()..].into(), record.stamp.ino))
                        .collect()
                };
                let is_there = |(rest, ino): &(Vec<u8>, u64)| {
                    self.local_ino(&[new, rest].concat()).is_ok_and(|found| found == Some(*ino))
                };
                inside.is_empty() || inside.iter().any(is_there)
            }
            (EntryContent::File { .. }, EntryContent::File { .. }) => {
                here.stamp.is_same_content(&record.stamp)
            }
            (here, before) => here == before,
        }
    }
}
