//! mkdir, mknod, symlink and link.

use super::{Entry, Found, Vfs};
use crate::client::Client;
use crate::metadata::{Key, LinkOrRename, Parent};
use crate::pending::creates::ReservedInode;
use dfs_core::access::Credentials;
use dfs_core::attr::{Kind, MKDIR_MODE, MODE_MASK, NewMode};
use dfs_core::change_queue::ChangeKind;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};

impl Vfs {
    /// Creates a directory. Errors: `Exists`, `AccessDenied`, `NotFound`, `NoSpace`, `ReadOnly`.
    pub async fn mkdir(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        mode: NewMode,
    ) -> Result<Entry> {
        let request = v1::MkdirReq {
            dir: dir.0,
            name: name.to_vec().into(),
            mode: mode.mode & MODE_MASK,
            umask: mode.umask,
            is_unfinished: self.marks_unfinished(),
            ..Default::default()
        };
        let (kind, mode) = (Kind::Directory, NewMode { mode: mode.mode & MKDIR_MODE, ..mode });
        let child = |dir: &Parent, ino, at| dir.new_child(creds, ino, kind, mode, at);
        let early = |ReservedInode { ino, fence }, at| v1::MkdirReq {
            ino: ino.0,
            fence: fence.0,
            at,
            ..request.clone()
        };
        if request.is_unfinished
            && let Some(entry) = self.create_early(creds, dir, name, kind, child, early).await?
        {
            return Ok(entry);
        }
        self.make(creds, dir, name, None, request).await
    }

    /// Creates a file, FIFO, socket or device (mknod(2)). Errors: as for `mkdir`; `Invalid` for
    /// another type.
    pub async fn mknod(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        kind: Kind,
        mode: NewMode,
        rdev: u32,
    ) -> Result<Entry> {
        if matches!(kind, Kind::Directory | Kind::Symlink) {
            return Err(FsError::new(Code::Invalid, "mknod cannot create a directory or symlink"));
        }
        let request = v1::MknodReq {
            dir: dir.0,
            name: name.to_vec().into(),
            mode: mode.mode & MODE_MASK,
            umask: mode.umask,
            kind: convert::kind_to(kind).into(),
            rdev,
            ..Default::default()
        };
        self.make(creds, dir, name, None, request).await
    }

    /// Creates a symbolic link to `target`, 1 to 4095 bytes. Errors: as for `mkdir`.
    pub async fn symlink(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        target: &[u8],
    ) -> Result<Entry> {
        let request = v1::SymlinkReq {
            dir: dir.0,
            name: name.to_vec().into(),
            target: target.to_vec().into(),
            ..Default::default()
        };
        let kind = Kind::Symlink;
        let child = |dir: &Parent, ino, at| dir.new_symlink(creds, ino, target, at);
        let early = |ReservedInode { ino, fence }, at| v1::SymlinkReq {
            ino: ino.0,
            fence: fence.0,
            at,
            ..request.clone()
        };
        if self.client.session.accepts_symlink_inodes()
            && let Some(entry) = self.create_early(creds, dir, name, kind, child, early).await?
        {
            return Ok(entry);
        }
        self.make(creds, dir, name, None, request).await
    }

    /// Creates a hard link to `ino`. Errors: as for `mkdir`; `NotPermitted` for a directory;
    /// `TooManyLinks`.
    pub async fn link(
        &self,
        creds: &Credentials,
        ino: Ino,
        dir: Ino,
        name: &[u8],
    ) -> Result<Entry> {
        let request = v1::LinkReq {
            ino: ino.0,
            dir: dir.0,
            name: name.to_vec().into(),
            unnamed: self.content.services.files.is_linkable(ino),
            ..Default::default()
        };
        self.writable()?;
        self.content.services.files.forget_quotas(Some(ino));
        if request.unnamed {
            // Programs use O_TMPFILE so that the name appears only with the complete content.
            Box::pin(self.content.save_replacement(ino)).await?;
            let entry = self.make(creds, dir, name, Some(ino), request).await?;
            self.content.services.files.set_linkable(ino, false);
            return Ok(entry.uncached());
        }
        // No early acknowledgement if the server might be full.
        let roomy = self.client.pending.creates.has_room(self.client.clock.now());
        let naming = LinkOrRename { dir, ino, old: None, new: Name::new(name)? };
        let request_at = |at| v1::LinkReq { at: Some(convert::time_to(at)), ..request.clone() };
        if roomy
            && self.name_early(creds, naming, ChangeKind::ExclusiveCreate, request_at).await?
            && let Found::Entry(entry) = self.lookup(creds, dir, name).await?
        {
            return Ok(entry.uncached());
        }
        if self.client.metadata.home(ino) != Some(dir) {
            self.client.metadata.mark_shared(ino);
        }
        self.make(creds, dir, name, Some(ino), request).await.map(Entry::uncached)
    }

    /// Whether this client marks its new directories as unfinished.
    fn marks_unfinished(&self) -> bool {
        self.client.acknowledges_early() && self.client.session.keeps_unfinished()
    }

    /// Sends a request that adds a name, for a new inode or for the `linked` one, and waits.
    async fn make<Q: crate::transport::Call<Reply = v1::EntryRep>>(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        linked: Option<Ino>,
        request: Q,
    ) -> Result<Entry> {
        self.writable()?;
        let name = Name::new(name)?;
        let mut touched = Key::touched_by(dir, &name);
        touched.extend(linked.map(Key::Attr));
        let (stamp, now) = (self.client.metadata.stamp(), self.client.clock.now());
        let of = name.clone();
        // A renewal between the reply and its record would finish the directory at the server.
        let hold = self.marks_unfinished().then(|| self.client.session.ops.hold_next());
        let apply = move |client: &Client, reply: &v1::EntryRep| {
            if reply.roomy {
                client.pending.creates.record_free_space(true, now);
            }
            let mark = reply.mark.unwrap_or_default();
            let made = client.named(stamp, &mark, &of, reply.attr.clone(), reply.dir.clone())?;
            let is_counted =
                linked.is_none() && matches!(made.kind, Kind::Directory | Kind::Symlink);
            let is_filling = is_counted && client.metadata.confirm_filling(dir);
            if hold.is_some() && mark.delegated_made {
                client.metadata.add_unfinished(made.ino, is_filling);
            }
            Ok(())
        };
        let reply = self.client.add_name(creds, linked, touched, request, apply).await?;
        Ok(self.entry(dir, &name, convert::need_attr(reply.attr)?))
    }
}
