//! Opens new files, whether the server has created them or their create is deferred.

use super::{OpenGuard, Opener, bypass_page_cache};
use crate::client::lock_holders;
use crate::content::file::File;
use crate::content::file::last_commit::LastCommit;
use crate::content::file::pages::Pages;
use crate::metadata::Parent;
use crate::pending::creates::PendingCreate;
use crate::types::{OpenFlags, Opened};
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::change_queue::ChangeKind;
use dfs_core::inode_state::{Event, HeldLease};
use dfs_core::limits::LEASE_HOLD_MIN;
use dfs_core::name::Name;
use dfs_core::{GrantId, Ino, Result};
use std::sync::Arc;

impl Opener {
    /// Creates a file and opens it for writing, if that needs no request and `creds` permit it;
    /// otherwise `None`. The caller has checked the session lease.
    pub(crate) fn create_deferred(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &Name,
        mode: NewMode,
        flags: OpenFlags,
    ) -> Option<Result<(Attr, Opened)>> {
        let client = &self.services.client;
        if !client.metadata.is_delegated(dir) || !lock_holders::may_return_early(client, &[dir]) {
            return None;
        }
        self.services.client.pending.queue.admit(creds.uid, ChangeKind::Update, None).ok()?;
        let lock_guard = lock_holders::admit(&self.services.client, vec![dir]).ok()?;
        let (creates, now) =
            (&self.services.client.pending.creates, self.services.client.clock.now());
        let _creating = creates.creation_guard();
        let reserved = self.sender.take_inode(now)?;
        let at = self.services.client.session.server_time();
        let mut file =
            PendingCreate::new(reserved, dir, name.clone(), creds.clone(), mode, at, now);
        (file.is_exclusive, file.position) =
            (flags.exclusive, self.services.client.pending.queue.advance());
        file.is_under_lock = lock_guard.is_some();
        let file = Arc::new(file);
        let child = |dir: &Parent| dir.new_child(creds, reserved.ino, Kind::File, mode, at);
        let attr = creates
            .register(file, || self.services.client.metadata.create_early(dir, name, child))?;
        self.sender.start_create_timer();
        let (grant, fence) = (GrantId(reserved.fence.0), reserved.fence);
        let held = HeldLease { grant, fence, hold: LEASE_HOLD_MIN };
        let opened = self.open_new(creds, &attr, held, flags);
        if let Some(file) = self.services.files.find(attr.ino) {
            file.lock().has_unknown_quotas = true;
        }
        Some(opened.map(|opened| (attr, opened)))
    }

    /// Implements [`Content::is_work_sent`](crate::content::Content::is_work_sent).
    pub(crate) fn is_work_sent(&self, ino: Ino) -> bool {
        let client = &self.services.client;
        let Some(file) = self.services.files.find(ino).filter(|file| file.lock().has_work()) else {
            return true;
        };
        let creates = &client.pending.creates;
        let create = creates.get(ino).filter(|it| creates.are_sent(std::slice::from_ref(it)));
        let Some((create, mut attr)) = create.zip(client.metadata.attr(ino)) else { return false };
        let state = file.lock();
        // Staged times are shown until the reply, in place of any that are set later.
        let is_plain = state.staged.atime.or(state.staged.mtime).is_none();
        let Some(at) = state.written_at.filter(|at| is_plain && create.carries_write(*at)) else {
            return false;
        };
        if state.last_commit.has_carried(at) {
            return true;
        }
        state.overlay(&mut attr, client.session.first_version());
        let carried = state.change_times();
        drop(state);
        // The times of the write move into the cached attributes, where a change can replace them.
        client.metadata.change_deferred(ino, |it| (it.mtime, it.ctime) = (attr.mtime, attr.ctime));
        attr.attr_ver += 1;
        let mut state = file.lock();
        if !state.last_commit.has_carried(at) {
            state.last_commit = LastCommit::new(carried, &attr);
        }
        true
    }

    /// Opens a file that the server just created for us, with its lease if it gave one.
    pub(crate) async fn open_created(
        &self,
        creds: &Credentials,
        attr: &Attr,
        grant: Option<HeldLease>,
        flags: OpenFlags,
    ) -> Result<Opened> {
        if let Some(held) = grant {
            let opened = self.open_new(creds, attr, held, flags);
            // The lease was recalled before the reply to the create arrived.
            let is_gone = self.services.files.was_released(held.fence);
            if let Some(file) = self.services.files.find(attr.ino).filter(|_| is_gone) {
                self.services.dispatcher.step(&file, Event::Revoked(held.fence));
            }
            return opened;
        }
        let (file, counted) = self.count_new(attr, flags)?;
        if flags.write {
            self.open_to_write(&file, creds, OpenFlags { truncate: false, ..flags }, None).await?;
        }
        Ok(self.opened_new(counted, creds, flags))
    }

    /// Opens a new file that no other client can have opened yet, with its lease.
    fn open_new(
        &self,
        creds: &Credentials,
        attr: &Attr,
        held: HeldLease,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let (file, counted) = self.count_new(attr, flags)?;
        self.services.leases.record_owner(&file, creds.uid, held)?;
        // No other client can have requested the lease of a file that did not exist.
        file.lock().machine.step(self.services.client.clock.now(), Event::Wanted);
        self.services.dispatcher.step(&file, Event::Granted(held));
        Ok(self.opened_new(counted, creds, flags))
    }

    fn count_new(&self, attr: &Attr, flags: OpenFlags) -> Result<(Arc<File>, OpenGuard<'_>)> {
        let file = self.services.files.file(attr.ino, attr.content_ver, attr.size)?;
        file.lock().pages = Pages::Of(attr.content_ver);
        let counted = OpenGuard::new(self, &file, flags)?;
        Ok((file, counted))
    }

    /// Like [`opened`](Self::opened), for the handle of a new file. Its close may have to send
    /// the deferred create, whatever the access mode.
    fn opened_new(&self, counted: OpenGuard<'_>, creds: &Credentials, flags: OpenFlags) -> Opened {
        Opened { flush: true, ..self.opened(counted, creds, bypass_page_cache(flags), None) }
    }
}
