//! Read snapshots of the whole file system, for long-running readers such as backups.

use crate::nameserver::NameServer;
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// Protects the objects of a metadata snapshot from garbage collection until it is dropped.
pub struct Snapshot {
    /// The server that holds the objects.
    pub server: Arc<NameServer>,
    reader: u64,
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.server.state.lock().uploads.release(self.reader);
    }
}

impl NameServer {
    /// Checks that the caller may read everything: only root and the server's own user may.
    pub fn may_read_all(&self, who: &Credentials) -> Result<()> {
        let is_squashed = who.uid == 0 && self.state.settings.root_squash;
        if !is_squashed && (who.uid == 0 || who.uid == disk::own_user()) {
            return Ok(());
        }
        let text = "only for the superuser and the user that the server runs as";
        Err(FsError::new(Code::NotPermitted, text))
    }

    /// Reads a snapshot of the store on a blocking thread. The objects that `read` finds stay
    /// readable while the returned guard exists.
    pub async fn snapshot<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&dyn MetaStore) -> Result<T> + Send + 'static,
    ) -> Result<(Snapshot, T)> {
        let snapshot = {
            let mut machines = self.state.lock();
            let reader = machines.number();
            machines.uploads.hold_all(reader);
            Snapshot { server: self.clone(), reader }
        };
        let store = self.store.clone();
        let found = self.state.spawn_blocking(async move { read(&*store) }).await;
        let found =
            found.map_err(|_| FsError::new(Code::Io, "the metadata read was interrupted"))??;
        self.state.lock().uploads.hold_all(snapshot.reader);
        Ok((snapshot, found))
    }
}
