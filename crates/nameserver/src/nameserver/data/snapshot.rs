//! Read snapshots of the whole file system, for long-running readers such as backups.

use crate::nameserver::state::State;
use crate::storage::metadata::MetaStore;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// Protects the objects that a reader finds from garbage collection until it is dropped.
pub(crate) struct ObjectHold {
    state: Arc<State>,
    reader: u64,
}

impl Drop for ObjectHold {
    fn drop(&mut self) {
        self.state.lock().uploads.release(self.reader);
    }
}

/// Runs `read` on a blocking thread, and holds every object that it can find.
pub(in crate::nameserver) async fn read<T: Send + 'static>(
    state: &Arc<State>,
    read: impl FnOnce(&dyn MetaStore) -> Result<T> + Send + 'static,
) -> Result<(ObjectHold, T)> {
    let hold = {
        let mut machines = state.lock();
        let reader = machines.number();
        machines.uploads.hold_all(reader);
        ObjectHold { state: state.clone(), reader }
    };
    let store = state.store.clone();
    let found = state.spawn_blocking(async move { read(&*store) }).await;
    let found =
        found.map_err(|_| FsError::new(Code::Io, "the metadata read was interrupted"))??;
    state.lock().uploads.hold_all(hold.reader);
    Ok((hold, found))
}
