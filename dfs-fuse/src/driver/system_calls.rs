//! Recognizes the requests that continue a system call
//! (`docs/internals/design/delegated-directories.md`).
//!
//! The kernel resolves a path with separate requests before it sends the change, and starts over
//! after `ESTALE`. If one of them has waited behind a refusal, then so has the change. Requests name
//! only their thread, so a change that directly follows a `stat` counts too, as in `rm` and `mv`.

use dfs_client::vfs::CallStart;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A thread that has waited for nothing for this long has returned from its system call.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Whether the kernel sends this request while it resolves a path.
pub(super) fn resolves_path(op: &str) -> bool {
    matches!(op, "lookup" | "getattr" | "getxattr" | "readlink" | "access")
}

/// By thread, the start of a system call that may continue, and the time of its last reply.
#[derive(Debug, Default)]
pub(super) struct SystemCalls(Mutex<HashMap<u32, (CallStart, Instant)>>);

impl SystemCalls {
    /// Keeps `start` for the next requests of thread `tid`, unless that is 0 for an unknown thread.
    pub(super) fn keep(&self, tid: u32, start: CallStart) {
        let mut all = self.0.lock();
        all.retain(|_, (_, replied)| replied.elapsed() < PAUSE_MAX);
        if tid != 0 {
            all.insert(tid, (start, Instant::now()));
        }
    }

    /// The start of the system call that the request `op` continues, if any.
    pub(super) fn continued_by(&self, tid: u32, op: &str) -> Option<CallStart> {
        let mut all = self.0.lock();
        let found = if resolves_path(op) { all.get(&tid).copied() } else { all.remove(&tid) };
        found.filter(|(_, replied)| replied.elapsed() < PAUSE_MAX).map(|(start, _)| start)
    }
}
