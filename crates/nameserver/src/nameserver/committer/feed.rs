//! The recent changes of the tree, for mounts that raise events. They are recorded only while a
//! mount asks for them, and a reader that falls behind misses some.

use super::diff::{Diff, linked};
use crate::storage::metadata::Dentry;
use dfs_core::attr::Kind;
use dfs_core::event::{Action, Link};
use dfs_core::{Ino, SessionId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// The most changes that are kept.
const KEPT_MAX: usize = 65_536;
/// The most changes in one read.
const READ_MAX: usize = 1000;
/// Recording ends this long after the last read.
const LINGER: Duration = Duration::from_secs(60);

/// One change.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// `None` for the path API.
    pub(crate) origin: Option<SessionId>,
    /// `None` for a change of the inode, which concerns all its names.
    pub(crate) link: Option<Link>,
    pub(crate) ino: Ino,
    pub(crate) is_directory: bool,
    pub(crate) action: Action,
}

/// The result of a read.
pub(crate) struct Page {
    pub(crate) missed: u64,
    pub(crate) changes: Vec<Change>,
    /// The number of the change that follows.
    pub(crate) next: u64,
}

/// The numbered changes.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while nothing is recorded.
    read_at: Option<Instant>,
    /// The number of the first kept change.
    first: u64,
    kept: VecDeque<Change>,
}

impl Feed {
    /// Whether the changes of the next commit must be [added](Feed::add).
    pub(super) fn is_recording(&self) -> bool {
        let mut state = self.state.lock();
        if state.read_at.is_some_and(|at| at.elapsed() > LINGER) {
            // The unused number shows the gap to a reader that returns.
            let first = state.first + state.kept.len() as u64 + 1;
            *state = State { first, ..State::default() };
        }
        state.read_at.is_some()
    }

    pub(super) fn add(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for change in changes {
            if state.kept.len() == KEPT_MAX {
                state.kept.pop_front();
                state.first += 1;
            }
            state.kept.push_back(change);
        }
        drop(state);
        self.added.notify_waiters();
    }

    /// Completes when a change is added after this call.
    pub(crate) fn added(&self) -> Notified<'_> {
        self.added.notified()
    }

    /// All changes of some inodes from number `next` on.
    pub(crate) fn changes_from(&self, next: u64, is_wanted: impl Fn(Ino) -> bool) -> Vec<Change> {
        let state = self.state.lock();
        let later = state.kept.iter().skip(next.saturating_sub(state.first) as usize);
        later.filter(|change| is_wanted(change.ino)).cloned().collect()
    }

    /// The changes from number `next` on; none for a number in the future.
    pub(crate) fn read(&self, next: u64) -> Page {
        let mut state = self.state.lock();
        state.read_at = Some(Instant::now());
        let skipped = next.saturating_sub(state.first).min(state.kept.len() as u64);
        let changes = Vec::from_iter(state.kept.range(skipped as usize..).take(READ_MAX).cloned());
        let missed = state.first.saturating_sub(next);
        Page { missed, next: state.first + skipped + changes.len() as u64, changes }
    }
}

/// The changes of one operation.
pub(super) fn changes_of(diff: &Diff, origin: Option<SessionId>) -> Vec<Change> {
    let link = |entry: &Dentry| Link { dir: entry.dir, name: entry.name.clone() };
    let of_entry = |entry: &Dentry, action| {
        let is_directory = entry.kind == Kind::Directory;
        Change { origin, link: Some(link(entry)), ino: entry.ino, is_directory, action }
    };
    let (mut changes, mut added) = (Vec::new(), diff.added.clone());
    let targets = std::collections::BTreeSet::from_iter(added.values().map(link));
    for entry in &diff.removed {
        match added.remove(&entry.ino) {
            Some(to) => changes.push(of_entry(entry, Action::MovedTo(link(&to)))),
            // Linux reports no removal of a name that is replaced.
            None if targets.contains(&link(entry)) => {}
            None => changes.push(of_entry(entry, Action::Removed)),
        }
    }
    changes.extend(added.values().map(|entry| of_entry(entry, Action::Created)));
    for (&ino, change) in &diff.inodes {
        let Some(new) = linked(&change.new) else { continue };
        let (is_written, is_changed) = match &change.old {
            None => (new.size > 0, false),
            Some(old) => {
                // Compaction changes the version, but no time.
                let is_written = old.content_ver != new.content_ver && old.ctime != new.ctime;
                let is_other = old.own_version() != new.own_version()
                    && old.ctime != new.ctime
                    && !diff.added.contains_key(&ino);
                let access = (old.mode, old.uid, old.gid) != (new.mode, new.uid, new.gid);
                (is_written, access || (is_other && !is_written))
            }
        };
        let is_directory = new.kind == Kind::Directory;
        let of_inode = |action| Change { origin, link: None, ino, is_directory, action };
        changes.extend((is_written && new.kind == Kind::File).then(|| of_inode(Action::Written)));
        changes.extend(is_changed.then(|| of_inode(Action::Changed)));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reader_learns_of_an_overflow_and_of_a_pause_in_the_recording() {
        let (feed, ino, action) = (Feed::default(), Ino(2), Action::Written);
        let change = Change { origin: None, link: None, ino, is_directory: false, action };
        assert!(!feed.is_recording());
        let next = feed.read(u64::MAX).next;
        assert!(feed.is_recording());
        feed.add(vec![change; 10 * KEPT_MAX]);
        let page = feed.read(next);
        assert_eq!((page.missed, page.changes.len()), (9 * KEPT_MAX as u64, READ_MAX));
        assert_eq!(feed.read(page.next).missed, 0);
        let next = feed.read(u64::MAX).next;
        tokio::time::advance(LINGER * 2).await;
        assert!(!feed.is_recording());
        assert_eq!(feed.read(next).missed, 1);
    }
}
