//! Decides how to synchronize one path between a local directory and a server directory.
//!
//! The inputs are three states: the last synchronized one (`agreed`), the local one (`here`) and
//! the server's (`there`). The output is one step, after which the path is decided again.
//! Invariant: data that exists on only one side and was never synchronized is not replaced or
//! removed.

mod burst;
mod direction;
mod history;
mod queue;
mod rename;
#[cfg(test)]
mod tests;

pub use burst::{DELETIONS_ALWAYS_ALLOWED, DeletionBurst};
pub use direction::{Direction, OneWay};
pub use history::{Comparison, Continuity, Watermark, distrusted};
pub use queue::{Queue, above, below, is_below};
pub use rename::{Follow, Inodes, follow};

use crate::attr::Kind;
use crate::time::Timestamp;

/// The type and content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    /// A file.
    File {
        /// Bytes.
        size: u64,
        /// Checksum of the whole content; `None` if unknown, because the server does not report it.
        checksum: Option<u128>,
    },
    /// A directory. Its entries are synchronized as separate paths.
    Directory,
    /// A symbolic link and its target.
    Link(Vec<u8>),
}

/// The synchronized attributes. Those that do not apply to a file type have default values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncedAttrs {
    /// Permission bits (0777).
    pub mode: u32,
    /// Modification time.
    pub mtime: Timestamp,
    /// Checksum of the user's extended attributes; 0 if there are none.
    pub xattrs: u128,
}

/// The state of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Type and content.
    pub thing: EntryContent,
    /// Its attributes.
    pub kept: SyncedAttrs,
}

/// The current or recorded state of a path on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteState {
    /// Content and attributes.
    pub state: State,
    /// The content version of a file, which differs for every content.
    pub version: u64,
    /// The inode number, which is never reused; 0 if unknown.
    pub ino: u64,
}

/// What to do next with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Both sides are unchanged.
    Nothing,
    /// Record that both sides are equal.
    Agree,
    /// The content is equal: apply these attributes to whichever side differs.
    Keep(SyncedAttrs),
    /// Find out whether the server's file has the same content.
    Compare,
    /// Replace the local entry with the server's.
    Fetch,
    /// Replace the server's entry with the local one.
    Store,
    /// Remove the local entry.
    DeleteHere,
    /// Remove the server's entry.
    DeleteThere,
    /// Rename the local entry to a conflict copy.
    Conflict,
}

impl RemoteState {
    /// Whether the server still has the agreed content. `None` if the version matches but the time
    /// does not: a server restored from a backup reuses versions, so only a comparison can tell.
    pub fn matches_baseline(&self, there: &RemoteState) -> Option<bool> {
        let (
            EntryContent::File { size, checksum },
            EntryContent::File { size: size_there, checksum: checksum_there },
        ) = (&self.state.thing, &there.state.thing)
        else {
            return Some(self.state.thing == there.state.thing);
        };
        if checksum_there.is_some() {
            return Some(checksum == checksum_there);
        }
        if (self.version, size) != (there.version, size_there) {
            return Some(false);
        }
        (self.state.kept.mtime == there.state.kept.mtime).then_some(true)
    }
}

impl SyncedAttrs {
    /// The attributes that are synchronized for a file type. A directory's time changes with every
    /// entry, and the mode of a link is irrelevant.
    pub fn of(kind: Kind, mode: u32, mtime: Timestamp, xattrs: u128) -> SyncedAttrs {
        match kind {
            Kind::File => SyncedAttrs { mode: mode & 0o777, mtime, xattrs },
            Kind::Directory => SyncedAttrs { mode: mode & 0o777, ..SyncedAttrs::default() },
            _ => SyncedAttrs::default(),
        }
    }

    /// Merges attributes: each comes from the side that changed it, or from the server if both did.
    pub fn merged(
        agreed: Option<SyncedAttrs>,
        here: SyncedAttrs,
        there: SyncedAttrs,
    ) -> SyncedAttrs {
        let only_here = |same_there: fn(SyncedAttrs, SyncedAttrs) -> bool| {
            agreed.is_some_and(|agreed| same_there(agreed, there))
        };
        SyncedAttrs {
            mode: if only_here(|a, b| a.mode == b.mode) { here.mode } else { there.mode },
            mtime: if only_here(|a, b| a.mtime == b.mtime) { here.mtime } else { there.mtime },
            xattrs: if only_here(|a, b| a.xattrs == b.xattrs) { here.xattrs } else { there.xattrs },
        }
    }
}

