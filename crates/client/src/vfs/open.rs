//! Creating, opening and closing files.

use super::{Entry, OpenFlags, Opened, Vfs};
use crate::client::{Client, lock_holders};
use crate::content::held;
use crate::content::lost_locks::{self, Subject};
use crate::metadata::Key;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind, MODE_MASK, NewMode};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};

impl Vfs {
    /// Creates and opens a file (O_CREAT); without `exclusive`, opens an existing one. A new file
    /// gets its write lease in the same call.
    ///
    /// Errors: `Exists`, `AccessDenied`, `NotFound`, `NoSpace`, `ReadOnly`, `IsDirectory`; for an
    /// existing file those of [`open`](Vfs::open).
    pub async fn create(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        mode: NewMode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        self.writable()?;
        let name = Name::new(name)?;
        lock_holders::wait_for_close(&self.client, &[dir]).await;
        lost_locks::check(&self.content.services, &[Subject::Opened((dir, name.clone()))])?;
        let has_fetched = self.may_defer(dir, flags) && self.client.fetch_acls(dir).await?;
        if has_fetched && let Some(made) = self.create_now(creds, dir, name.as_bytes(), mode, flags)
        {
            return made;
        }
        let request = v1::CreateReq {
            caller: None,
            dir: dir.0,
            name: name.as_bytes().to_vec().into(),
            mode: mode.mode & MODE_MASK,
            umask: mode.umask,
            exclusive: flags.exclusive,
            lease: flags.write && !self.client.config.strict,
            unnamed: false,
        };
        let (stamp, now) = (self.client.metadata.stamp(), self.client.clock.now());
        let (of, delegation) = (name.clone(), self.client.metadata.delegation_of(dir));
        let apply = move |client: &Client, reply: &v1::CreateRep| {
            if reply.grant.is_some() {
                client.pending.unflushed.add();
            }
            if reply.roomy {
                client.pending.creates.record_free_space(true, now);
            }
            let mark = reply.mark.unwrap_or_default();
            client.named(stamp, &mark, &of, reply.attr.clone(), reply.dir.clone()).map(drop)
        };
        let reply =
            self.client.add_name(creds, None, Key::touched_by(dir, &name), request, apply).await?;
        let attr = convert::need_attr(reply.attr)?;
        let opened = match reply.created {
            true => self.open_new(creds, &attr, reply.grant, flags).await?,
            false => {
                check_kind(attr.ino, attr.kind)?;
                self.open(creds, attr.ino, flags).await?
            }
        };
        if let Some(delegation) = delegation.filter(|_| reply.created && flags.exclusive)
            && let Some(file) = self.content.services.files.find(attr.ino)
        {
            self.client.metadata.mark_private(attr.ino, dir, delegation);
            self.client.metadata.confirm_filling(dir);
            file.lock().is_created_exclusively = true;
        }
        let opened = self.admit_writer(opened, flags, || Some((dir, name.clone())))?;
        let entry = self.entry(dir, &name, attr);
        Ok((if reply.created { entry } else { entry.uncached() }, opened))
    }

    /// Opens a file that the server has just created.
    pub(super) async fn open_new(
        &self,
        creds: &Credentials,
        attr: &Attr,
        grant: Option<v1::Grant>,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let _open = self.client.session.outbox.writers.created(attr.ino);
        if self.client.config.strict {
            return self.open_strict(creds, attr.ino, OpenFlags { truncate: false, ..flags }).await;
        }
        let opened =
            self.content.opener.open_created(creds, attr, grant.as_ref().map(held), flags).await?;
        let bytes_max = grant.and_then(|grant| grant.file_bytes_max);
        self.content.services.files.handles.get(opened.fh)?.file.lock().bytes_max = bytes_max;
        Ok(opened)
    }

    /// Like [`create`](Vfs::create) without a request, for a file opened for writing in a delegated
    /// directory. `None` if nothing was done.
    pub fn create_now(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        mode: NewMode,
        flags: OpenFlags,
    ) -> Option<Result<(Entry, Opened)>> {
        if !self.may_defer(dir, flags) {
            return None;
        }
        let name = Name::new(name).ok()?;
        self.client.session.lease_left()?;
        if lost_locks::may_rely_on_lock(&self.content.services, dir, &name) {
            return None;
        }
        let mode = NewMode { mode: mode.mode & MODE_MASK, ..mode };
        let made = self.content.opener.create_deferred(creds, dir, &name, mode, flags)?;
        Some(made.map(|(attr, opened)| (self.entry(dir, &name, attr), opened)))
    }

    /// Whether this mount defers the create of a file in `dir` that is opened with `flags`.
    fn may_defer(&self, dir: Ino, flags: OpenFlags) -> bool {
        let Client { config, session, pending, metadata, .. } = &*self.client;
        let waits = pending.is_synchronous() || flags.exclusive && !metadata.keep_unfinished(dir);
        flags.write && !config.read_only && !config.strict && session.predicts_callers() && !waits
    }

