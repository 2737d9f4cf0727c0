//! Reads one path on both sides and decides its next step. Nothing is changed here.

use crate::error::{Refusal, StepError};
use crate::sides::content::{self, Checksummer};
use crate::sides::remote::remote_state;
use crate::sides::rename::RenameDetector;
use crate::sides::{LocalEntry, Sides};
use crate::state::journal::Record;
use dfs_core::sync::{EntryContent, Follow, OneWay, RemoteState, State, Step, decide};
use dfs_paths::client::Piece;
use std::time::Duration;

/// The state of a path and the decision about it.
pub struct Examination {
    /// The local entry, unless it is ignored.
    pub local: Option<LocalEntry>,
    /// The server's entry, unless it is ignored.
    pub remote: Option<RemoteState>,
    /// The journal record.
    pub record: Option<Record>,
    /// The previous path of a renamed entry, and the side that has to follow.
    pub origin: Option<(Vec<u8>, Follow)>,
    /// What to do next if the entry was not renamed.
    pub action: OneWay,
    /// The checksum of the server's file was determined.
    pub was_compared: bool,
}

impl Sides {
    /// Examines a path that has not been synchronized for the time `unsettled`.
    pub async fn examine(
        &self,
        path: &[u8],
        unsettled: Duration,
    ) -> Result<Examination, StepError> {
        let mut remote = self.permissions.read_remote(path).await?;
        let mut local = self.read_local(path, remote.as_ref(), unsettled).await?;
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
        let record = self.journal.lock().get(path).cloned();
        let renames =
            RenameDetector { root: &self.root, remote: &self.remote, journal: &self.journal };
        let origin = match record {
            None => renames.origin(path, local.as_ref(), remote.as_ref()).await?,
            Some(_) => None,
        };
        let origin = origin.filter(|(_, follow)| self.direction.may_follow(*follow));
        let agreed = record.as_ref().map(|record| &record.stored);
        let state = local.as_ref().map(|local| &local.state);
        let mut step = decide(agreed, state, remote.as_ref());
        let was_compared = step == Step::Compare && origin.is_none();
        if was_compared {
            let mut compared = Box::pin(self.compared(path, local.as_ref(), agreed)).await?;
            compared.state.kept.xattrs = remote.map_or(0, |remote| remote.state.kept.xattrs);
            step = decide(agreed, state, Some(&compared));
            remote = Some(compared);
        }
        let action = self.direction.restrict(step, state, remote.as_ref());
        Ok(Examination { local, remote, record, origin, action, was_compared })
    }

    /// The server's file, with a checksum that relates it correctly to `here` and `agreed`.
    async fn compared(
        &self,
        path: &[u8],
        here: Option<&LocalEntry>,
        agreed: Option<&RemoteState>,
    ) -> Result<RemoteState, StepError> {
        let place = self.remote.place(path);
        if let Some(here) = here
            && let EntryContent::File { checksum: Some(local), .. } = here.state.thing
            && let Some(blocks) = self.remote.transfers().blocks(&place).await?
        {
            let location = self.root.locate(path)?.ok_or(StepError::Changed)?;
            let (expected, block, size) = (here.expected(), blocks.block, blocks.entry.attr.size);
            let digests = async move { content::digests(&location, expected, block) };
            let is_equal =
                size == here.stamp.size && self.host.blocking(digests).await? == blocks.digests;
            // If only one other state is known, any checksum but its own gives the same decision.
            if is_equal || agreed.is_none_or(|agreed| agreed.state.thing == here.state.thing) {
                let mut there = remote_state(&blocks.entry)?;
                let checksum = Some(if is_equal { local } else { !local });
                there.state.thing = EntryContent::File { size, checksum };
                return Ok(there);
            }
        }
        let bases = Vec::from_iter(self.downloader.base(path));
        let mut content = self.remote.transfers().content_like(&place, bases).await?;
        let mut there = remote_state(&content.entry)?;
        let mut sum = Checksummer::default();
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
