//! Consistency checks on the stored namespace, without any I/O.
//!
//! The caller feeds [`Tree`] every row of one snapshot, inodes first, and receives a list of
//! [`Inconsistency`]. The check needs about 80 bytes per inode.

use crate::attr::{Attr, Kind};
use crate::extent::{self, Extent, ObjectName, Source};
use crate::id::Ino;
use crate::name::Name;
use crate::range::Range;
use std::fmt;

/// One inconsistency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inconsistency {
    /// A directory entry refers to an inode that does not exist.
    Nowhere {
        /// The directory.
        dir: Ino,
        /// The name.
        name: Name,
        /// The inode that the entry refers to.
        ino: Ino,
    },
    /// An entry is in a directory that does not exist.
    Adrift {
        /// The directory.
        dir: Ino,
        /// The name.
        name: Name,
        /// The inode that the entry refers to.
        ino: Ino,
    },
    /// The file type of an entry differs from that of its inode.
    Kind {
        /// The directory.
        dir: Ino,
        /// The name.
        name: Name,
        /// The inode that the entry refers to.
        ino: Ino,
    },
    /// The link count does not match the number of entries (for directories: subdirectories).
    Links {
        /// The inode.
        ino: Ino,
        /// The recorded count.
        said: u32,
        /// The actual count.
        found: u32,
    },
    /// The recorded entry count of a directory is wrong.
    Entries {
        /// The directory.
        dir: Ino,
        /// The recorded count.
        said: u64,
        /// The actual count.
        found: u64,
    },
    /// The recorded parent of a directory is wrong.
    Parent {
        /// The directory.
        dir: Ino,
        /// The recorded parent.
        said: Ino,
        /// The directory that contains its entry.
        found: Ino,
    },
    /// A directory has more than one name.
    Names {
        /// The directory.
        dir: Ino,
    },
    /// A linked inode has no directory entry.
    Unnamed {
        /// The inode.
        ino: Ino,
        /// The recorded link count.
        said: u32,
    },
    /// Directories form a cycle that is disconnected from the tree.
    Circle {
        /// One of them.
        dir: Ino,
    },
    /// An inode is unlinked and not open, but still occupies space.
    Removed {
        /// The inode.
        ino: Ino,
    },
    /// The extent map of a file is invalid.
    Extents {
        /// The file.
        ino: Ino,
        /// Where in the file.
        range: Range,
        /// What is wrong with it.
        what: &'static str,
    },
    /// Bytes of a file cannot be read.
    Content {
        /// The file.
        ino: Ino,
        /// Which bytes.
        range: Range,
        /// The object they are in.
        object: ObjectName,
        /// What is wrong with it.
        what: &'static str,
    },
}

impl Inconsistency {
    /// The affected inode.
    pub fn ino(&self) -> Ino {
        match self {
            Inconsistency::Nowhere { ino, .. }
            | Inconsistency::Adrift { ino, .. }
            | Inconsistency::Kind { ino, .. }
            | Inconsistency::Links { ino, .. }
            | Inconsistency::Unnamed { ino, .. }
            | Inconsistency::Removed { ino }
            | Inconsistency::Extents { ino, .. }
            | Inconsistency::Content { ino, .. } => *ino,
            Inconsistency::Entries { dir, .. }
            | Inconsistency::Parent { dir, .. }
            | Inconsistency::Names { dir }
            | Inconsistency::Circle { dir } => *dir,
        }
    }
}

impl fmt::Display for Inconsistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Inconsistency::Nowhere { name, ino, .. } => {
                write!(f, "entry {name} refers to inode {ino}, which does not exist")
            }
            Inconsistency::Adrift { dir, name, .. } => {
                write!(f, "its entry {name} is in directory {dir}, which does not exist")
            }
            Inconsistency::Kind { name, .. } => write!(f, "entry {name} has the wrong file type"),
            Inconsistency::Links { said, found, .. } => {
                write!(f, "link count is {said}, expected {found}")
            }
            Inconsistency::Entries { said, found, .. } => {
                write!(f, "entry count is {said}, expected {found}")
            }
            Inconsistency::Parent { said, found, .. } => {
                write!(f, "parent directory is {said}, expected {found}")
            }
            Inconsistency::Names { .. } => f.write_str("a directory with more than one name"),
            Inconsistency::Unnamed { .. } => f.write_str("no directory entry refers to it"),
            Inconsistency::Circle { .. } => f.write_str("part of a directory cycle"),
            Inconsistency::Removed { .. } => f.write_str("removed, and its space was not freed"),
            Inconsistency::Extents { range, what, .. } => {
                write!(f, "bytes {} to {}: {what}", range.start, range.end)
            }
            Inconsistency::Content { range, object: ObjectName { ino, born, n }, what, .. } => {
                let Range { start, end } = range;
                write!(f, "bytes {start} to {end} are lost: object {ino}.{born}.{n} {what}")
            }
        }
    }
}

