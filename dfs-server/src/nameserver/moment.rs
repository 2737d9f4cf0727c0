//! Everything as of one moment, for those who read longer than it lasts.

use super::NameServer;
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;

/// Keeps the objects that the metadata of a moment refers to, until it is dropped.
pub struct Moment {
    /// Whose moment it is.
    pub server: Arc<NameServer>,
    reader: u64,
}

impl Drop for Moment {
    fn drop(&mut self) {
        self.server.lock().uploads.let_go(self.reader);
    }
}

impl NameServer {
    /// Refuses who may not read all that the server stores: everybody but the superuser and the user that the
    /// server runs as.
    pub fn may_read_all(&self, who: &Credentials) -> Result<()> {
        let is_squashed = who.uid == 0 && self.settings.root_squash;
        if !is_squashed && (who.uid == 0 || who.uid == disk::own_user()) {
            return Ok(());
        }
        let text = "only for the superuser and the user that the server runs as";
        Err(FsError::new(Code::NotPermitted, text))
    }

    /// Reads the store as of one moment, beside the calls. Objects that `read` hears of can be read as long
    /// as the moment is kept.
    pub async fn moment<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&dyn MetaStore) -> Result<T> + Send + 'static,
    ) -> Result<(Moment, T)> {
        let moment = {
            let mut machines = self.lock();
            let reader = machines.number();
            machines.uploads.hold_all(reader);
            Moment { server: self.clone(), reader }
        };
        let store = self.store.clone();
        let found = self.beside(async move { read(&*store) }).await;
        let found =
            found.map_err(|_| FsError::new(Code::Io, "reading the metadata was cut off"))??;
        self.lock().uploads.hold_all(moment.reader);
        Ok((moment, found))
    }

    /// Hears from everybody who has a directory to himself what he made there. Fails with `Grace` as long as
    /// clients restate what they had before the server started.
    pub async fn hear_all(self: &Arc<Self>) -> Result<()> {
        let delegations = {
            let machines = self.lock();
            if machines.sessions.in_grace() {
                let text = "clients still say what they changed before the server started";
                return Err(FsError::new(Code::Grace(Duration::from_secs(1)), text));
            }
            machines.hub.delegations()
        };
        for (dir, _) in delegations {
            self.end_delegation(dir).await?;
        }
        Ok(())
    }
}
