//! System calls that take a path, and the FUSE requests that they cause.

use super::Kernel;
use super::cache::{ANYHOW, Stat, dentry};
use super::calls::{Outcome, code, now, serve, who};
use dfs_client::vfs::{Entry, Found, RenameFlags};
use dfs_core::attr::SetAttr;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};

/// Permission bits of every new directory.
pub const DIR_MODE: u32 = 0o755;

impl Kernel {
    /// Resolves a name in a directory, from the cache if possible.
    pub(super) async fn walk(&self, dir: Ino, name: &Name) -> Result<Option<Ino>> {
        let known = self.cache().name(dir, name, now());
        if let Some(found) = known {
            return Ok(found);
        }
        let locks = self.locks(dir);
        let _names = locks.inode.read().await;
        self.look_up(dir, name).await
    }

    /// Sends a LOOKUP. The caller holds the directory's lock.
    async fn look_up(&self, dir: Ino, name: &Name) -> Result<Option<Ino>> {
        let (epoch, asked) = {
            let cache = self.cache();
            (cache.epoch, cache.changes)
        };
        let found = match self.vfs.lookup_now(&who(), dir, name.as_bytes()) {
            Some(found) => found?,
            None => self.vfs.lookup(&who(), dir, name.as_bytes()).await?,
        };
        let (ino, ttl) = match found {
            Found::Absent { ttl } => (None, ttl),
            Found::Entry(entry) => {
                self.record_entry(&entry).await;
                self.cache().set_attr(&entry, asked, now());
                (Some(entry.attr.ino), entry.ttl)
            }
        };
        self.cache().set_name(dir, name, dentry(ino, now(), ttl, epoch));
        Ok(ino)
    }

    /// Like [`walk`](Kernel::walk), for a caller that holds the directory's lock.
    async fn found(&self, dir: Ino, name: &Name) -> Outcome<Option<Ino>> {
        let known = self.cache().name(dir, name, now());
        match known {
            Some(found) => Ok(found),
            None => code(self.look_up(dir, name).await),
        }
    }

    /// stat(2).
    pub async fn stat(&self, dir: Ino, name: &Name) -> Outcome<Stat> {
        let ino = code(self.walk(dir, name).await)?.ok_or(Code::NotFound)?;
        code(self.attr(ino).await)
    }

    pub(super) async fn attr(&self, ino: Ino) -> Result<Stat> {
        let known = self.cache().stat(ino, now());
        if let Some(stat) = known {
            return Ok(stat);
        }
        let _in_use = self.locks(ino);
        loop {
            let asked = self.cache().changes;
            let entry = match self.vfs.getattr_now(ino) {
                Some(entry) => entry?,
                None => self.vfs.getattr(ino, None).await?,
            };
            // Linux uses the old attributes if a local program removes the file meanwhile. No file
            // system can prevent that, so this model asks again.
            if self.cache().set_attr(&entry, asked, now()) {
                return Ok(Stat::of(&entry));
            }
        }
    }

    /// mkdir(2). Returns the new inode.
    pub async fn mkdir(&self, dir: Ino, name: &Name) -> Outcome<Ino> {
        self.make(
            dir,
            name,
            Box::pin(self.vfs.mkdir(&who(), dir, name.as_bytes(), DIR_MODE.into())),
        )
        .await
    }

    /// symlink(2). Returns the new inode.
    pub async fn symlink(&self, dir: Ino, name: &Name) -> Outcome<Ino> {
        self.make(dir, name, Box::pin(self.vfs.symlink(&who(), dir, name.as_bytes(), b"target")))
            .await
    }

    async fn make(
        &self,
        dir: Ino,
        name: &Name,
        request: impl Future<Output = Result<Entry>> + Send,
    ) -> Outcome<Ino> {
        if code(self.walk(dir, name).await)?.is_some() {
            return Err(Code::Exists);
        }
        let locks = self.locks(dir);
        let _names = locks.inode.write().await;
        let epoch = self.cache().epoch;
        let entry = code(serve(request).await)?;
        self.record_entry(&entry).await;
        let ino = entry.attr.ino;
        let mut cache = self.cache();
        cache.set_attr(&entry, ANYHOW, now());
        cache.set_name(dir, name, dentry(Some(ino), now(), entry.ttl, epoch));
        cache.dir_changed(dir);
        Ok(ino)
    }

