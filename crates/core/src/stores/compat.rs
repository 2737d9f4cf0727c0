//! The timer of mark-and-sweep in a cluster, for programs written against release 6834e99.

#![allow(deprecated)]

use crate::extent::ObjectName;
use crate::limits::COLLECT_GAP;
use crate::{BootTime, Ino};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks how long the objects of a cluster have been unused, over repeated scans.
#[deprecated = "garbage collection counts references and has no sweeps"]
#[derive(Clone, Debug, Default)]
pub struct Unused {
    previous: BTreeMap<ObjectName, BootTime>,
    current: BTreeMap<ObjectName, BootTime>,
    freed: BTreeSet<Ino>,
}

impl Unused {
    /// Starts a scan. The objects of the `freed` inodes need not wait.
    pub fn begin(&mut self, freed: BTreeSet<Ino>) {
        self.freed.extend(freed);
    }

    /// Records an unused object, and returns whether to remove it.
    pub fn saw(&mut self, name: ObjectName, now: BootTime) -> bool {
        let since = *self.previous.get(&name).unwrap_or(&now);
        let is_due = now.since(since) >= COLLECT_GAP || self.freed.contains(&name.ino);
        if !is_due {
            self.current.insert(name, since);
        }
        is_due
    }

    /// Ends a complete scan. An object that it did not record starts over.
    pub fn end(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        self.freed.clear();
    }
}
