//! The entries of kernel requests that must not take effect twice.
//!
//! A request without an entry has had no effect, or can be repeated. Its entry is written before
//! its change, and removed after a refusal or after the reply to the kernel.

use super::{Key, Kind, Table};
use dfs_core::{Code, FsError, Ino};
use dfs_proto::v1;
use prost::Message;
use std::any::Any;

/// What an earlier daemon has done for a request that the kernel sends again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has made the change. The inode is that of a new name, and otherwise meaningless.
    Done(Ino),
    /// It may have made the change.
    Unknown,
}

#[derive(Clone, PartialEq, Message)]
struct RequestEntry {
    #[prost(bool, tag = "1")]
    is_done: bool,
    #[prost(uint64, tag = "2")]
    ino: u64,
    /// The size of the file after an append that is in progress.
    #[prost(uint64, tag = "3")]
    appended_to: u64,
}

impl Outcome {
    /// The outcome of a change with this reply from the server. `None` if nothing was changed.
    pub(crate) fn of(reply: Result<&dyn Any, &FsError>) -> Option<Outcome> {
        use Code::{Interrupted, Io, NotConnected, SessionExpired, Unavailable};
        let reply = match reply.map_err(|error| error.code) {
            Ok(reply) => reply,
            Err(Io | Unavailable | SessionExpired | Interrupted | NotConnected) => {
                return Some(Outcome::Unknown);
            }
            Err(_) => return None,
        };
        let attr = match reply.downcast_ref::<v1::CreateRep>() {
            Some(create) if !create.created => return None,
            Some(create) => create.attr.as_ref(),
            None => reply.downcast_ref::<v1::EntryRep>().and_then(|entry| entry.attr.as_ref()),
        };
        Some(Outcome::Done(Ino(attr.map_or(0, |attr| attr.ino))))
    }
}

impl Table {
    /// The outcome of a request; `None` if it must be executed.
    pub fn outcome(&self, request: u64) -> Option<Outcome> {
        let entry = self.get::<RequestEntry>(Kind::Request.of(request))?;
        Some(if entry.is_done { Outcome::Done(Ino(entry.ino)) } else { Outcome::Unknown })
    }

    /// Forgets a request after its reply to the kernel.
    pub fn request_answered(&self, request: u64) {
        self.remove_later(Kind::Request.of(request));
    }

    /// Sets the outcome of a request. Request 0 is none of the kernel's.
    pub(crate) fn set_outcome(&self, request: u64, outcome: Option<Outcome>) {
        let (key, unknown) = (Kind::Request.of(request), RequestEntry::default());
        match outcome {
            _ if request == 0 => {}
            None => self.remove(key),
            Some(Outcome::Unknown) => self.put(key, || unknown),
            Some(Outcome::Done(Ino(ino))) => {
                self.put(key, || RequestEntry { is_done: true, ino, ..unknown });
            }
        }
    }

    /// Like [`set_outcome`](Table::set_outcome), unless the kernel already has its reply.
    pub(crate) fn update_outcome(&self, request: u64, outcome: Option<Outcome>) {
        if self.outcome(request).is_some() {
            self.set_outcome(request, outcome);
        }
    }

    /// Records that a request is about to extend a file to `size`. Until its outcome is set, nothing
    /// else may change or commit that file.
    pub(crate) fn begin_append(&self, request: u64, Ino(ino): Ino, size: u64) {
        if request != 0 {
            let entry = || RequestEntry { is_done: false, ino, appended_to: size };
            self.put(Kind::Request.of(request), entry);
        }
    }

    /// Decides the appends that a kill has interrupted, by the size of each file's unsaved work.
    pub(crate) fn settle_appends(&self, unsaved_size: impl Fn(Ino) -> Option<u64>) {
        for (Key(_, request, _), entry) in self.all::<RequestEntry>(Kind::Request) {
            if entry.appended_to != 0 {
                let ino = Ino(entry.ino);
                let is_done = unsaved_size(ino).is_some_and(|size| size >= entry.appended_to);
                self.set_outcome(request, is_done.then_some(Outcome::Done(ino)));
            }
        }
    }
}

#[test]
fn interrupted_append_is_done_only_if_the_unsaved_file_has_its_bytes() {
    let table = Table::open(tempfile::tempfile().unwrap()).unwrap();
    (1..=3).for_each(|request| table.begin_append(request, Ino(request), 10));
    table.set_outcome(4, Some(Outcome::Unknown));
    table.settle_appends(|ino| [None, Some(9), Some(10)][ino.0 as usize - 1]);
    let expected = [None, None, Some(Outcome::Done(Ino(3))), Some(Outcome::Unknown)];
    assert_eq!([1, 2, 3, 4].map(|request| table.outcome(request)), expected);
}