    /// rmdir(2). Returns the removed inode.
    pub async fn rmdir(&self, dir: Ino, name: &Name) -> Outcome<Ino> {
        let locks = self.locks(dir);
        let _names = locks.inode.write().await;
        let ino = self.found(dir, name).await?.ok_or(Code::NotFound)?;
        let locks = self.locks(ino);
        let _inode = locks.inode.write().await;
        let removed = serve(self.vfs.rmdir(&who(), dir, name.as_bytes())).await;
        if removed.is_ok() {
            let mut cache = self.cache();
            cache.forget_name(dir, name);
            cache.forget_attr(ino);
            cache.dir_changed(dir);
        }
        code(removed).map(|()| ino)
    }

    /// link(2). Returns the inode that `name` refers to.
    pub async fn link(&self, dir: Ino, name: &Name, new: &Name) -> Outcome<Ino> {
        let ino = code(self.walk(dir, name).await)?.ok_or(Code::NotFound)?;
        let locks = self.locks(dir);
        let _names = locks.inode.write().await;
        if self.found(dir, new).await?.is_some() {
            return Err(Code::Exists);
        }
        let locks = self.locks(ino);
        let _inode = locks.inode.write().await;
        let epoch = self.cache().epoch;
        let linked = serve(self.vfs.link(&who(), ino, dir, new.as_bytes())).await;
        let entry = code(linked)?;
        self.record_entry(&entry).await;
        let mut cache = self.cache();
        cache.set_attr(&entry, ANYHOW, now());
        cache.set_name(dir, new, dentry(Some(ino), now(), entry.ttl, epoch));
        cache.dir_changed(dir);
        Ok(ino)
    }

    /// chmod(2) of a resolved inode.
    pub async fn chmod(&self, ino: Ino, mode: u32) -> Outcome<()> {
        self.set_attr(ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await
    }

    /// truncate(2) to zero length. Returns the inode.
    pub async fn truncate(&self, dir: Ino, name: &Name) -> Outcome<Ino> {
        let ino = code(self.walk(dir, name).await)?.ok_or(Code::NotFound)?;
        self.set_attr(ino, SetAttr { size: Some(0), ..SetAttr::default() }).await?;
        Ok(ino)
    }

    async fn set_attr(&self, ino: Ino, set: SetAttr) -> Outcome<()> {
        let locks = self.locks(ino);
        let _inode = locks.inode.write().await;
        let entry = code(serve(self.vfs.setattr(&who(), ino, None, set)).await)?;
        let mut cache = self.cache();
        cache.set_attr(&entry, ANYHOW, now());
        if set.size.is_some() {
            cache.forget_pages(ino, Range::ALL);
        }
        Ok(())
    }

    /// fsync(2) of a directory.
    pub async fn fsync_dir(&self, dir: Ino) -> Outcome<()> {
        let locks = self.locks(dir);
        let _names = locks.inode.write().await;
        code(serve(self.vfs.fsyncdir()).await)
    }

    /// unlink(2).
    pub async fn unlink(&self, dir: Ino, name: &Name) -> Outcome<()> {
        let locks = self.locks(dir);
        let _names = locks.inode.write().await;
        let ino = self.found(dir, name).await?.ok_or(Code::NotFound)?;
        let locks = self.locks(ino);
        let _inode = locks.inode.write().await;
        let removed = serve(self.vfs.unlink(&who(), dir, name.as_bytes())).await;
        let mut cache = self.cache();
        cache.forget_name(dir, name);
        cache.forget_attr(ino);
        cache.dir_changed(dir);
        drop(cache);
        code(removed)
    }

    /// rename(2).
    pub async fn rename(&self, from: (Ino, &Name), to: (Ino, &Name)) -> Outcome<()> {
        let (first, last) = (from.0.min(to.0), from.0.max(to.0));
        let (first_locks, last_locks) = (self.locks(first), self.locks(last));
        let _names = first_locks.inode.write().await;
        let _other_names = match first == last {
            true => None,
            false => Some(last_locks.inode.write().await),
        };
        let moved = self.found(from.0, from.1).await?.ok_or(Code::NotFound)?;
        let replaced = self.found(to.0, to.1).await?;
        let flags = RenameFlags::default();
        let (one, other) = (from.1.as_bytes(), to.1.as_bytes());
        let renamed = serve(self.vfs.rename(&who(), from.0, one, to.0, other, flags)).await;
        let mut cache = self.cache();
        match renamed {
            Ok(()) => {
                cache.move_name(from, to);
                [from.0, to.0].iter().for_each(|dir| cache.dir_changed(*dir));
                // The ctime of both has changed.
                replaced.iter().chain([&moved]).for_each(|ino| _ = cache.forget_attr(*ino));
            }
            Err(_) => [from, to].iter().for_each(|(dir, name)| cache.forget_name(*dir, name)),
        }
        drop(cache);
        code(renamed)
    }
}
