//! What to do with one path of a local directory that is kept in step with a directory of the server.
//!
//! Three states go in: what both sides had when they last agreed, what is here, and what is there. One step
//! comes out; when it is carried out, the path is decided again. The rule behind all of it: what only one
//! side has, and the other has not had, is never replaced or removed.

mod bulk;
mod history;
mod queue;
mod rename;
#[cfg(test)]
mod tests;

pub use bulk::{Bulk, FEW};
pub use history::{Comparison, Continuity, Watermark, distrusted};
pub use queue::{Queue, above, below, is_below};
pub use rename::{Follow, Inodes, follow};

use crate::attr::Kind;
use crate::time::Timestamp;

/// What has a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Thing {
    /// A file.
    File {
        /// Bytes.
        size: u64,
        /// Of the whole content. `None`: not known, as the server does not tell it.
        checksum: Option<u128>,
    },
    /// A directory. What is in it has paths of its own.
    Directory,
    /// A symbolic link, and where it leads to.
    Link(Vec<u8>),
}

/// Attributes that both sides keep. Those that a kind of thing has not are the same for all of that kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// Permission bits (0777).
    pub mode: u32,
    /// When the content was changed last.
    pub mtime: Timestamp,
    /// Checksum of the extended attributes that users gave it; 0: it has none.
    pub xattrs: u128,
}

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// What it is.
    pub thing: Thing,
    /// Its attributes.
    pub kept: Kept,
}

/// What is, or was, at a path of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// What it is.
    pub state: State,
    /// The version of a file's content: another content never has the same.
    pub version: u64,
    /// Its inode number, which is never used again; 0: not known.
    pub ino: u64,
}

/// What to do next with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing: both sides are as agreed.
    Nothing,
    /// Note that both sides are equal.
    Agree,
    /// Both have the same content: give those attributes to the side that has others.
    Keep(Kept),
    /// Find out whether the server's file has the same content.
    Compare,
    /// Replace what is here by what is there.
    Fetch,
    /// Replace what is there by what is here.
    Store,
    /// Remove what is here.
    DeleteHere,
    /// Remove what is there.
    DeleteThere,
    /// Give what is here another name beside this one.
    Conflict,
}

impl Stored {
    /// Whether the server still has what was agreed. `None`: only a comparison can tell, as the version is the
    /// same and the time is not: a server that was given an earlier copy of its data uses versions again.
    pub fn is_still(&self, there: &Stored) -> Option<bool> {
        let (
            Thing::File { size, checksum },
            Thing::File { size: size_there, checksum: checksum_there },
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

impl Kept {
    /// Those attributes that such a thing keeps: a directory changes its time with every name in it, and
    /// nobody asks for the permissions of a link.
    pub fn of(kind: Kind, mode: u32, mtime: Timestamp, xattrs: u128) -> Kept {
        match kind {
            Kind::File => Kept { mode: mode & 0o777, mtime, xattrs },
            Kind::Directory => Kept { mode: mode & 0o777, ..Kept::default() },
            _ => Kept::default(),
        }
    }

    /// What both sides are to have: each attribute from the side that changed it, the server's if both did.
    pub fn merged(agreed: Option<Kept>, here: Kept, there: Kept) -> Kept {
        let only_here = |same_there: fn(Kept, Kept) -> bool| {
            agreed.is_some_and(|agreed| same_there(agreed, there))
        };
        Kept {
            mode: if only_here(|a, b| a.mode == b.mode) { here.mode } else { there.mode },
            mtime: if only_here(|a, b| a.mtime == b.mtime) { here.mtime } else { there.mtime },
            xattrs: if only_here(|a, b| a.xattrs == b.xattrs) { here.xattrs } else { there.xattrs },
        }
    }
}

/// Decides the next step. `agreed` is `None` if the path was on neither side when they agreed, or they never
/// did; the checksums of `agreed` and `here` are known.
pub fn decide(agreed: Option<&Stored>, here: Option<&State>, there: Option<&Stored>) -> Step {
    let (here, there) = match (here, there) {
        (None, None) => return if agreed.is_some() { Step::Agree } else { Step::Nothing },
        (None, Some(there)) => {
            // Another time is a change, too.
            let unchanged = agreed.is_some_and(|agreed| {
                agreed.is_still(there) == Some(true) && agreed.version == there.version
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
    let Some(unchanged_there) = agreed.map_or(Some(false), |agreed| agreed.is_still(there)) else {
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
        // What is of another kind cannot be replaced at once.
        (Some(false), _, true) if same_kind => Step::Store,
        (Some(false), _, true) => Step::DeleteThere,
        (Some(false), true, false) if same_kind => Step::Fetch,
        (Some(false), true, false) => Step::DeleteHere,
        (Some(false), false, false) => Step::Conflict,
    }
}

/// The content is the same on both sides.
fn attributes(agreed: Option<&Stored>, here: &State, there: &Stored) -> Step {
    let merged = Kept::merged(agreed.map(|agreed| agreed.state.kept), here.kept, there.state.kept);
    if merged != here.kept || merged != there.state.kept {
        return Step::Keep(merged);
    }
    let is_noted = |agreed: &Stored| {
        (agreed.version, agreed.ino) == (there.version, there.ino)
            && agreed.state.kept == merged
            && agreed.state.thing == here.thing
    };
    if agreed.is_some_and(is_noted) { Step::Nothing } else { Step::Agree }
}

fn is_same_kind(a: &Thing, b: &Thing) -> bool {
    matches!(
        (a, b),
        (Thing::File { .. }, Thing::File { .. })
            | (Thing::Directory, Thing::Directory)
            | (Thing::Link(_), Thing::Link(_))
    )
}

/// Whether two things have the same content; `None` if only a comparison can tell. Equal sizes and
/// times prove nothing: encrypted containers and tag editors preserve both.
fn are_equal(here: &State, there: &State) -> Option<bool> {
    let (Thing::File { size, checksum }, Thing::File { size: size_there, checksum: sum_there }) =
        (&here.thing, &there.thing)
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
