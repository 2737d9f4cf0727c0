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

impl Link {
    /// Stands for a directory that the receiver of a [`Notice`] does not see.
    #[doc(hidden)]
    pub const HIDDEN: Ino = Ino(0);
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

/// An event, and whether it announces a finished file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct Notice {
    pub event: Event,
    /// With `Written`, this is the close and not a change of content. With a new name, no client is
    /// writing the file, so no close will follow.
    pub is_finished: bool,
}

impl Notice {
    /// Like [`Event::within`], but a rename stays one. Its invisible side is [`Link::HIDDEN`], with
    /// the name of the visible side.
    pub fn within(self, mut is_visible: impl FnMut(Ino) -> bool) -> Option<Notice> {
        let is_rename = matches!(self.event.action, Action::MovedTo(_));
        let mut event = self.event.within(|dir| dir != Link::HIDDEN && is_visible(dir))?;
        let hidden = || Link { dir: Link::HIDDEN, name: event.link.name.clone() };
        (event.link, event.action) = match event.action {
            Action::Created if is_rename => (hidden(), Action::MovedTo(event.link.clone())),
            Action::Removed if is_rename => (event.link.clone(), Action::MovedTo(hidden())),
            action => (event.link, action),
        };
        Some(Notice { event, is_finished: self.is_finished })
    }
}

/// A bounded queue that merges repeated changes of a file.
#[derive(Debug, Default)]
pub struct Queue {
    events: VecDeque<Notice>,
    /// The queued events after the last change of a name.
    mergeable: BTreeSet<Notice>,
}

impl Queue {
    /// The most events in the queue.
    pub const MAX: usize = 16_384;

    /// Adds an event. Returns false if there is no room.
    pub fn push(&mut self, event: Event) -> bool {
        self.push_notice(Notice { event, is_finished: false })
    }

    /// Like [`push`](Queue::push). The last close of a file stays behind its last write.
    #[doc(hidden)]
    pub fn push_notice(&mut self, notice: Notice) -> bool {
        if self.mergeable.contains(&notice) {
            return true;
        }
        if self.events.len() == Queue::MAX {
            return false;
        }
        match notice.event.action {
            Action::Written | Action::Changed => {
                self.mergeable.remove(&Notice { is_finished: true, ..notice.clone() });
                self.mergeable.insert(notice.clone());
            }
            _ => self.mergeable.clear(),
        }
        self.events.push_back(notice);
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
        self.pop_notice().map(|notice| notice.event)
    }

    /// Like [`pop`](Queue::pop).
    #[doc(hidden)]
    pub fn pop_notice(&mut self) -> Option<Notice> {
        self.events.pop_front().inspect(|notice| _ = self.mergeable.remove(notice))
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
    fn notice_of_a_rename_hides_the_invisible_directory_and_name() {
        let secret = || Link { dir: Ino(1), name: Name::new(b"secret").unwrap() };
        let moved = |link, to| Notice {
            event: Event { link, ..event(0, Action::MovedTo(to)) },
            is_finished: true,
        };
        let seen = |notice: Notice| notice.within(|dir| dir != Ino(1));
        assert_eq!(seen(moved(secret(), link(2))), Some(moved(link(0), link(2))));
        assert_eq!(seen(moved(link(2), secret())), Some(moved(link(2), link(0))));
        assert_eq!(seen(moved(link(0), link(2))), Some(moved(link(0), link(2))));
        assert_eq!(seen(moved(link(0), secret())), None);
    }

    #[test]
    fn queue_ends_with_the_close_that_follows_the_last_write() {
        let mut queue = Queue::default();
        for is_finished in [true, false, true, false, true] {
            assert!(queue.push_notice(Notice { event: event(1, Action::Written), is_finished }));
        }
        let closes = std::iter::from_fn(|| queue.pop_notice()).map(|it| it.is_finished);
        assert_eq!(Vec::from_iter(closes), [true, false, true]);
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
