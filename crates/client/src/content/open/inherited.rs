//! Opens files again that an earlier daemon has opened or created.

use super::{OpenGuard, Opener, bypass_page_cache, lease_request};
use crate::content::file::File;
use crate::content::file::handle::Handle;
use crate::content::lease::LeaseRequest;
use crate::content::remote::system;
use crate::handover::{HandleEntry, Kind, Loss, VersionEntry};
use crate::pending::queue::fences::Origin;
use crate::types::{OpenFlags, Opened};
use dfs_core::access::Credentials;
use dfs_core::name::Name;
use dfs_core::open_mode::Env;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Opener {
    /// Restores a handle without a request. Its file stays on the version that it had.
    pub(crate) fn restore(&self, fh: u64, entry: &HandleEntry) -> Result<Arc<File>> {
        let (ino, table) = (Ino(entry.ino), self.services.client.table());
        if let Ok(name) = Name::new(entry.name.as_slice()) {
            self.services.client.metadata.inherit_place(Ino(entry.dir), &name, ino);
        }
        let cached = self.services.cache.get(ino)?.map(|it| (it.version(), it.size()));
        let recorded = table.get(Kind::Version.of(ino.0)).map(|it: VersionEntry| (it.ver, it.size));
        let (ver, size) = recorded.or(cached).unwrap_or_default();
        let file = self.services.files.file(ino, ver, size)?;
        let mut flags = entry.open_flags();
        flags.direct |= entry.snapshot.is_some();
        let (file, creds) = (OpenGuard::new(self, &file, flags)?.keep(), entry.creds());
        let origin = Origin { uid: creds.uid, position: 0 };
        let handle = Handle::new(Arc::clone(&file), flags, creds, origin, entry.stamp(), None);
        handle.is_stale.store(table.has_loss(fh, Loss::Everything), Ordering::Relaxed);
        file.kernel_has_pages.store(true, Ordering::SeqCst);
        let mut state = file.lock();
        state.mode.open(handle.kind(), Env { available: false, whole: false });
        // Its descriptors may be closed, with only a mapping left.
        state.closed |= flags.write;
        drop(state);
        self.services.files.handles.restore(fh, handle);
        self.services.files.register_writer(fh, flags, 0);
        Ok(file)
    }

    /// Completes a restored handle once its file is current: takes its snapshot or its read lease.
    pub(crate) async fn resume(&self, fh: u64, entry: &HandleEntry) -> Result<()> {
        let handle = self.services.files.handles.get(fh)?;
        let Handle { file, flags, creds, origin, .. } = &*handle;
        handle.check()?;
        if flags.read && self.services.client.config.rwlock {
            let request = LeaseRequest { nonblock: true, ..lease_request(creds, *flags) };
            // A writer that has got the lease meanwhile could also have recalled it.
            let _ = self.services.leases.read_lease(file, &request).await;
        }
        let Some(version) = entry.snapshot else { return Ok(()) };
        let view = self.revalidator.snapshot(file).await?;
        if view.working.version() != version {
            self.revalidator.release_snapshot(file, &view);
            self.services.client.unpin(file.ino, version);
            return Err(FsError::new(Code::Stale, format!("version {version} was replaced")));
        }
        let handle = Handle::new(
            Arc::clone(file),
            *flags,
            creds.clone(),
            *origin,
            handle.opener,
            Some(view),
        );
        self.services.files.handles.restore(fh, handle);
        Ok(())
    }

    /// Opens a file for its creator, whatever its mode is. The first write takes the lease.
    pub(crate) async fn reopen_created(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let file = self.revalidator.current(&system(), ino, true, 0).await?;
        let counted = OpenGuard::new(self, &file, flags)?;
        Ok(Opened { flush: true, ..self.opened(counted, creds, bypass_page_cache(flags), None) })
    }
}
