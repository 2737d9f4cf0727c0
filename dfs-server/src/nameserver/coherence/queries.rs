//! Queries with which a simulation checks whether a client may rely on its cache.

use crate::nameserver::NameServer;
use dfs_core::hub::Key;
use dfs_core::{Result, Seq, SessionId};

impl NameServer {
    /// Whether the server would wait for the session's acknowledgement before changing something
    /// promised to it (I7). Has no side effects.
    pub fn counts_on(&self, sid: SessionId, epoch: Seq) -> bool {
        let now = self.clock.now();
        let machines = self.machines.lock().expect("no panic under this lock");
        machines.sessions.check_read(sid, epoch, now).is_ok()
    }

    /// The first of these keys that could change without an invalidation to the session (I6). Has
    /// no side effects. Fails as the metadata store does.
    pub fn first_unpromised(
        &self,
        sid: SessionId,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<Option<Key>> {
        let machines = self.machines.lock().expect("no panic under this lock");
        // Nothing changes during the grace period, and an in-flight change grants its promises only
        // when it ends.
        if machines.sessions.in_grace() || machines.hub.totals().mutations > 0 {
            return Ok(None);
        }
        for key in keys.into_iter().filter(|key| !machines.hub.promised(sid, *key)) {
            let (Key::Attr(ino) | Key::Dir(ino)) = key;
            // An unlinked or not yet created inode can be changed only by a client that has it
            // open.
            if self.store.inode(ino)?.is_some_and(|inode| inode.attr.nlink > 0) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
