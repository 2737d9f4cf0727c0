//! The name server's interface for backups and checks, which read the whole file system.

use super::NameServer;
use super::data::snapshot::{self, ObjectHold};
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// Protects the objects of a metadata snapshot from garbage collection until it is dropped.
pub struct Snapshot {
    hold: Option<ObjectHold>,
    /// The server that holds the objects.
    pub server: Arc<NameServer>,
}

// Released programs may rely on this implementation.
impl Drop for Snapshot {
    fn drop(&mut self) {
        self.hold.take();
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
        let (hold, found) = snapshot::read(&self.state, read).await?;
        Ok((Snapshot { hold: Some(hold), server: self.clone() }, found))
    }
}
