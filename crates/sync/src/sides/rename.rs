//! Detects a rename on one side and repeats it on the other.

use super::{Local, Sides};
use crate::error::StepError;
use crate::local::fs::rename_new;
use crate::state::journal::Record;
use dfs_core::Code;
use dfs_core::sync::{EntryContent, Follow, Inodes, RemoteState, follow};
use std::os::unix::fs::MetadataExt;

/// Number of a directory's entries that are compared with the journal to recognize it.
const SAMPLE_ENTRIES: usize = 100;

impl Sides {
    /// If a new entry was renamed, returns its previous path and the side that must follow.
    pub async fn origin(
        &self,
        path: &[u8],
        here: Option<&Local>,
        there: Option<&RemoteState>,
    ) -> Result<Option<(Vec<u8>, Follow)>, StepError> {
        let new =
            Inodes { here: here.map(|here| here.stamp.ino), there: there.map(|there| there.ino) };
        let olds = self.journal().paths_of(new)?;
        for old in olds {
            let Some(record) = self.journal().get(&old).cloned() else { continue };
            let agreed = Inodes { here: known(record.stamp.ino), there: known(record.stored.ino) };
            let is_other =
                |here: &Local| agreed.here == new.here && !self.is_same(here, &record, &old, path);
            if here.is_some_and(is_other) {
                continue;
            }
            let at_old = Inodes {
                here: self.local_ino(&old)?,
                there: self
                    .client
                    .lookup(&self.remote_path(&old))
                    .await?
                    .map(|found| found.attr.ino.0),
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
    fn is_same(&self, here: &Local, record: &Record, old: &[u8], new: &[u8]) -> bool {
        match (&here.state.thing, &record.stored.state.thing) {
            (EntryContent::Directory, EntryContent::Directory) => {
                let inside: Vec<(Vec<u8>, u64)> = {
                    let journal = self.journal();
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

    /// Repeats a rename on the other side and records it. Neither path may have a step in flight.
    pub async fn rename(&self, from: &[u8], to: &[u8], follow: Follow) -> Result<(), StepError> {
        self.guard_local()?;
        match follow {
            Follow::There => {
                let renamed = self
                    .client
                    .rename_no_replace(&self.remote_path(from), &self.remote_path(to))
                    .await;
                match renamed.as_ref().map_err(|error| error.code) {
                    Err(Code::NotFound) => self.create_remote_ancestors(to).await?,
                    // Retrying would keep the ancestor waiting, since it is replaced last.
                    Err(Code::NotDirectory) if self.is_blocked_remotely(to).await? => {
                        return Err(StepError::Blocked);
                    }
                    _ => {}
                }
                renamed?;
            }
            Follow::Here => {
                self.guard_server().await?;
                let Some(new) = self.root.locate(to)? else {
                    self.create_local_ancestors(to).await?;
                    return Err(StepError::Changed);
                };
                let old = self.root.locate(from)?.ok_or(StepError::Changed)?;
                rename_new(&old.at(), &new.at())?;
            }
            Follow::Neither => {}
        }
        for path in [from, to] {
            self.root.locate(path)?.map(|location| location.sync()).transpose()?;
        }
        Ok(self.journal().rename(from, to)?)
    }
}

fn known(ino: u64) -> Option<u64> {
    Some(ino).filter(|ino| *ino != 0)
}
