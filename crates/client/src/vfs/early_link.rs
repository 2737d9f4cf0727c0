//! Links and renames that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::Vfs;
use crate::client::early::Confirmation;
use crate::metadata::{LinkOrRename, Parent};
use crate::transport::Call;
use dfs_core::Result;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::time::Timestamp;

impl Vfs {
    /// Links or renames a file locally in a delegated directory and sends `request`, built with the
    /// time of the change. Returns true if it is in flight, and false if nothing was done.
    ///
    /// Errors: those of waiting for an unreachable server.
    pub(super) async fn name_early<Q: Call<Reply: Into<Confirmation>>>(
        &self,
        creds: &Credentials,
        naming: LinkOrRename,
        kind: ChangeKind,
        request: impl FnOnce(Timestamp) -> Q,
    ) -> Result<bool> {
        self.client.fetch_acls(naming.dir).await?;
        let may = |dir: &Parent, child: &Attr| match naming.old {
            Some(_) => dir.may_remove(creds, child),
            // The server restricts links to the files of other users.
            None => dir.may_change(creds) && creds.owns(child),
        };
        let apply = |at| {
            let metadata = &self.client.metadata;
            if kind == ChangeKind::ExclusiveCreate && !metadata.keep_unfinished(naming.dir) {
                return None;
            }
            Some((request(at), metadata.add_name_early(&naming, at, may)?))
        };
        let names = naming.old.iter().chain([&naming.new]).cloned();
        let change = Change::new(kind, creds.uid, Some(naming.ino)).with_names(naming.dir, names);
        self.client.acknowledge_early(creds, change, vec![naming.dir], apply).await
    }
}