/// A range of a file that is stored in an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectUse {
    /// The object.
    pub object: ObjectName,
    /// The file.
    pub ino: Ino,
    /// First byte in the object.
    pub offset: u64,
    /// The bytes of the file.
    pub range: Range,
}

impl ObjectUse {
    /// The damage to the file if the range `bad` of the object is unreadable.
    pub fn affected_by(&self, bad: Range, what: &'static str) -> Option<Inconsistency> {
        let used = Range::of_len(self.offset, self.range.len()).intersect(bad);
        if used.is_empty() {
            return None;
        }
        let range = Range::of_len(self.range.start + (used.start - self.offset), used.len());
        let ObjectUse { object, ino, .. } = *self;
        Some(Inconsistency::Content { ino, range, object, what })
    }
}

/// What is known of an inode.
#[derive(Clone, Debug)]
struct Node {
    ino: Ino,
    kind: Kind,
    links: u32,
    size: u64,
    /// Blocks that the inode counts and no stripe has accounted for yet.
    unseen_blocks: u64,
    unit: u64,
    parent: Ino,
    /// Number of entries that refer to it, and the directory of the last one.
    names: u32,
    linked_from: Ino,
    /// Number of entries in it, and how many of them are directories.
    entries: u64,
    dirs: u32,
    /// State of the cycle search.
    visit: VisitState,
}

/// State of a directory in the cycle search: unvisited, on the current path, or finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VisitState {
    Unvisited,
    OnPath,
    Finished,
}

/// Accumulates the rows of a snapshot and checks them against each other.
#[derive(Debug, Default)]
pub struct Tree {
    nodes: Vec<Node>,
    is_sorted: bool,
    damages: Vec<Inconsistency>,
    uses: Vec<ObjectUse>,
}

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CheckOutcome {
    /// The inconsistencies found.
    pub damages: Vec<Inconsistency>,
    /// Unlinked inodes, which are freed once no client has them open.
    pub removed: Vec<Ino>,
    /// The object ranges that files refer to, sorted by object.
    pub uses: Vec<ObjectUse>,
    /// Number of inodes.
    pub inodes: u64,
}

impl Tree {
    /// Adds an inode. All inodes must be added before the first entry.
    pub fn inode(&mut self, attr: &Attr, unit: u64) {
        self.is_sorted = false;
        self.nodes.push(Node {
            ino: attr.ino,
            kind: attr.kind,
            links: attr.nlink,
            size: attr.size,
            unseen_blocks: attr.blocks,
            unit,
            parent: attr.parent,
            names: 0,
            linked_from: Ino(0),
            entries: 0,
            dirs: 0,
            visit: VisitState::Unvisited,
        });
    }

    fn find(&mut self, ino: Ino) -> Option<usize> {
        if !self.is_sorted {
            self.nodes.sort_unstable_by_key(|node| node.ino);
            self.is_sorted = true;
        }
        self.nodes.binary_search_by_key(&ino, |node| node.ino).ok()
    }

    /// Adds a directory entry.
    pub fn name(&mut self, dir: Ino, name: Name, ino: Ino, kind: Kind) {
        let above = self.find(dir).filter(|at| self.nodes[*at].kind == Kind::Directory);
        if let Some(above) = above {
            self.nodes[above].entries += 1;
            self.nodes[above].dirs += u32::from(kind == Kind::Directory);
        }
        if above.is_none() {
            self.damages.push(Inconsistency::Adrift { dir, name, ino });
            return;
        }
        let Some(at) = self.find(ino) else {
            self.damages.push(Inconsistency::Nowhere { dir, name, ino });
            return;
        };
        let node = &mut self.nodes[at];
        (node.names, node.linked_from) = (node.names + 1, dir);
        if node.kind != kind {
            self.damages.push(Inconsistency::Kind { dir, name, ino });
        }
    }