/// Decides the next step. `agreed` is `None` if the path has no synchronized state. The checksums
/// of `agreed` and `here` must be known.
pub fn decide(
    agreed: Option<&RemoteState>,
    here: Option<&State>,
    there: Option<&RemoteState>,
) -> Step {
    let (here, there) = match (here, there) {
        (None, None) => return if agreed.is_some() { Step::Agree } else { Step::Nothing },
        (None, Some(there)) => {
            // A different time also counts as a change.
            let unchanged = agreed.is_some_and(|agreed| {
                agreed.matches_baseline(there) == Some(true) && agreed.version == there.version
            });
            return if unchanged { Step::DeleteThere } else { Step::Fetch };
        }
        (Some(here), None) => {
            let unchanged = agreed.is_some_and(|agreed| agreed.state.thing == here.thing);
            return if unchanged { Step::DeleteHere } else { Step::Store };
        }
        (Some(here), Some(there)) => (here, there),
    };
    let unchanged_here = agreed.is_some_and(|agreed| agreed.state.thing == here.thing);
    let Some(unchanged_there) = agreed.map_or(Some(false), |agreed| agreed.matches_baseline(there))
    else {
        return Step::Compare;
    };
    let equal = match (unchanged_here, unchanged_there) {
        (true, true) => Some(true),
        (false, true) => Some(false),
        _ => are_equal(here, &there.state),
    };
    let same_kind = is_same_kind(&here.thing, &there.state.thing);
    match (equal, unchanged_here, unchanged_there) {
        (None, _, _) => Step::Compare,
        (Some(true), _, _) => attributes(agreed, here, there),
        // An entry of another type must be removed before it can be replaced.
        (Some(false), _, true) if same_kind => Step::Store,
        (Some(false), _, true) => Step::DeleteThere,
        (Some(false), true, false) if same_kind => Step::Fetch,
        (Some(false), true, false) => Step::DeleteHere,
        (Some(false), false, false) => Step::Conflict,
    }
}

/// The content is the same on both sides.
fn attributes(agreed: Option<&RemoteState>, here: &State, there: &RemoteState) -> Step {
    let merged =
        SyncedAttrs::merged(agreed.map(|agreed| agreed.state.kept), here.kept, there.state.kept);
    if merged != here.kept || merged != there.state.kept {
        return Step::Keep(merged);
    }
    let is_noted = |agreed: &RemoteState| {
        (agreed.version, agreed.ino) == (there.version, there.ino)
            && agreed.state.kept == merged
            && agreed.state.thing == here.thing
    };
    if agreed.is_some_and(is_noted) { Step::Nothing } else { Step::Agree }
}

fn is_same_kind(a: &EntryContent, b: &EntryContent) -> bool {
    matches!(
        (a, b),
        (EntryContent::File { .. }, EntryContent::File { .. })
            | (EntryContent::Directory, EntryContent::Directory)
            | (EntryContent::Link(_), EntryContent::Link(_))
    )
}

/// Whether two things have the same content; `None` if only a comparison can tell. Equal sizes and
/// times prove nothing: encrypted containers and tag editors preserve both.
fn are_equal(here: &State, there: &State) -> Option<bool> {
    let (
        EntryContent::File { size, checksum },
        EntryContent::File { size: size_there, checksum: sum_there },
    ) = (&here.thing, &there.thing)
    else {
        return Some(here.thing == there.thing);
    };
    if size != size_there {
        return Some(false);
    }
    if checksum.is_some() && sum_there.is_some() {
        return Some(checksum == sum_there);
    }
    (*size == 0).then_some(true)
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{
    DELETIONS_ALWAYS_ALLOWED as FEW, DeletionBurst as Bulk, EntryContent as Thing,
    RemoteState as Stored, SyncedAttrs as Kept,
};
