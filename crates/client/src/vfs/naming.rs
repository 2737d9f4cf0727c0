//! Links and renames that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::Vfs;
use crate::client::Client;
use crate::client::early::{ChangeScope, EarlyChange};
use crate::metadata::{Key, Naming, Parent, RequestStamp};
use crate::transport::Call;
use dfs_core::Result;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::time::Timestamp;
use dfs_proto::{convert, v1};

/// Extracts the promises and the directory and file attributes from a link or rename reply.
pub(super) trait LinkReply {
    fn named(self) -> (Option<v1::Mark>, Option<v1::Attr>, Option<v1::Attr>);
}

impl LinkReply for v1::EntryRep {
    fn named(self) -> (Option<v1::Mark>, Option<v1::Attr>, Option<v1::Attr>) {
        (self.mark, self.dir, self.attr)
    }
}

impl LinkReply for v1::RenameRep {
    fn named(self) -> (Option<v1::Mark>, Option<v1::Attr>, Option<v1::Attr>) {
        (self.mark, self.from_dir, self.moved)
    }
}

impl Vfs {
    /// Links or renames a file locally in a delegated directory and sends `request`, built with the
    /// time of the change. Returns true if it is in flight, and false if nothing was done.
    ///
    /// Errors: those of waiting for an unreachable server.
    pub(super) async fn name_early<Q>(
        &self,
        creds: &Credentials,
        naming: Naming,
        kind: ChangeKind,
        request: impl FnOnce(Timestamp) -> Q,
    ) -> Result<bool>
    where
        Q: Call<Reply: LinkReply>,
    {
        if kind == ChangeKind::ExclusiveCreate && self.client.metadata.is_contended(naming.dir) {
            return Ok(false);
        }
        self.client.fetch_acls(naming.dir).await?;
        let may = |dir: &Parent, child: &Attr| match naming.old {
            Some(_) => dir.may_remove(creds, child),
            // The server restricts links to the files of other users.
            None => dir.may_change(creds) && creds.owns(child),
        };
        let known_here = |at| {
            let number = self.client.metadata.add_name_early(&naming, at, may)?;
            Some((request(at), PendingLink { naming: naming.clone(), number }))
        };
        let (dirs, ino) = (vec![naming.dir], naming.ino);
        let names = naming.old.iter().chain([&naming.new]).cloned();
        let change = Change::new(kind, creds.uid, Some(ino)).with_names(naming.dir, names);
        let about = ChangeScope { dirs, of: ino, follows: ino, follows_within: false, change };
        self.client.acknowledge_early(creds, about, known_here).await
    }
}

/// A link or rename that the server has not confirmed.
#[derive(Debug)]
struct PendingLink {
    naming: Naming,
    number: u64,
}

impl<R: LinkReply> EarlyChange<R> for PendingLink {
    fn confirmed(&self, client: &Client, stamp: RequestStamp, reply: R) -> Result<()> {
        let (mark, dir, attr) = reply.named();
        let (dir, attr) = (convert::need_attr(dir)?, convert::need_attr(attr)?);
        let mark = mark.unwrap_or_default();
        client.metadata.confirm_link(stamp, &mark, &self.naming, dir, attr, self.number);
        Ok(())
    }

    fn refused(&self, client: &Client) {
        let Naming { dir, ino, old, new } = &self.naming;
        client.metadata.undo_link(&self.naming, self.number);
        let mut touched = Key::touched_by(*dir, new);
        touched.extend(old.iter().map(|old| Key::Name(*dir, old.clone())));
        touched.push(Key::Attr(*ino));
        client.invalidate_kernel(&touched);
    }
}
