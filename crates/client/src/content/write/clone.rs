//! copy_file_range(2). The target shares the source's objects, so no data is transferred. A range
//! too small to become an object is copied locally and committed like a write.

use super::{WritePosition, Writer};
use crate::client::Client;
use crate::content::commit::lacks_room;
use crate::content::file::File;
use crate::content::file::handle::Handle;
use crate::content::file::manifest::Manifest;
use crate::content::lease::LeaseRequest;
use crate::content::lost_locks;
use crate::content::remote::{ContentRequest, system};
use crate::interrupt;
use crate::metadata::Key;
use dfs_core::access::Privilege;
use dfs_core::inode_state::HeldLease;
use dfs_core::limits::{FILE_SIZE_MAX, INLINE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

/// What to copy from where to where.
#[derive(Clone, Copy, Debug)]
struct CopyRequest {
    src_off: u64,
    dst_off: u64,
    len: u64,
}

impl Writer {
    /// Implements [`Content::copy_file_range`](crate::content::Content::copy_file_range).
    pub(crate) async fn copy_file_range(
        &self,
        src: u64,
        src_off: u64,
        dst: u64,
        dst_off: u64,
        len: u64,
    ) -> Result<u64> {
        let (from, to) =
            (self.services.files.handles.get(src)?, self.services.files.writable_handle(dst)?);
        if !from.flags.read || to.flags.append {
            return Err(FsError::new(Code::BadHandle, "not open for this copy"));
        }
        from.check()?;
        if !Arc::ptr_eq(&from.file, &to.file) {
            self.revalidator.current(&system(), from.file.ino, true, 0).await?;
        }
        let len = len.min(from.file.view().working.size().saturating_sub(src_off));
        let copy = CopyRequest { src_off, dst_off, len };
        if len == 0 {
            return Ok(0);
        }
        if dst_off.checked_add(len).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(FsError::from(Code::FileTooBig));
        }
        let near = src_off.abs_diff(dst_off) < len;
        if near && Arc::ptr_eq(&from.file, &to.file) {
            return Err(FsError::new(Code::Invalid, "source and target overlap"));
        }
        if len <= INLINE_MAX {
            let bytes = self.reader.read_for(&from, src_off, len as u32, false).await?;
            self.services.page_cache.copied();
            let kill_suid = !to.creds.may(Privilege::SetId);
            return Ok(
                self.write(dst, WritePosition::Offset(dst_off), &bytes, kill_suid).await? as u64
            );
        }
        lost_locks::admit_write(&self.services, &to).await?;
        match self.committer.commit(&from.file).await {
            // The caller then falls back to reading and writing.
            Err(error) if lacks_room(&error) => return Err(Code::NotSupported.into()),
            committed => committed?,
        };
        loop {
            self.services.leases.lease(&to.file, &LeaseRequest::for_handle(&to)).await?;
            self.committer.commit(&to.file).await?;
            let _turn = interrupt::wait(to.file.commit_queue.lock()).await?;
            let _gate = to.file.gate.write().await;
            let held = to.file.lock().machine.writable();
            let (Some(held), false) = (held, to.file.lock().has_work()) else { continue };
            lost_locks::check_write(&self.services, &to)?;
            to.check_write(WritePosition::Offset(dst_off))?;
            return self.clone_under(&from.file, &to, held, copy).await.map(|()| len);
        }
    }

    /// Requires a clean, leased target with its gate held exclusively. Runs with the writer's
    /// credentials, so an unprivileged copy clears set-user-ID.
    async fn clone_under(
        &self,
        from: &Arc<File>,
        by: &Handle,
        held: HeldLease,
        copy: CopyRequest,
    ) -> Result<()> {
        let to = &by.file;
        let request = v1::CloneReq {
            caller: None,
            src: from.ino.0,
            src_off: copy.src_off,
            len: copy.len,
            dst: to.ino.0,
            dst_off: copy.dst_off,
            grant: held.grant.0,
            fence: held.fence.0,
        };
        let stamp = self.services.client.metadata.stamp();
        let apply = move |client: &Client, reply: &v1::CommitRep| {
            let attr = convert::need_attr(reply.attr.clone())?;
            client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
            Ok(())
        };
        let touched = vec![Key::Attr(to.ino)];
        let reply = self.services.client.change(&by.creds, touched, request, apply).await?;
        let attr = convert::need_attr(reply.attr)?;
        let wanted = ContentRequest {
            have_ver: to.view().working.version(),
            data_max: 0,
            from: 0,
            opened: true,
        };
        let view = to.view();
        let known = view.manifest().unknown(Range::ALL).is_none();
        let manifest = match known {
            // The new extents show exactly which ranges are unchanged.
            true => self.services.remote.get_content(&system(), to.ino, wanted).await?.manifest(),
            false => Manifest::new(attr.content_ver, attr.size),
        };
        self.services.versions.move_to(to, &view, manifest)
    }
}
