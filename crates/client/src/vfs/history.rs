//! Access to old trees. Their inodes show the permissions of that time, but automatic history also
//! depends on the present ones. No callback promise covers those, so the server checks each open.

use super::Vfs;
use dfs_core::access::{Credentials, EXEC, Privilege, READ};
use dfs_core::history::view::{Numbered, is_snapshots_dir, numbered};
use dfs_core::{Ino, Result};
use dfs_proto::v1;
use parking_lot::Mutex;
use std::collections::HashSet;

/// The beginnings of the names in `.snapshots` that the server chooses.
const AUTOMATIC: [&[u8]; 2] = [b"@", b"before-restore-"];
/// Views that are remembered. A forgotten one costs requests until its next lookup.
const VIEWS_MAX: usize = 4096;

/// The numbers of the views that are known to show named snapshots, which need no such check.
#[derive(Default)]
pub(super) struct NamedViews(Mutex<HashSet<u64>>);

impl NamedViews {
    /// Records the result of a lookup.
    pub(super) fn record(&self, dir: Ino, name: &[u8], found: Ino) {
        let (true, Numbered::Old(view, _)) = (is_snapshots_dir(dir), numbered(found)) else {
            return;
        };
        let mut views = self.0.lock();
        if views.len() == VIEWS_MAX {
            views.clear();
        }
        match AUTOMATIC.iter().any(|prefix| name.starts_with(prefix)) {
            true => views.remove(&view),
            false => views.insert(view),
        };
    }
}

impl Vfs {
    /// Whether only the server knows if the caller may read an inode.
    #[doc(hidden)]
    pub fn is_checked_by_server(&self, ino: Ino) -> bool {
        matches!(numbered(ino), Numbered::Old(view, _) if !self.named_views.0.lock().contains(&view))
    }

    /// Whether [`check_history`](Vfs::check_history) sends a request.
    pub(super) fn needs_history_check(&self, creds: &Credentials, ino: Ino) -> bool {
        let session = &self.client.session;
        self.is_checked_by_server(ino)
            && (!creds.may(Privilege::Override)
                || session.root_squash()
                || session.acts_as().is_some())
    }

    /// Fails with `AccessDenied` if the present permissions deny `mask` on an old inode.
    pub(super) async fn check_history(
        &self,
        creds: &Credentials,
        ino: Ino,
        mask: u32,
    ) -> Result<()> {
        let mask = mask & (READ | EXEC);
        if mask != 0 && self.needs_history_check(creds, ino) {
            let request = v1::AccessReq { ino: ino.0, mask, ..Default::default() };
            Box::pin(self.client.call(creds, request)).await?;
        }
        Ok(())
    }
}
