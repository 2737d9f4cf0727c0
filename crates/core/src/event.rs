//! The changes of other clients, as a mount reports them to programs that watch files.

use crate::Ino;
use crate::name::Name;
use std::collections::{BTreeSet, VecDeque};

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link {
    /// The directory.
    pub dir: Ino,
    /// The name.
    pub name: Name,
}

/// What has happened to a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// It was added.
    Created,
    /// It was removed.
    Removed,
    /// It was renamed.
    MovedTo(Link),
    /// Its file has new content.
    Written,
    /// Its inode has new attributes.
    Changed,
}

/// A committed change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// The name before the change, or the new one if there was none.
    pub link: Link,
    /// Its inode.
    pub ino: Ino,
    /// Whether that is a directory.
    pub is_directory: bool,
    /// What has happened.
    pub action: Action,
}

impl Event {
    /// The event as it appears to someone who sees only some directories.
    pub fn within(self, mut is_visible: impl FnMut(Ino) -> bool) -> Option<Event> {
        match (is_visible(self.link.dir), &self.action) {
            (true, Action::MovedTo(to)) if !is_visible(to.dir) => {
                Some(Event { action: Action::Removed, ..self })
            }
            (false, Action::MovedTo(to)) if is_visible(to.dir) => {
                Some(Event { link: to.clone(), action: Action::Created, ..self })
            }
            (is_visible, _) => is_visible.then_some(self),
        }
    }
}

/// A bounded queue that merges repeated changes of a file.
#[derive(Debug, Default)]
pub struct Queue {
    events: VecDeque<Event>,
    /// The queued events after the last change of a name.
    mergeable: BTreeSet<Event>,
}

impl Queue {
    /// The most events in the queue.
    pub const MAX: usize = 16_384;

    /// Adds an event. Returns false if there is no room.
    pub fn push(&mut self, event: Event) -> bool {
        if self.mergeable.contains(&event) {
            return true;
        }
        if self.events.len() == Queue::MAX {
            return false;
        }
        match event.action {
            Action::Written | Action::Changed => _ = self.mergeable.insert(event.clone()),
            _ => self.mergeable.clear(),
        }
        self.events.push_back(event);
        true
    }

    /// The number of events.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Whether there is no event.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Removes the oldest event.
    pub fn pop(&mut self) -> Option<Event> {
        self.events.pop_front().inspect(|event| _ = self.mergeable.remove(event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(dir: u64) -> Link {
        Link { dir: Ino(dir), name: Name::new(b"name").unwrap() }
    }

    fn event(dir: u64, action: Action) -> Event {
        Event { link: link(dir), ino: Ino(9), is_directory: false, action }
    }

    #[test]
    fn rename_shows_only_its_visible_side() {
        let seen =
            |dirs: &[u64]| event(1, Action::MovedTo(link(2))).within(|dir| dirs.contains(&dir.0));
        assert_eq!(seen(&[1, 2]), Some(event(1, Action::MovedTo(link(2)))));
        assert_eq!(seen(&[1]), Some(event(1, Action::Removed)));
        assert_eq!(seen(&[2]), Some(event(2, Action::Created)));
        assert_eq!(seen(&[]), None);
    }

    #[test]
    fn queue_is_bounded_and_merges_only_between_changes_of_names() {
        use Action::{Created, Written};
        let mut queue = Queue::default();
        for action in [Written, Written, Created, Created, Written, Written] {
            assert!(queue.push(event(1, action)));
        }
        let actions = Vec::from_iter(std::iter::from_fn(|| queue.pop()).map(|it| it.action));
        assert_eq!(actions, [Written, Created, Created, Written]);
        let accepted =
            (0..10 * Queue::MAX as u64).filter(|dir| queue.push(event(*dir, Written))).count();
        assert_eq!(accepted, Queue::MAX);
    }
}
