//! Reads one path on both sides and decides its next step. Nothing is changed here.

use super::content::Sum;
use super::error::{Refusal, StepError};
use super::journal::Record;
use super::sides::{Local, Sides, stored};
use crate::client::Piece;
use dfs_core::sync::{EntryContent, Follow, RemoteState, State, Step, decide};
use std::sync::Arc;

/// The state of a path and the decision about it.
pub struct Examination {
    /// The local entry, unless it is ignored.
    pub local: Option<Local>,
    /// The server's entry, unless it is ignored.
    pub remote: Option<RemoteState>,
    /// The journal record.
    pub record: Option<Record>,
    /// The previous path of a renamed entry, and the side that has to follow.
    pub origin: Option<(Vec<u8>, Follow)>,
    /// The next step if the entry was not renamed.
    pub step: Step,
    /// The server's file was downloaded to compute its checksum.
    pub was_compared: bool,
}

impl Sides {
    /// Examines a path.
    pub async fn examine(self: &Arc<Self>, path: &[u8]) -> Result<Examination, StepError> {
        let mut remote = self.read_remote(path).await?;
        let mut local = self.read_local(path, remote.as_ref()).await?;
        // A rule can apply to directories only, or to everything else.
        let is_ignored =
            |state: &State| self.ignore.has(path, state.thing == EntryContent::Directory);
        let ignored_here = local.take_if(|local| is_ignored(&local.state));
        let ignored_there = remote.take_if(|remote| is_ignored(&remote.state));
        if (ignored_here.is_some() && remote.is_some())
            || (ignored_there.is_some() && local.is_some())
        {
            return Err(StepError::Refused(Refusal::Rule(
                "the other side has an ignored entry of this name",
            )));
        }
        let record = self.journal().get(path).cloned();
        let origin = match record {
            None => self.origin(path, local.as_ref(), remote.as_ref()).await?,
            Some(_) => None,
        };
        let agreed = record.as_ref().map(|record| &record.stored);
        let state = local.as_ref().map(|local| &local.state);
        let mut step = decide(agreed, state, remote.as_ref());
        let was_compared = step == Step::Compare && origin.is_none();
        if was_compared {
            let mut compared = self.compared(path).await?;
            compared.state.kept.xattrs = remote.map_or(0, |remote| remote.state.kept.xattrs);
            step = decide(agreed, state, Some(&compared));
            remote = Some(compared);
        }
        Ok(Examination { local, remote, record, origin, step, was_compared })
    }

    /// The server's file, with the checksum of its content.
    async fn compared(&self, path: &[u8]) -> Result<RemoteState, StepError> {
        let mut content = self.client.content(&self.remote_path(path)).await?;
        let mut there = stored(&content.entry)?;
        let mut sum = Sum::default();
        loop {
            match content.piece().await? {
                Piece::End => break,
                piece => sum.add(&piece),
            }
        }
        there.state.thing = EntryContent::File { size: sum.size, checksum: Some(sum.end()) };
        Ok(there)
    }
}
