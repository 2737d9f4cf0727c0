//! The files that mounts have changed and not closed yet (`docs/internals/design/events.md`).

use dfs_core::limits::{GRANTS_PER_SESSION, REPLAY_SLOTS};
use dfs_core::{Ino, OpId, SessionId};
use std::collections::{BTreeMap, HashMap};

/// The marks kept for a session. Those of failed operations stay until the client has the replies.
const MARKS_MAX: usize = 16 * REPLAY_SLOTS;

/// What a client states about its writers in a request (`WriterMark`).
#[derive(Debug, Default)]
pub(crate) struct Mark {
    /// The file that the request writes, unless it creates one.
    pub(crate) ino: Option<Ino>,
    /// That file is still open for writing.
    pub(crate) is_open: bool,
    /// Files that were closed before the request.
    pub(crate) closed: Vec<Ino>,
}

/// Why a file counts as open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// A marked operation has changed it.
    Changed,
    /// The client has named it, and may never have had permission to write it.
    Stated,
    /// An operation without a mark has created it empty. The end of its lease counts as the close.
    Leased,
}

/// A file that one session is writing.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenFile {
    /// The latest operation that has changed it; 0 if that is not known.
    pub(super) op: OpId,
    pub(super) evidence: Evidence,
}

#[derive(Debug, Default)]
struct Session {
    /// The marks of operations that are not committed yet.
    marks: BTreeMap<OpId, Mark>,
    files: BTreeMap<Ino, OpenFile>,
}

/// The open files of all sessions.
#[derive(Debug, Default)]
pub(super) struct Writers {
    sessions: HashMap<SessionId, Session>,
    /// The number of sessions that have each file open.
    counts: HashMap<Ino, usize>,
}

impl Writers {
    /// Keeps a mark until its operation commits, or the client has the reply.
    pub(super) fn add_mark(&mut self, sid: SessionId, op: OpId, done_below: OpId, mark: Mark) {
        let marks = &mut self.sessions.entry(sid).or_default().marks;
        while marks.first_key_value().is_some_and(|(first, _)| *first < done_below) {
            marks.pop_first();
        }
        if marks.len() < MARKS_MAX {
            marks.insert(op, mark);
        }
    }

    pub(super) fn take_mark(&mut self, sid: SessionId, op: OpId) -> Option<Mark> {
        self.sessions.get_mut(&sid)?.marks.remove(&op)
    }

    pub(super) fn is_open(&self, ino: Ino) -> bool {
        self.counts.contains_key(&ino)
    }

    pub(super) fn open(&mut self, sid: SessionId, ino: Ino, new: OpenFile) {
        let files = &mut self.sessions.entry(sid).or_default().files;
        if let Some(file) = files.get_mut(&ino) {
            file.op = file.op.max(new.op);
            if file.evidence != Evidence::Changed {
                file.evidence = new.evidence;
            }
        } else if files.len() < GRANTS_PER_SESSION {
            files.insert(ino, new);
            *self.counts.entry(ino).or_default() += 1;
        }
    }

    /// Closes a file if it `matches`. Returns whether that raises an event.
    pub(super) fn close(
        &mut self,
        sid: SessionId,
        ino: Ino,
        matches: impl FnOnce(&OpenFile) -> bool,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&sid) else { return false };
        let Some(file) = session.files.get(&ino).copied().filter(matches) else { return false };
        session.files.remove(&ino);
        self.counts.entry(ino).and_modify(|count| *count -= 1);
        let is_last = self.counts.get(&ino) == Some(&0);
        if is_last {
            self.counts.remove(&ino);
        }
        // A false statement must not announce the unfinished file of another client.
        is_last || file.evidence != Evidence::Stated
    }

    /// The open files of a session.
    pub(super) fn files(&self, sid: SessionId) -> Vec<Ino> {
        self.sessions.get(&sid).iter().flat_map(|it| it.files.keys().copied()).collect()
    }

    /// Forgets a session. Returns the files whose close raises an event.
    pub(super) fn end_session(&mut self, sid: SessionId) -> Vec<Ino> {
        let mut closed = self.files(sid);
        closed.retain(|ino| self.close(sid, *ino, |_| true));
        self.sessions.remove(&sid);
        closed
    }
}