    /// Adds the stored extents of a stripe.
    pub fn stripe(&mut self, ino: Ino, index: u64, extents: &[Extent]) {
        let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return };
        let all = Range::new(first.range.start, last.range.end.max(first.range.end));
        let at = self.find(ino);
        if let Some(unseen) = at.map(|at| &mut self.nodes[at].unseen_blocks) {
            *unseen = unseen.saturating_sub(extent::blocks(extents));
        }
        let file = at.map(|at| &self.nodes[at]).filter(|node| node.kind == Kind::File);
        let what = match file {
            None => Some("stored for a file that does not exist"),
            Some(_) if extents.windows(2).any(|two| two[0].range.end > two[1].range.start) => {
                Some("stored more than once")
            }
            Some(file)
                if !Range::of_len(index.saturating_mul(file.unit), file.unit).covers(all) =>
            {
                Some("stored in the wrong stripe")
            }
            Some(file) if all.end > file.size => Some("stored past the end of the file"),
            Some(_) => None,
        };
        self.damages.extend(what.map(|what| Inconsistency::Extents { ino, range: all, what }));
        self.uses.extend(extents.iter().filter_map(|extent| match extent.source {
            Source::Object(object, offset) => {
                Some(ObjectUse { object, ino, offset, range: extent.range })
            }
            Source::Inline(_) | Source::Hole => None,
        }));
    }

    /// Completes the check after all rows were added.
    pub fn finish(mut self) -> CheckOutcome {
        // The nodes are in order from here on.
        self.find(Ino::ROOT);
        let mut removed = Vec::new();
        for node in &self.nodes {
            let is_removed = node.names == 0 && node.links == 0;
            if is_removed && node.entries == 0 {
                removed.push(node.ino);
            } else if node.ino != Ino::ROOT && node.names == 0 {
                self.damages.push(Inconsistency::Unnamed { ino: node.ino, said: node.links });
            }
            if node.kind == Kind::File && node.unseen_blocks > 0 {
                let (range, what) = (Range::new(0, node.size), "a stripe is missing or corrupt");
                self.damages.push(Inconsistency::Extents { ino: node.ino, range, what });
            }
            self.damages.extend(node.miscounted().into_iter().flatten());
        }
        for at in 0..self.nodes.len() {
            self.find_cycle(at);
        }
        self.uses.sort_unstable();
        let inodes = self.nodes.len() as u64;
        CheckOutcome { damages: self.damages, removed, uses: self.uses, inodes }
    }

    /// Walks up from a directory until it reaches a visited one or the top.
    fn find_cycle(&mut self, from: usize) {
        let (mut way, mut next) = (Vec::new(), Some(from));
        while let Some(at) = next.filter(|at| self.nodes[*at].visit == VisitState::Unvisited) {
            let Node { ino, kind, names, linked_from, .. } = self.nodes[at];
            if kind != Kind::Directory {
                return;
            }
            self.nodes[at].visit = VisitState::OnPath;
            way.push(at);
            next = if ino == Ino::ROOT || names == 0 { None } else { self.find(linked_from) };
        }
        if let Some(at) = next.filter(|at| self.nodes[*at].visit == VisitState::OnPath) {
            self.damages.push(Inconsistency::Circle { dir: self.nodes[at].ino });
        }
        way.into_iter().for_each(|at| self.nodes[at].visit = VisitState::Finished);
    }
}

impl Node {
    /// The recorded counts and parent that do not match the entries found.
    fn miscounted(&self) -> [Option<Inconsistency>; 4] {
        let (ino, dir, said) = (self.ino, self.ino, self.links);
        let is_dir = self.kind == Kind::Directory;
        let found = match is_dir {
            true if self.links == 0 && self.names == 0 => 0,
            true => 2 + self.dirs,
            // A missing entry is reported as `Unnamed`.
            false if self.names == 0 => self.links,
            false => self.names,
        };
        let links = (said != found).then_some(Inconsistency::Links { ino, said, found });
        let (said, found) = (self.size, self.entries);
        let entries =
            (is_dir && said != found).then_some(Inconsistency::Entries { dir, said, found });
        let (said, found) = (self.parent, self.linked_from);
        let moved = is_dir && self.names == 1 && said != found;
        let names = (is_dir && self.names > 1).then_some(Inconsistency::Names { dir });
        [links, entries, moved.then_some(Inconsistency::Parent { dir, said, found }), names]
    }
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{CheckOutcome as Checked, Inconsistency as Damage, ObjectUse as Use};

#[cfg(test)]
mod tests;
