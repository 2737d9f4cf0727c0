//! The new directories in which exclusive creations return early
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A directory is *unfinished* from its `mkdir` until a renewal omits it. Only so long does the
//! server keep other clients from its names after a lapse. It never becomes unfinished again.

use super::unconfirmed::Delegation;
use crate::early_deadline::early_deadline;
use dfs_core::limits::UNFINISHED_MAX;
use dfs_core::{BootTime, Ino};
use std::collections::BTreeMap;
use std::time::Duration;

/// A directory is finished after this time without an exclusive creation in it or below.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// A directory and its current delegation.
pub(super) type Delegated = (Ino, Option<Delegation>);

/// The unfinished directories.
#[derive(Default)]
pub(super) struct Unfinished(BTreeMap<Ino, Directory>);

struct Directory {
    /// Its first delegation, which ends when another client looks into it.
    delegation: Delegation,
    until: BootTime,
    /// The server protects its names: it has had an exclusive creation, or its parent was new.
    is_filling: bool,
}

impl Directory {
    fn is_new(&self, now: BootTime, delegation: Option<Delegation>) -> bool {
        now < self.until && delegation == Some(self.delegation)
    }
}

impl Unfinished {
    /// Adds a directory that this client has just created, if it is delegated.
    pub(super) fn add(&mut self, now: BootTime, (dir, delegation): Delegated, is_filling: bool) {
        if let Some(delegation) = delegation.filter(|_| self.0.len() < UNFINISHED_MAX) {
            let until = now + early_deadline(IDLE_MAX);
            self.0.insert(dir, Directory { delegation, until, is_filling });
        }
    }

    pub(super) fn contains(&self, dir: Ino) -> bool {
        self.0.contains_key(&dir)
    }

    /// Records an exclusive creation in the first directory of `path`, which its ancestors follow.
    /// Returns whether a creation there may return early. One that `is_confirmed` allows the next.
    pub(super) fn extend(&mut self, now: BootTime, path: &[Delegated], is_confirmed: bool) -> bool {
        let mut is_allowed = None;
        for (dir, delegation) in path {
            let Some(own) = self.0.get_mut(dir).filter(|it| it.is_new(now, *delegation)) else {
                break;
            };
            own.until = now + early_deadline(IDLE_MAX);
            own.is_filling |= is_confirmed && is_allowed.is_none();
            is_allowed.get_or_insert(own.is_filling);
        }
        is_allowed == Some(true)
    }

    /// Finishes those of `confirmed` that are idle or shared. Returns whether there were any.
    pub(super) fn finish(&mut self, now: BootTime, confirmed: &[Delegated]) -> bool {
        let before = self.0.len();
        for (dir, delegation) in confirmed {
            if self.0.get(dir).is_some_and(|it| !it.is_new(now, *delegation)) {
                self.0.remove(dir);
            }
        }
        self.0.len() < before
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Ino> + '_ {
        self.0.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOP: Delegated = (Ino(2), Some(Delegation(2)));
    const LEFT: Delegated = (Ino(3), Some(Delegation(3)));
    const RIGHT: Delegated = (Ino(4), Some(Delegation(4)));

    fn at(halves: u32) -> BootTime {
        BootTime(IDLE_MAX * halves / 2)
    }

    fn tree() -> Unfinished {
        let mut unfinished = Unfinished::default();
        [TOP, LEFT, RIGHT].into_iter().for_each(|dir| unfinished.add(at(0), dir, dir != TOP));
        unfinished
    }

    #[test]
    fn top_of_a_tree_needs_one_confirmed_creation() {
        let mut unfinished = tree();
        assert!(unfinished.extend(at(0), &[LEFT, TOP], true));
        assert!(!unfinished.extend(at(0), &[TOP], false));
        unfinished.extend(at(0), &[TOP], true);
        assert!(unfinished.extend(at(0), &[TOP], false));
        assert!(!unfinished.extend(at(0), &[(Ino(1), Some(Delegation(1)))], true));
    }

    #[test]
    fn creation_keeps_its_path_unfinished_and_idle_directories_finish() {
        let mut unfinished = tree();
        assert!(unfinished.extend(at(1), &[LEFT, TOP], false));
        assert!(!unfinished.finish(at(1), &[TOP, LEFT, RIGHT]));
        assert!(!unfinished.extend(at(2), &[RIGHT, TOP], false));
        assert!(unfinished.finish(at(2), &[TOP, LEFT, RIGHT]));
        assert!(unfinished.all().eq([TOP.0, LEFT.0]));
    }

    #[test]
    fn recalled_directory_is_not_new_again_and_finishes_after_its_changes() {
        let (mut unfinished, again) = (tree(), (LEFT.0, Some(Delegation(9))));
        assert!(!unfinished.extend(at(0), &[again, TOP], true));
        assert!(!unfinished.finish(at(0), &[TOP, RIGHT]));
        assert!(unfinished.finish(at(0), &[again]) && !unfinished.contains(LEFT.0));
    }
}
