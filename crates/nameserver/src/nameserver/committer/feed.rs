//! The recent changes of the tree, for mounts that raise events. They are recorded only while a
//! mount asks for them, and a reader that falls behind misses some.
//!
//! The files that mounts are writing are tracked all the time, so that each gets its close.

use super::AnswerKey;
use super::diff::{Diff, linked};
use super::writers::{Evidence, Mark, OpenFile, Writers};
use crate::storage::metadata::Dentry;
use dfs_core::attr::Kind;
use dfs_core::event::{Action, Link};
use dfs_core::history::view::is_old;
use dfs_core::{Ino, OpId, SessionId};
use dfs_proto::convert::ino_from;
use dfs_proto::v1;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// The most changes that are kept.
const KEPT_MAX: usize = 65_536;
/// The most changes in one read.
const READ_MAX: usize = 1000;
/// The most closes that are taken from one mark.
const MARK_CLOSES_MAX: usize = 16;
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
    pub(crate) kind: Kind,
    pub(crate) action: Action,
    /// As in [`Notice`](dfs_core::event::Notice).
    pub(crate) is_finished: bool,
}

impl Change {
    fn closed(origin: Option<SessionId>, ino: Ino) -> Change {
        let (kind, action) = (Kind::File, Action::Written);
        Change { origin, link: None, ino, kind, action, is_finished: true }
    }
}

/// A committed operation.
pub(super) struct Operation {
    /// `None` for the path API.
    pub(super) key: Option<AnswerKey>,
    pub(super) verb: &'static str,
    /// The inode of its outcome, and whether the operation has created it.
    pub(super) object: Option<Ino>,
    pub(super) is_new: bool,
    /// Empty while nothing is recorded.
    pub(super) changes: Vec<Change>,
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
    writers: Writers,
}

impl State {
    fn end(&self) -> u64 {
        self.first + self.kept.len() as u64
    }

    fn push(&mut self, change: Change) {
        if self.read_at.is_none() {
            return;
        }
        if self.kept.len() == KEPT_MAX {
            self.kept.pop_front();
            self.first += 1;
        }
        self.kept.push_back(change);
    }

    fn close(&mut self, sid: SessionId, ino: Ino, matches: impl FnOnce(&OpenFile) -> bool) {
        if self.writers.close(sid, ino, matches) {
            self.push(Change::closed(Some(sid), ino));
        }
    }

    /// Applies the mark of a mount's operation. Returns the file that stays open after it.
    fn apply_mark(&mut self, key: AnswerKey, operation: &Operation) -> Option<Ino> {
        let mark = self.writers.take_mark(key.sid, key.op)?;
        let open = operation.object.or(mark.ino).filter(|_| mark.is_open);
        for ino in mark.closed {
            // Only a request about a file is ordered after the last commit of that file.
            if open == Some(ino) || operation.changes.iter().any(|change| change.ino == ino) {
                self.close(key.sid, ino, |file| file.op < key.op);
            }
        }
        let evidence = operation.object.map_or(Evidence::Stated, |_| Evidence::Changed);
        open.inspect(|ino| self.writers.open(key.sid, *ino, OpenFile { op: key.op, evidence }))
    }

    /// Adds the changes of an operation, and the closes before and after them.
    fn add(&mut self, operation: Operation) {
        let open = operation.key.and_then(|key| self.apply_mark(key, &operation));
        let Operation { key, verb, object, is_new, changes } = operation;
        let writes = changes.iter().filter(|change| change.action == Action::Written);
        let written = BTreeSet::from_iter(writes.map(|change| change.ino));
        for mut change in changes {
            let is_named = matches!(change.action, Action::Created | Action::MovedTo(_));
            if is_named && change.kind == Kind::File && !written.contains(&change.ino) {
                if let Some(key) = key.filter(|_| is_new && open.is_none() && verb != "mknod") {
                    let file = OpenFile { op: key.op, evidence: Evidence::Leased };
                    self.writers.open(key.sid, change.ino, file);
                }
                change.is_finished = !self.writers.is_open(change.ino);
            }
            self.push(change);
        }
        // truncate(2) opens no file.
        if open.is_some() || key.is_some() && verb == "truncate" {
            return;
        }
        for ino in written {
            key.inspect(|key| _ = self.writers.close(key.sid, ino, |_| true));
            self.push(Change::closed(key.map(|key| key.sid), ino));
        }
        if let Some((key, ino)) = key.zip(object).filter(|_| verb == "commit") {
            self.close(key.sid, ino, |file| file.evidence != Evidence::Leased);
        }
    }
}

