//! Prefetches the listing and attributes of a directory whose names are looked up one by one.

use super::Vfs;
use super::walk::Walk;
use dfs_core::Ino;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::Kind;
use std::sync::Arc;

impl Vfs {
    /// After a lookup miss, lists `dir` in the background if that is worthwhile and permitted.
    pub(in crate::vfs) fn asked_for_a_name(&self, creds: &Credentials, dir: Ino) {
        let metadata = &self.client.metadata;
        let Some(attr) = metadata.attr(dir).filter(|attr| attr.kind == Kind::Directory) else {
            return;
        };
        if self.permits(creds, &attr, access::READ) != Some(true)
            || !metadata.begin_siblings(dir, attr.size)
        {
            return;
        }
        let (client, creds) = (Arc::clone(&self.client), creds.clone());
        self.client.runtime.spawn(async move {
            if let Err(error) = Walk::through(&client, &creds, dir, attr.size).await {
                tracing::debug!(%dir, %error, "cannot prefetch a directory listing");
            }
            client.metadata.end_siblings(dir);
        });
    }
}
