//! Access to files by inode number.

use crate::client::Client;
use dfs_core::{Ino, Result};
use dfs_proto::v1::AccessReq;

impl Client {
    /// Requires a path to the inode that the user may search, unless this client has already looked
    /// it up. A server that lets the client act as any user checks this only on request. Errors:
    /// `AccessDenied`, `Stale`.
    pub async fn require_path(&self, ino: Ino) -> Result<()> {
        if self.credentials().uid == 0 || self.vfs().last_path(ino).is_some() {
            return Ok(());
        }
        let request = AccessReq { ino: ino.0, ..AccessReq::default() };
        self.vfs().client().call(&self.credentials(), request).await.map(drop)
    }
}