    /// Opens a file at its current version (open(2)); see [`OpenFlags`].
    ///
    /// Errors: `AccessDenied`, `ReadOnly`, `IsDirectory`, `Stale`; for writing those of taking the
    /// lease: `WouldBlock`, `Busy` after the configured wait, `Interrupted`.
    pub async fn open(&self, creds: &Credentials, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        self.check_for_squashed(creds, ino, required_access(flags)).await?;
        if flags.write {
            lock_holders::wait_for_close(&self.client, &[ino]).await;
        }
        let opened = match flags.strict || self.is_strict(ino).await? {
            true => self.open_strict(creds, ino, flags).await?,
            false => self.content.open(creds, ino, flags).await?,
        };
        self.admit_writer(opened, flags, || self.client.metadata.last_place(ino))
    }

    /// Closes a new handle if it would write under a lost lock. It notices later losses itself.
    pub(super) fn admit_writer(
        &self,
        opened: Opened,
        flags: OpenFlags,
        place: impl FnOnce() -> Option<(Ino, Name)>,
    ) -> Result<Opened> {
        let subject = flags.write.then(place).flatten().map(Subject::Opened);
        match lost_locks::check(&self.content.services, subject.as_slice()) {
            Ok(()) => Ok(opened),
            Err(error) => self.release(opened.fh).and(Err(error)),
        }
    }

    /// Like [`open`](Vfs::open) without a request, for a reader of a cached file. `None` if it was
    /// not opened. The server does not check `creds`, which may lack supplementary groups.
    pub fn open_now(&self, creds: &Credentials, ino: Ino, flags: OpenFlags) -> Option<Opened> {
        let Client { session, config, metadata, .. } = &*self.client;
        let is_clear = |attr: Attr| match session.acts_as() {
            Some(account) => self.permits(&account, &attr, required_access(flags)) == Some(true),
            None => permits_in_any_group(creds, &attr, required_access(flags)),
        };
        let is_permitted =
            !session.root_squash() || !config.multiuser && metadata.attr(ino).is_some_and(is_clear);
        let is_permitted = is_permitted && !self.needs_history_check(creds, ino);
        match is_permitted && self.is_strict_now(ino) == Some(false) {
            true => self.content.open_now(creds, ino, flags),
            false => None,
        }
    }

    /// Reopens a handle whose backing file the kernel refused, and disables passthrough. Call it
    /// before the handle is given to the kernel. Errors: `BadHandle`.
    pub fn open_without_passthrough(&self, fh: u64) -> Result<Opened> {
        self.content.services.passthrough.open_without_passthrough(fh)
    }

    /// Disables passthrough. Call it before the first open.
    pub fn stop_passthrough(&self) {
        self.content.services.passthrough.stop_passthrough();
    }

    /// Restricts passthrough to snapshots and old trees, also on a read-only mount. Call it before
    /// the first open.
    pub fn limit_passthrough_to_history(&self) {
        self.content.services.passthrough.limit_to_history();
    }

    /// Whether the kernel may read snapshots and old trees directly, but no other files.
    pub fn is_passthrough_limited_to_history(&self) -> bool {
        self.content.services.passthrough.is_limited_to_history()
    }

    /// The last reference to an open file is gone. Errors: `BadHandle`.
    pub fn release(&self, fh: u64) -> Result<()> {
        self.release_strict(fh);
        self.content.release(fh)
    }

    /// With root squashing, checks permissions for operations served without the server. The
    /// kernel's own check is not enough, because it treats root as privileged. Nor is it for
    /// automatic history.
    pub(super) async fn check_for_squashed(
        &self,
        creds: &Credentials,
        ino: Ino,
        mask: u32,
    ) -> Result<()> {
        match self.client.session.root_squash() {
            true => self.access(creds, ino, mask).await,
            false => self.check_history(creds, ino, mask).await,
        }
    }
}

/// The permissions that an open needs.
fn required_access(flags: OpenFlags) -> u32 {
    let read = if flags.execute { access::EXEC } else { access::READ };
    let read = if flags.read { read } else { 0 };
    let write = if flags.write || flags.truncate { access::WRITE } else { 0 };
    read | write
}

/// Whether the caller has the permissions `mask`, whatever its groups are.
fn permits_in_any_group(creds: &Credentials, attr: &Attr, mask: u32) -> bool {
    match creds.uid == attr.uid {
        true => access::permits(creds, attr, None, mask),
        false => !attr.has_xattrs && attr.mode & (attr.mode >> 3) & mask == mask,
    }
}

fn check_kind(ino: Ino, kind: Kind) -> Result<()> {
    match kind {
        Kind::File => Ok(()),
        Kind::Directory => Err(FsError::new(Code::IsDirectory, format!("inode {ino}"))),
        _ => Err(FsError::new(Code::NoDevice, format!("inode {ino} is not a regular file"))),
    }
}
