//! Reads one path on both sides and decides its next step. Nothing is changed here.

use super::content::Sum;
use super::journal::Record;
use super::sides::{Local, Sides, stored};
use super::trouble::{Trouble, Why};
use crate::client::Piece;
use dfs_core::sync::{Follow, State, Step, Stored, Thing, decide};
use std::sync::Arc;

/// The state of a path and the decision about it.
pub struct Examination {
    /// The local entry, unless it is ignored.
    pub here: Option<Local>,
    /// The server's entry, unless it is ignored.
    pub there: Option<Stored>,
    /// The journal record.
    pub known: Option<Record>,
    /// The previous path of a renamed entry, and the side that has to follow.
    pub origin: Option<(Vec<u8>, Follow)>,
    /// The next step if the entry was not renamed.
    pub step: Step,
    /// The server's file was downloaded to compute its checksum.
    pub was_compared: bool,
}

impl Sides {
    /// Examines a path.
    pub async fn examine(self: &Arc<Self>, path: &[u8]) -> Result<Examination, Trouble> {
        let mut there = self.there(path).await?;
        let mut here = self.here(path, there.as_ref()).await?;
        // A rule can apply to directories only, or to everything else.
        let is_ignored = |state: &State| self.ignore.has(path, state.thing == Thing::Directory);
        let ignored_here = here.take_if(|here| is_ignored(&here.state));
        let ignored_there = there.take_if(|there| is_ignored(&there.state));
        if (ignored_here.is_some() && there.is_some())
            || (ignored_there.is_some() && here.is_some())
        {
            return Err(Trouble::Refused(Why::Rule(
                "the other side has an ignored entry of this name",
            )));
        }
        let known = self.journal().get(path).cloned();
        let origin = match known {
            None => self.origin(path, here.as_ref(), there.as_ref()).await?,
            Some(_) => None,
        };
        let agreed = known.as_ref().map(|known| &known.stored);
        let state = here.as_ref().map(|here| &here.state);
        let mut step = decide(agreed, state, there.as_ref());
        let was_compared = step == Step::Compare && origin.is_none();
        if was_compared {
            let mut compared = self.compared(path).await?;
            compared.state.kept.xattrs = there.map_or(0, |there| there.state.kept.xattrs);
            step = decide(agreed, state, Some(&compared));
            there = Some(compared);
        }
        Ok(Examination { here, there, known, origin, step, was_compared })
    }

    /// The server's file, with the checksum of its content.
    async fn compared(&self, path: &[u8]) -> Result<Stored, Trouble> {
        let mut content = self.client.content(&self.place(path)).await?;
        let mut there = stored(&content.entry)?;
        let mut sum = Sum::default();
        loop {
            match content.piece().await? {
                Piece::End => break,
                piece => sum.add(&piece),
            }
        }
        there.state.thing = Thing::File { size: sum.size, checksum: Some(sum.end()) };
        Ok(there)
    }
}
