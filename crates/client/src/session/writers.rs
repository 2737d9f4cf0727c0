//! Tells the server which files programs are still writing, so that other mounts raise
//! `IN_CLOSE_WRITE` only at the last close (`docs/internals/design/events.md`).
//!
//! A change of a file that is open for writing is marked. A marked file is reported as closed on
//! the control stream once it has no writer and all its changes are answered. No call waits for it.

use dfs_core::Ino;
use dfs_proto::v1;
use parking_lot::Mutex;
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The closes of this interval share a message.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);
/// The most files in one list of a message.
const BATCH: usize = 1000;
/// The number of closes that a request repeats, because it may overtake their report.
const RECENT_MAX: usize = 8;

/// The files that this client is writing.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    state: Mutex<State>,
    queued: Notify,
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<Ino, WrittenFile>,
    /// The closes that are not sent yet, oldest first.
    closed: Vec<v1::ClosedFile>,
    /// The files that were closed last, oldest first.
    recent: VecDeque<Ino>,
    /// The server may have forgotten the marked files.
    needs_list: bool,
    /// `WriterReport.close_below_op` of the next list.
    close_below_op: u64,
}

#[derive(Debug, Default)]
struct WrittenFile {
    /// The handles that are open for writing.
    handles: u32,
    /// The changes that must reach the server before the close is reported.
    changes: u32,
    /// Whether the server may expect a close.
    is_marked: bool,
    /// Above the operation IDs of the marked changes; 0 if none is known.
    below_op: u64,
}

/// Delays the report of a file's close until it is dropped.
#[derive(Debug)]
pub(crate) struct CloseGuard {
    writers: Arc<Writers>,
    ino: Ino,
    is_handle: bool,
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        match self.is_handle {
            true => self.writers.close(self.ino),
            false => self.writers.update(self.ino, |file| file.changes -= 1),
        }
    }
}

impl Writers {
    /// Counts a handle that can write.
    pub(crate) fn open(&self, ino: Ino) {
        self.update(ino, |file| file.handles += 1);
    }

    /// Ends the count of [`open`](Self::open).
    pub(crate) fn close(&self, ino: Ino) {
        self.update(ino, |file| file.handles -= 1);
    }

    /// Keeps a file open until the data of a closed handle is saved. If that data `is_sent`, later
    /// requests follow it and can already state the close.
    pub(crate) fn until_saved(self: &Arc<Self>, ino: Ino, is_sent: bool) -> CloseGuard {
        self.update(ino, |file| *if is_sent { &mut file.changes } else { &mut file.handles } += 1);
        CloseGuard { writers: Arc::clone(self), ino, is_handle: !is_sent }
    }

    /// Keeps a file open that `Meta.Create` has created, until its handle is counted.
    pub(crate) fn created(self: &Arc<Self>, ino: Ino) -> CloseGuard {
        let guard = self.until_saved(ino, false);
        self.update(ino, |file| file.is_marked = true);
        guard
    }

    fn update(&self, ino: Ino, change: impl FnOnce(&mut WrittenFile)) {
        let state = &mut *self.state.lock();
        let file = state.files.entry(ino).or_default();
        let was_open = file.handles > 0;
        change(file);
        if file.handles > 0 {
            return;
        }
        if was_open && file.is_marked {
            state.recent.retain(|other| *other != ino);
            if state.recent.len() == RECENT_MAX {
                state.recent.pop_front();
            }
            state.recent.push_back(ino);
        }
        if file.changes == 0 {
            if file.is_marked {
                state.closed.push(v1::ClosedFile { ino: ino.0, below_op: file.below_op });
                self.queued.notify_one();
            }
            state.files.remove(&ino);
        }
    }

    /// The mark for the request with operation ID `op`, and a guard to keep until its reply.
    pub(crate) fn mark(
        self: &Arc<Self>,
        request: &dyn Any,
        op: u64,
    ) -> (Option<v1::WriterMark>, Option<CloseGuard>) {
        let mut mark = v1::WriterMark::default();
        let Some(ino) = written_file(request) else {
            mark.is_open = request.is::<v1::CreateReq>();
            if changes_name_or_attributes(request) {
                mark.closed = self.state.lock().recent.iter().map(|ino| ino.0).collect();
            }
            return ((mark.is_open || !mark.closed.is_empty()).then_some(mark), None);
        };
        (mark.ino, mark.is_open) = (ino.0, true);
        let state = &mut *self.state.lock();
        let Some(file) = state.files.get_mut(&ino) else {
            // The last part has no mark, and so counts as the close.
            let is_partial = request.downcast_ref().is_some_and(|it: &v1::CommitReq| it.is_partial);
            return (is_partial.then_some(mark), None);
        };
        (file.changes, file.is_marked) = (file.changes + 1, true);
        file.below_op = file.below_op.max(op + 1);
        if file.handles > 0
            && let Some(at) = state.recent.iter().position(|other| *other == ino)
        {
            mark.closed.extend(state.recent.remove(at).map(|ino| ino.0));
        }
        (Some(mark), Some(CloseGuard { writers: Arc::clone(self), ino, is_handle: false }))
    }

    /// Marks the files of a killed daemon, because any of them may have been marked.
    pub(crate) fn inherit(&self) {
        self.state.lock().files.values_mut().for_each(|file| file.is_marked = true);
    }

    /// Has the server close the files that only a killed daemon was writing. Its operation IDs are
    /// below `first_op`.
    pub(crate) fn close_leftovers(&self, first_op: u64) {
        self.state.lock().close_below_op = first_op;
        self.resend_list();
    }

