//! Cancels the changes that programs made before a refusal, but that reach the queue after it:
//! buffered data, and system calls that were waiting (`docs/internals/design/delegated-directories.md`).
//!
//! The lock on the fences is taken after that of the queue or of a file, and before the journal's.

use super::{Queue, Record as Queued};
use crate::pending::journal::{Record, Slot};
use dfs_core::change_queue::{ChangeKind, Fences};
use dfs_core::loss::{Author, Stamp};
use dfs_core::{Code, FsError, Result};
use parking_lot::MutexGuard;
use std::collections::BTreeMap;

const CANCELLED: &str = "cancelled because the server refused an earlier change";

tokio::task_local! {
    static CURRENT: CallStart;
}

/// The moment at which a program began a system call. If the server refuses an earlier change
/// between that moment and a change of the call, that change can be cancelled.
#[derive(Clone, Copy, Debug)]
pub struct CallStart {
    pub(crate) position: u64,
    /// The kernel's ID of the request, if the kernel may send it again to a successor; else 0.
    request: u64,
    author: Option<Author>,
}

impl CallStart {
    pub(crate) fn at(position: u64) -> CallStart {
        CallStart { position, request: 0, author: None }
    }

    /// The same moment, for the kernel's request with this ID. The handover table gets its outcome.
    pub fn of_request(self, request: u64) -> CallStart {
        CallStart { request, ..self }
    }

    /// The same moment, for a call of this local user and thread; 0 is an unknown thread. If its
    /// program loses an exclusive lock, its changes in the lock's directory fail.
    pub fn of_thread(self, uid: u32, thread: u32) -> CallStart {
        CallStart { author: Some(Author { uid: Some(uid), thread }), ..self }
    }

    /// The same moment, for a request that no program has made, such as a write-back of pages.
    pub fn without_thread(self) -> CallStart {
        CallStart { author: None, ..self }
    }

    /// Runs a request of this system call.
    pub fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, request)
    }

    /// The same for a request that does not wait.
    pub fn enter<T>(self, request: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, request)
    }
}

/// The user who made a change, and the [position](Queue::position) of the queue at that time. The
/// changes of an earlier daemon have position 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) uid: u32,
    pub(crate) position: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FenceState {
    pub(crate) all: Fences,
    /// The journal's record for each user who may still have fenced data in the cache.
    recorded: BTreeMap<u32, Option<Slot>>,
}

impl Queue {
    /// Whether a change belongs to the work under a lost lock.
    pub(crate) fn is_fenced(&self, Origin { uid, position }: Origin) -> bool {
        self.fences().all.cancels(uid, ChangeKind::Update, position)
    }

    /// Fails with `Io` if a change that was made at `position`, or by the current call, is
    /// cancelled.
    pub(crate) fn admit(&self, uid: u32, kind: ChangeKind, position: Option<u64>) -> Result<()> {
        let fences = &self.fences().all;
        let mut positions = position.into_iter().chain(call_position());
        match positions.find(|at| fences.cancels(uid, kind, *at)) {
            None => Ok(()),
            Some(at) if fences.cancels(uid, ChangeKind::Update, at) => Err(lost_lock()),
            Some(_) => Err(FsError::new(Code::Io, CANCELLED)),
        }
    }

    /// The origin of data that the current call adds to `earlier` unsaved data. A fenced part
    /// fences the whole.
    pub(crate) fn origin(&self, uid: u32, earlier: Option<Origin>) -> Origin {
        let mut fences = self.fences();
        let call = call_position().map(|position| Origin { uid, position });
        let is_fenced =
            |own: &Origin| fences.all.cancels(own.uid, ChangeKind::Update, own.position);
        let Some(fenced) = earlier.into_iter().chain(call).find(is_fenced) else {
            return Origin { uid, position: self.position() };
        };
        self.record_fence(&mut fences, fenced.uid);
        fenced
    }

    /// A fenced origin, if the user has lost a lock since `start`.
    pub(crate) fn fenced_since(&self, start: Origin) -> Option<Origin> {
        let mut fences = self.fences();
        let position = fences.all.lost_lock_since(start.uid, start.position)?;
        self.record_fence(&mut fences, start.uid);
        Some(Origin { position, ..start })
    }

    /// Fences everything that an earlier daemon has left of a user's work. `slot` holds the record
    /// of that fence, if it has one. Call it before programs use the client.
    pub(crate) fn fence_recovered_work(&self, uid: u32, slot: Option<Slot>) {
        let mut fences = self.fences();
        fences.all.add_lost_lock(uid, 0..self.advance());
        match slot {
            Some(_) => self.journal.clear(fences.recorded.insert(uid, slot).flatten()),
            None => self.record_fence(&mut fences, uid),
        }
    }

    /// Makes the next daemon fence the user's unsaved data.
    pub(super) fn record_fence(&self, fences: &mut FenceState, uid: u32) {
        let slot = fences.recorded.entry(uid).or_default();
        if slot.is_none() {
            self.journal.write(slot, Record::of_fence(uid));
        }
    }

    /// Removes the records of fences from the journal, unless they `are_needed`. Returns whether any
    /// remain.
    pub(crate) fn retire_fences(&self, are_needed: impl FnOnce() -> bool) -> bool {
        // Data that is fenced during the check gets a new record.
        let recorded = std::mem::take(&mut self.fences().recorded);
        let are_needed = !recorded.is_empty() && are_needed();
        let mut fences = self.fences();
        for (uid, slot) in recorded {
            let unneeded = if are_needed { fences.recorded.insert(uid, slot) } else { Some(slot) };
            self.journal.clear(unneeded.flatten());
        }
        !fences.recorded.is_empty()
    }

    /// The position of the oldest change in the queue.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let made_at = |(number, own): (u64, &Queued<super::Entry>)| {
            own.value.sending.made_at.unwrap_or(number - 1)
        };
        self.entries.lock().records().map(made_at).min()
    }

    pub(crate) fn fences(&self) -> MutexGuard<'_, FenceState> {
        self.fences.lock()
    }
}

/// The error of a change that the refusal of an earlier one has cancelled.
pub(in crate::pending) fn cancellation(cause: &FsError) -> FsError {
    FsError::new(Code::Io, format!("{CANCELLED}: {cause}"))
}

/// The error of a change that was made under a lost lock.
pub(crate) fn lost_lock() -> FsError {
    cancellation(&FsError::new(Code::Exists, "another client may have taken the name"))
}

fn call_position() -> Option<u64> {
    CURRENT.try_with(|start| start.position).ok()
}

/// The stamp of the current call, if it has an author.
pub(crate) fn current_stamp() -> Option<Stamp> {
    let start = CURRENT.try_with(|start| *start).ok()?;
    Some(Stamp { author: start.author?, position: start.position })
}

/// The ID that [`CallStart::of_request`] has given to the current request, or 0.
pub(crate) fn current_request() -> u64 {
    CURRENT.try_with(|start| start.request).unwrap_or(0)
}

/// Makes `task` a part of the current request, if that has an ID or an author.
pub(crate) fn within_request<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let (start, task) = (CURRENT.try_with(|start| *start).ok(), Box::pin(task));
    async move {
        match start.filter(|start| start.request != 0 || start.author.is_some()) {
            Some(start) => start.scope(task).await,
            None => task.await,
        }
    }
}
