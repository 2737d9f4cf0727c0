//! unlink and rmdir. In a delegated directory they are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use super::Vfs;
use crate::client::{Client, change};
use crate::content::lost_locks::{self, Subject};
use crate::metadata::{Key, Parent, Target};
use crate::pending::queue::{Place, lost_lock};
use crate::transport::Call;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result, sqlite};
use dfs_proto::{convert, v1};

/// The inode that loses a name.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// A directory.
    Directory(Ino),
    /// A non-directory, and whether it is open here.
    File(Ino, bool),
}

impl Vfs {
    /// Removes a name of a non-directory. A file open here stays readable until its
    /// last handle closes. Errors: `NotFound`, `IsDirectory`, `AccessDenied`, `NotPermitted`,
    /// `ReadOnly`.
    pub async fn unlink(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<()> {
        self.writable()?;
        let name = Name::new(name)?;
        let services = &self.content.services;
        let guard =
            lost_locks::guard(services, || vec![Subject::Name((dir, name.clone()))]).await?;
        if sqlite::database_of_journal(name.as_bytes()).is_some()
            && let Some(journal) = self.victim(creds, dir, &name).await?
        {
            self.content.save_dependents(journal).await?;
        }
        let place = self.client.pending.queue.push_waiting_removal(creds.uid).guarded(guard);
        let origin = self.client.pending.queue.origin(creds.uid, None);
        let victim = self.victim(creds, dir, &name).await?;
        let open = self.open_of(victim);
        let request = v1::UnlinkReq {
            dir: dir.0,
            name: name.as_bytes().to_vec().into(),
            open: open.clone(),
            ..Default::default()
        };
        if let Some(ino) = victim {
            let request_at = |at| v1::UnlinkReq {
                at: Some(convert::time_to(at)),
                expected_ino: ino.0,
                ..request.clone()
            };
            let file = Victim::File(ino, !open.is_empty());
            // Removing one of several links can be ordered after the file's last change.
            let follows = self.client.pending.queue.is_sent(ino).is_some();
            if follows && self.remove_early(creds, &place, dir, &name, file, request_at).await? {
                return Ok(());
            }
            if self.content.sender.prepare_removal(ino).await? {
                // The name that is gone may have been the caller's lock.
                let is_fenced = self.client.pending.queue.is_fenced(origin);
                return if is_fenced { Err(lost_lock()) } else { Ok(()) };
            }
            if self.remove_early(creds, &place, dir, &name, file, request_at).await? {
                return Ok(());
            }
        }
        let mut touched = Key::touched_by(dir, &name);
        touched.extend(victim.map(Key::Attr));
        let stamp = self.client.metadata.stamp();
        let apply = move |client: &Client, reply: &v1::RemoveRep| {
            let gone = client.removed(stamp, &name, reply)?;
            client.keep_orphan(&gone, &open);
            Ok(())
        };
        change::run(&self.client, creds, touched, request, place, apply).await.map(drop)
    }

    /// Removes an empty directory. Errors: `NotFound`, `NotDirectory`, `NotEmpty`, `AccessDenied`,
    /// `NotPermitted`, `ReadOnly`.
    pub async fn rmdir(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<()> {
        self.writable()?;
        let name = Name::new(name)?;
        let place = self.client.pending.queue.push_waiting_removal(creds.uid);
        let request = v1::RmdirReq {
            dir: dir.0,
            name: name.as_bytes().to_vec().into(),
            ..Default::default()
        };
        let mut touched = Vec::new();
        if let Some(Target::Present(ino)) = self.client.metadata.name(dir, &name) {
            let request = |at| v1::RmdirReq {
                at: Some(convert::time_to(at)),
                expected_ino: ino.0,
                ..request.clone()
            };
            if self.remove_early(creds, &place, dir, &name, Victim::Directory(ino), request).await?
            {
                return Ok(());
            }
            touched.extend([Key::Attr(ino), Key::Listing(ino)]);
        }
        touched.extend(Key::touched_by(dir, &name));
        let stamp = self.client.metadata.stamp();
        let apply = move |client: &Client, reply: &v1::RemoveRep| {
            let gone = client.removed(stamp, &name, reply)?;
            client.metadata.forget(&[Key::Dir(gone.ino)]);
            client.open_dirs.hold_if_open(gone.ino);
            Ok(())
        };
        change::run(&self.client, creds, touched, request, place, apply).await.map(drop)
    }

    /// Removes a name locally from a delegated directory and sends `request`, built with the time
    /// of the change. Returns true if it is in flight, and false if nothing was done, also because
    /// the `waiting` call is cancelled.
    ///
    /// Errors: those of waiting for an unreachable server.
    async fn remove_early<Q: Call<Reply = v1::RemoveRep>>(
        &self,
        creds: &Credentials,
        waiting: &Place,
        dir: Ino,
        name: &Name,
        victim: Victim,
        request: impl FnOnce(Timestamp) -> Q,
    ) -> Result<bool> {
        let client = &self.client;
        let (victim, directory, open) = match victim {
            Victim::Directory(ino) => (ino, true, false),
            Victim::File(ino, open) => (ino, false, open),
        };
        let mut dirs = vec![dir];
        dirs.extend(directory.then_some(victim));
        client.fetch_acls(dir).await?;
        if waiting.check().is_err()
            || lost_locks::may_rely_on_lock(&self.content.services, dir, name)
        {
            return Ok(false);
        }
        let may = |dir: &Parent, child: &Attr| {
            (child.kind == Kind::Directory) == directory && dir.may_remove(creds, child)
        };
        let apply = |at| {
            let local = client.metadata.remove_name_early(dir, name, victim, at, open, may)?;
            Some((request(at), local))
        };
        let has_other_names =
            !directory && client.metadata.attr(victim).is_some_and(|a| a.nlink > 1);
        let kind = if has_other_names { ChangeKind::Update } else { ChangeKind::Removal };
        let change = Change::new(kind, creds.uid, Some(victim)).with_names(dir, [name.clone()]);
        self.client.acknowledge_early(creds, change, dirs, apply).await
    }

    /// The inode that a name leads to, if any. Needed to tell the server whether it is open here.
    pub(super) async fn victim(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &Name,
    ) -> Result<Option<Ino>> {
        if self.client.metadata.name(dir, name).is_none() {
            self.lookup(creds, dir, name.as_bytes()).await?;
        }
        // Without a promise, an open inode is held once the reply identifies it.
        Ok(self.cached_inode(dir, name))
    }

    pub(super) fn cached_inode(&self, dir: Ino, name: &Name) -> Option<Ino> {
        match self.client.metadata.name(dir, name)? {
            Target::Present(ino) => Some(ino),
            Target::Absent => None,
        }
    }

    pub(super) fn open_of(&self, victim: Option<Ino>) -> Vec<u64> {
        victim.filter(|ino| self.client.is_open(*ino)).map(|ino| ino.0).into_iter().collect()
    }
}