    /// Lists the marked files in the next report, for a server that does not know them.
    pub(super) fn resend_list(&self) {
        self.state.lock().needs_list = true;
        self.queued.notify_one();
    }

    /// Takes the queued reports.
    pub(super) fn take(&self) -> Vec<v1::WriterReport> {
        let state = &mut *self.state.lock();
        let mut closed = std::mem::take(&mut state.closed);
        // The close of the next writer covers these.
        closed.retain(|it| !state.files.get(&Ino(it.ino)).is_some_and(|file| file.is_marked));
        let mut reports = Vec::new();
        if std::mem::take(&mut state.needs_list) {
            let marked = state.files.iter().filter(|(_, file)| file.is_marked);
            let open = marked.map(|(ino, _)| ino.0).chain(closed.iter().map(|it| it.ino));
            let (open, first_op) =
                (Vec::from_iter(open), std::mem::take(&mut state.close_below_op));
            let list = |open: &[u64], close_below_op| v1::WriterReport {
                open: open.to_vec(),
                close_below_op,
                closed: Vec::new(),
            };
            match open.len() <= BATCH && first_op != 0 {
                true => reports.push(list(&open, first_op)),
                // The leftovers of a killed daemon then end with the session.
                false => reports.extend(open.chunks(BATCH).map(|part| list(part, 0))),
            }
        }
        let report = |part: &[_]| v1::WriterReport { closed: part.to_vec(), ..Default::default() };
        reports.extend(closed.chunks(BATCH).map(report));
        reports
    }

    /// Queues a report again that the server may not have received.
    pub(super) fn requeue(&self, report: v1::WriterReport) {
        let mut state = self.state.lock();
        state.needs_list |= !report.open.is_empty() || report.close_below_op != 0;
        state.close_below_op = state.close_below_op.max(report.close_below_op);
        state.closed.extend(report.closed);
    }

    /// Notifies `ready` when a report is queued. Never returns.
    pub(super) async fn announce_reports(&self, ready: &Notify) {
        loop {
            self.queued.notified().await;
            ready.notify_one();
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }
}

/// The file whose content a request can change.
fn written_file(request: &dyn Any) -> Option<Ino> {
    let resizes = |it: &&v1::SetAttrReq| it.set.as_ref().is_some_and(|set| set.size.is_some());
    (request.downcast_ref().map(|it: &v1::CommitReq| it.ino))
        .or_else(|| request.downcast_ref().map(|it: &v1::CommitRangesReq| it.ino))
        .or_else(|| request.downcast_ref().map(|it: &v1::CloneReq| it.dst))
        .or_else(|| request.downcast_ref().filter(resizes).map(|it| it.ino))
        .map(Ino)
}

/// Whether a request raises an event of a file that must follow the event of an earlier close.
fn changes_name_or_attributes(request: &dyn Any) -> bool {
    request.is::<v1::RenameReq>()
        || request.is::<v1::LinkReq>()
        || request.is::<v1::UnlinkReq>()
        || request.is::<v1::SetAttrReq>()
        || request.is::<v1::SetXattrReq>()
        || request.is::<v1::RemoveXattrReq>()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);

    fn commit(writers: &Arc<Writers>, op: u64) -> (Option<v1::WriterMark>, Option<CloseGuard>) {
        writers.mark(&v1::CommitReq { ino: FILE.0, ..Default::default() }, op)
    }

    fn closes(writers: &Writers) -> Vec<(u64, u64)> {
        let closed = writers.take().into_iter().flat_map(|report| report.closed);
        closed.map(|file| (file.ino, file.below_op)).collect()
    }

    #[test]
    fn close_is_reported_after_the_last_handle_and_the_last_reply() {
        let writers = Arc::<Writers>::default();
        writers.open(FILE);
        writers.close(FILE);
        assert_eq!((closes(&writers), commit(&writers, 1).0), (vec![], None));
        writers.open(FILE);
        writers.open(FILE);
        let (mark, in_flight) = commit(&writers, 2);
        assert!(mark.unwrap().is_open);
        writers.close(FILE);
        assert_eq!(writers.mark(&v1::RenameReq::default(), 3).0, None);
        writers.close(FILE);
        assert_eq!(writers.mark(&v1::RenameReq::default(), 4).0.unwrap().closed, [FILE.0]);
        assert_eq!(closes(&writers), []);
        drop(in_flight);
        assert_eq!(closes(&writers), [(FILE.0, 3)]);
        assert!(writers.state.lock().files.is_empty());
    }

    #[test]
    fn next_writer_carries_the_close_that_is_not_sent_yet() {
        let writers = Arc::<Writers>::default();
        drop(writers.created(FILE));
        writers.open(FILE);
        assert_eq!(commit(&writers, 5).0.unwrap().closed, [FILE.0]);
        assert_eq!(commit(&writers, 6).0.unwrap().closed, [0; 0]);
        assert_eq!(closes(&writers), []);
    }

    #[test]
    fn restarted_server_gets_the_open_files_before_the_unconfirmed_closes() {
        let writers = Arc::<Writers>::default();
        let _open = writers.created(Ino(8));
        drop(writers.created(FILE));
        writers.take().into_iter().for_each(|report| writers.requeue(report));
        writers.resend_list();
        let reports = writers.take();
        assert_eq!((&reports[0].open[..], reports[1].closed[0].ino), (&[8, FILE.0][..], FILE.0));
    }
}
