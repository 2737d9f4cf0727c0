//! What one commit sends.

use super::plan::Piece;
use crate::cache::Snapshot;
use crate::content::file::State;
use crate::content::file::batch::FinishedUploads;
use crate::content::file::last_commit::ChangeTimes;
use crate::content::file::view::View;
use dfs_core::Result;
use dfs_core::attr::{SetAttr, SetTime};
use dfs_core::extent::{Extent, Source};
use dfs_core::inode_state::HeldLease;
use dfs_proto::window::Slot;
use std::sync::Arc;

/// The inputs of one commit.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) held: HeldLease,
    pub(crate) view: Arc<View>,
    pub(crate) snapshot: Snapshot,
    /// Whether the data changes, rather than only attributes.
    pub(super) content: bool,
    pub(super) staged: SetAttr,
    pub(super) changed: ChangeTimes,
    /// How the changes that are not yet uploaded will be sent.
    pub(crate) pieces: Vec<Piece>,
    /// Uploads started ahead of the commit.
    pub(crate) ahead: Option<FinishedUploads>,
    /// The extents of those uploads that are unchanged in the snapshot.
    pub(super) uploaded: Vec<Extent>,
    /// Changes sent inline, with their bytes.
    pub(super) inline: Vec<Extent>,
    /// Offset of the first change that did not fit into this commit.
    pub(super) rest: Option<u64>,
    /// Set if the commit carries data that the server is to store as objects.
    pub(super) attached: Option<Slot>,
}

impl Job {
    /// Attribute changes of the commit: a time set explicitly wins over that of the last write.
    pub(super) fn set(&self) -> SetAttr {
        let mtime = self.staged.mtime.or(self.changed.written_at.map(SetTime::To));
        SetAttr { mtime, ..self.staged }
    }
}

impl State {
    /// Forgets what the job has committed; what was staged since stays.
    pub(super) fn unstage(&mut self, job: &Job) {
        fn unless_newer<T: PartialEq + Copy>(now: &mut Option<T>, then: Option<T>) {
            if *now == then {
                *now = None;
            }
        }
        let (now, then) = (&mut self.staged, &job.staged);
        unless_newer(&mut now.mode, then.mode);
        unless_newer(&mut now.uid, then.uid);
        unless_newer(&mut now.gid, then.gid);
        unless_newer(&mut now.atime, then.atime);
        unless_newer(&mut now.mtime, then.mtime);
        unless_newer(&mut self.written_at, job.changed.written_at);
        // A later write needs the flag again in its own commit.
        now.drop_suid &= self.written_at.is_some();
    }
}

/// The extents of the holes and inline pieces.
pub(super) fn read_inline(view: &View, pieces: &[Piece]) -> Result<Vec<Extent>> {
    let mut inline = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Hole(range) => inline.push(Extent { range: *range, source: Source::Hole }),
            Piece::Inline(ranges) => {
                for range in ranges {
                    let bytes = view.working.read_dirty(&[*range])?;
                    inline.push(Extent { range: *range, source: Source::Inline(bytes.into()) });
                }
            }
            Piece::Object(_) => {}
        }
    }
    Ok(inline)
}