impl Feed {
    /// Whether the changes of the next commit must be [added](Feed::add).
    pub(super) fn is_recording(&self) -> bool {
        let mut state = self.state.lock();
        if state.read_at.is_some_and(|at| at.elapsed() > LINGER) {
            // The unused number shows the gap to a reader that returns.
            (state.first, state.kept, state.read_at) = (state.end() + 1, VecDeque::new(), None);
        }
        state.read_at.is_some()
    }

    /// Records the next changes for readers that are about to return.
    pub(crate) fn start_recording(&self) {
        self.state.lock().read_at = Some(Instant::now());
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let end = state.end();
        change(&mut state);
        let has_grown = state.end() > end;
        drop(state);
        if has_grown {
            self.added.notify_waiters();
        }
    }

    pub(super) fn add(&self, operations: Vec<Operation>) {
        self.update(|state| operations.into_iter().for_each(|operation| state.add(operation)));
    }

    /// Keeps the mark of a request until its operation commits.
    pub(crate) fn add_mark(
        &self,
        sid: SessionId,
        op: OpId,
        done_below: OpId,
        mark: &v1::WriterMark,
    ) {
        let closed = mark.closed.iter().take(MARK_CLOSES_MAX).map(|ino| Ino(*ino)).collect();
        let mark = Mark { ino: live_inode(mark.ino), is_open: mark.is_open, closed };
        self.state.lock().writers.add_mark(sid, op, done_below, mark);
    }

    /// Applies the closes that a mount reports.
    pub(crate) fn report(&self, sid: SessionId, report: &v1::WriterReport) {
        let open = BTreeSet::from_iter(report.open.iter().copied().filter_map(live_inode));
        self.update(|state| {
            for ino in &open {
                state.writers.open(sid, *ino, OpenFile { op: OpId(0), evidence: Evidence::Stated });
            }
            if report.close_below_op != 0 {
                for ino in state.writers.files(sid).into_iter().filter(|ino| !open.contains(ino)) {
                    state.close(sid, ino, |file| file.op.0 < report.close_below_op);
                }
            }
            for &v1::ClosedFile { ino, below_op } in &report.closed {
                state.close(sid, Ino(ino), |file| below_op == 0 || file.op.0 < below_op);
            }
        });
    }

    /// Closes an empty file of a client that reports no closes.
    pub(crate) fn lease_ended(&self, sid: SessionId, ino: Ino) {
        self.update(|state| state.close(sid, ino, |file| file.evidence == Evidence::Leased));
    }

    /// Closes the files of a session that has lapsed or ended.
    pub(crate) fn session_ended(&self, sid: SessionId) {
        self.update(|state| {
            for ino in state.writers.end_session(sid) {
                state.push(Change::closed(Some(sid), ino));
            }
        });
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

/// An inode number of a client, if it can be that of a file in the live tree.
fn live_inode(number: u64) -> Option<Ino> {
    Some(ino_from(number)).filter(|ino| ino.0 != 0 && !is_old(*ino))
}

/// The changes of one operation.
pub(super) fn changes_of(diff: &Diff, origin: Option<SessionId>) -> Vec<Change> {
    let link = |entry: &Dentry| Link { dir: entry.dir, name: entry.name.clone() };
    let of_entry = |entry: &Dentry, action| {
        let (ino, kind) = (entry.ino, entry.kind);
        Change { origin, link: Some(link(entry)), ino, kind, action, is_finished: false }
    };
    let (mut changes, mut added) = (Vec::new(), diff.added.clone());
    let targets = BTreeSet::from_iter(added.values().map(link));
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
        let of_inode =
            |action| Change { origin, link: None, ino, kind: new.kind, action, is_finished: false };
        changes.extend((is_written && new.kind == Kind::File).then(|| of_inode(Action::Written)));
        changes.extend(is_changed.then(|| of_inode(Action::Changed)));
    }
    changes
}

#[cfg(test)]
mod tests;
