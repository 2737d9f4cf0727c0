//! The decisions of mark-and-sweep garbage collection, for programs written against release 6834e99.
//!
//! The server does not use them: it counts references.

#![allow(deprecated)]

use crate::extent::ObjectName;
use crate::limits::{COLLECT_CANDIDATES, COLLECT_GAP};
use crate::{BootTime, Ino};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The objects that stripes refer to.
#[deprecated = "garbage collection counts references and has no sweeps"]
#[derive(Clone, Debug, Default)]
pub struct Marks(BTreeSet<ObjectName>);

impl FromIterator<ObjectName> for Marks {
    fn from_iter<I: IntoIterator<Item = ObjectName>>(names: I) -> Marks {
        Marks(names.into_iter().collect())
    }
}

impl Marks {
    /// Whether a stripe refers to the object.
    pub fn contains(&self, name: ObjectName) -> bool {
        self.0.contains(&name)
    }

    /// The number of objects.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

/// A stored object.
#[deprecated = "garbage collection counts references and has no sweeps"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name.
    pub name: ObjectName,
    /// The time since it was written.
    pub age: Duration,
}

/// Unreferenced objects, with the time since which every sweep has found them so.
#[deprecated = "garbage collection counts references and has no sweeps"]
pub type Candidates = BTreeMap<ObjectName, BootTime>;

/// What protects objects in one sweep.
///
/// Read `lowest_live` first, then the marks, then the listing. An upload that ends in between is
/// then either still protected or already marked.
#[deprecated = "garbage collection counts references and has no sweeps"]
pub struct View<'a> {
    /// The start of the sweep.
    pub now: BootTime,
    /// The objects that stripes refer to.
    pub marks: &'a Marks,
    /// The lowest version number of an active upload, or without one, the next to be allocated.
    pub lowest_live: u64,
    /// Whether a reader holds the object.
    pub pinned: &'a dyn Fn(ObjectName) -> bool,
    /// Whether the inode has been freed.
    pub freed: &'a dyn Fn(Ino) -> bool,
}

impl View<'_> {
    fn is_free(&self, object: &Listed) -> bool {
        object.name.born < self.lowest_live
            && (object.age >= COLLECT_GAP || (self.freed)(object.name.ino))
            && !self.marks.contains(object.name)
            && !(self.pinned)(object.name)
    }
}

/// The result of a sweep.
#[deprecated = "garbage collection counts references and has no sweeps"]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The objects to remove.
    pub remove: Vec<ObjectName>,
    /// The `before` argument of the next sweep.
    pub candidates: Candidates,
}

/// Selects the objects that were unprotected in all sweeps of the last [`COLLECT_GAP`], and the
/// unprotected objects of freed inodes. `before` are the candidates of the previous sweep.
#[deprecated = "garbage collection counts references and has no sweeps"]
pub fn sweep(
    view: &View<'_>,
    listed: impl IntoIterator<Item = Listed>,
    before: &Candidates,
) -> Decision {
    let mut decision = Decision::default();
    for Listed { name, .. } in listed.into_iter().filter(|object| view.is_free(object)) {
        let since = before.get(&name).copied();
        if (view.freed)(name.ino) || since.is_some_and(|at| view.now.since(at) >= COLLECT_GAP) {
            decision.remove.push(name);
        } else if since.is_some() || decision.candidates.len() < COLLECT_CANDIDATES {
            decision.candidates.insert(name, since.unwrap_or(view.now));
        }
    }
    decision
}
