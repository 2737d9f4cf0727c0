//! Personal mounts: all calls act as one user of the server, and the daemon checks permissions with
//! that user's credentials (`docs/internals/design/personal-mounts.md`).
//!
//! The kernel follows a cached name without any check. It therefore keeps the names of a directory
//! only while promised attributes show that the user may search it.

use super::Vfs;
use crate::handover;
use crate::kernel::StaleEntry;
use dfs_core::access::{Credentials, EXEC};
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// The settings of a personal mount. They are made before the first request.
#[derive(Default)]
pub(super) struct Personal {
    checks_permissions: AtomicBool,
    cannot_expire: AtomicBool,
    only_user: OnceLock<u32>,
    /// The directories in the root that wait to be looked up again.
    detached: Mutex<HashSet<Name>>,
    /// Held during such a lookup.
    reattaching: tokio::sync::Mutex<()>,
}

impl Vfs {
    /// Takes over the permission checks of the kernel, for this daemon and its successors.
    #[doc(hidden)]
    pub fn check_permissions(&self) {
        self.personal.checks_permissions.store(true, Relaxed);
        self.client.metadata.tie_names_to_attributes();
        self.client.table().put(handover::Kind::ChecksPermissions.only(), || ());
    }

    /// Whether the kernel leaves permission checks to the daemon.
    #[doc(hidden)]
    pub fn checks_permissions(&self) -> bool {
        self.personal.checks_permissions.load(Relaxed)
    }

    /// Records that the kernel can only drop a name, which detaches the working directories below.
    #[doc(hidden)]
    pub fn kernel_cannot_expire_names(&self) {
        self.personal.cannot_expire.store(true, Relaxed);
    }

    /// Records that the driver refuses all local users except `uid` and root. It must then see the
    /// first lookup of every path.
    #[doc(hidden)]
    pub fn serve_only(&self, uid: u32) {
        self.personal.only_user.get_or_init(|| uid);
    }

    /// The user of [`serve_only`](Vfs::serve_only).
    #[doc(hidden)]
    pub fn only_user(&self) -> Option<u32> {
        self.personal.only_user.get().copied()
    }

    /// Checks the search permission for a lookup, unless the kernel has.
    pub(super) async fn check_search(&self, creds: &Credentials, dir: Ino) -> Result<()> {
        match self.checks_permissions() {
            true => Box::pin(self.access(creds, dir, EXEC)).await,
            false => Ok(()),
        }
    }

    /// Whether every path through a name of `dir`, which leads to an inode of this `kind`, needs a
    /// lookup.
    pub(super) fn needs_lookups(&self, dir: Ino, kind: Option<Kind>) -> bool {
        let cannot_expire =
            || kind == Some(Kind::Directory) && self.personal.cannot_expire.load(Relaxed);
        dir == self.root && self.only_user().is_some()
            || self.checks_permissions() && (cannot_expire() || !self.is_searchable(dir))
    }

    /// Whether the cache shows that the user may search a directory.
    fn is_searchable(&self, dir: Ino) -> bool {
        let known = self.client.session.acts_as().zip(self.client.metadata.attr(dir));
        known.is_some_and(|(user, attr)| self.permits(&user, &attr, EXEC) == Some(true))
    }

    /// Applies a local change of an inode's mode or ACL to the kernel, which has not done so
    /// itself.
    #[doc(hidden)]
    pub async fn permissions_changed(&self, ino: Ino) {
        if !self.checks_permissions() || self.is_searchable(ino) {
            return;
        }
        let names = self.client.metadata.expire_names(ino);
        if !names.is_empty() {
            // The caller holds the directory's lock, so this ends with an epoch or a timeout.
            let (done, expired) = oneshot::channel::<()>();
            self.client.kernel.forget_entries(names, Vec::new(), Box::new(move || drop(done)));
            let _ = expired.await;
        }
    }

    /// Expires the new name of a local rename if it must not be cached. The kernel gives it the
    /// lifetime of the old name.
    #[doc(hidden)]
    pub fn renamed_to(&self, dir: Ino, name: &[u8]) {
        if let Some(name) = self.needs_lookups(dir, None).then(|| Name::new(name).ok()).flatten() {
            let entry = StaleEntry { dir, name, deleted: None, lapsed: true };
            self.client.kernel.forget_entries(vec![entry], Vec::new(), Box::new(|| {}));
        }
    }

    /// Looks up a name of the root again after the driver has refused another user's lookup. The
    /// refusal detaches that directory, so that `getcwd` fails below it.
    #[doc(hidden)]
    pub fn reattach(self: &Arc<Self>, name: &[u8]) {
        let Ok(name) = Name::new(name) else { return };
        if !self.client.metadata.is_reported_directory(self.root, &name)
            || !self.personal.detached.lock().insert(name.clone())
        {
            return;
        }
        let vfs = Arc::clone(self);
        dfs_threads::spawn_on(&self.client.runtime, async move {
            let _turn = vfs.personal.reattaching.lock().await;
            vfs.personal.detached.lock().remove(&name);
            let (done, looked_up) = oneshot::channel::<()>();
            let path = OsStr::from_bytes(name.as_bytes()).into();
            vfs.client.kernel.look_up(path, Box::new(move || drop(done)));
            let _ = looked_up.await;
        });
    }
}
