//! Creating, renaming and removing entries.

use super::{Paths, Place, User, not_found};
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op;
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::access::{EXEC, Openers, WRITE, may_remove_entry};
use dfs_core::attr::{Attr, Kind, NewMode, SetAttr};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};

/// Entries listed per page during a recursive removal.
const REMOVAL_PAGE: usize = 100;

impl Paths {
    /// Creates a directory. With `parents`, also creates its ancestors and accepts an existing
    /// directory. Errors: `Exists`, `NotFound`, `NotDirectory`, `AccessDenied`.
    pub async fn make_dir(
        &self,
        user: &User,
        place: &Place,
        mode: u32,
        parents: bool,
    ) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            if parents && let Place::Path(path) = place {
                let mut at = self.find(&session, &Place::Path(Vec::new())).await?;
                for name in path {
                    at = self.find_or_create_dir(&session, at.ino, name, mode).await?;
                }
                return Ok(at);
            }
            if matches!(place, Place::Path(path) if path.is_empty()) {
                fail!(Exists, "the root directory already exists");
            }
            let (dir, name, _) = self.entry(&session, place).await?;
            self.create_dir(&session, dir.ino, &name, mode).await
        };
        self.explain(user, &[place], result.await).await
    }

    async fn find_or_create_dir(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        name: &Name,
        mode: u32,
    ) -> Result<Attr> {
        let lookup = || self.lookup(session, dir, name);
        let found = match lookup().await? {
            Some(found) => found,
            None => match self.create_dir(session, dir, name, mode).await {
                // Another client created it first.
                Err(error) if error.code == Code::Exists => lookup().await?.ok_or(error)?,
                made => made?,
            },
        };
        if found.kind == Kind::Directory {
            return Ok(found);
        }
        Err(FsError::new(Code::NotDirectory, format!("'{name}' is not a directory")))
    }

    async fn create_dir(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        name: &Name,
        mode: u32,
    ) -> Result<Attr> {
        let mode = NewMode::unpack(mode);
        let mkdir = op::Mkdir { dir, name: name.clone(), mode, made: None };
        self.change(session, Mutation::new(mkdir)).await
    }

    /// Creates a symbolic link. Errors: `Exists`, `NotFound`, `AccessDenied`, `NameTooLong`.
    pub async fn make_link(&self, user: &User, place: &Place, target: Vec<u8>) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            let (dir, name, _) = self.entry(&session, place).await?;
            let symlink = op::Symlink { dir: dir.ino, name, target };
            self.change(&session, Mutation::new(symlink)).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// Creates a hard link. Errors: those of link(2).
    pub async fn link(&self, user: &User, file: &Place, place: &Place) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            let ino = self.find(&session, file).await?.ino;
            let (dir, name, _) = self.entry(&session, place).await?;
            self.change(&session, Mutation::new(op::Link { ino, dir: dir.ino, name, at: None }))
                .await
        };
        self.explain(user, &[file, place], result.await).await
    }

    /// Sets an extended attribute. Errors: those of setxattr(2).
    pub async fn set_xattr(
        &self,
        user: &User,
        place: &Place,
        (name, value): (Vec<u8>, Vec<u8>),
    ) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            let ino = self.find(&session, place).await?.ino;
            let set = op::SetXattr { ino, name, value, mode: op::XattrMode::Any };
            self.change(&session, Mutation::new(set)).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// Changes permissions, owner or times. Errors: `NotFound`, `NotPermitted`, `AccessDenied`, `Invalid`
    /// for a size.
    pub async fn set(&self, user: &User, place: &Place, set: SetAttr) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            let ino = self.find(&session, place).await?.ino;
            let set = op::SetAttributes { ino, set, opened: false, at: None };
            self.change(&session, Mutation::new(set)).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// Renames, replacing an existing target unless `noreplace`. Errors: those of rename(2).
    pub async fn rename(
        &self,
        user: &User,
        from: &Place,
        to: &Place,
        noreplace: bool,
    ) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            let ((from_dir, from_name, _), (to_dir, to_name, _)) =
                (self.entry(&session, from).await?, self.entry(&session, to).await?);
            let rename = op::Rename {
                from_dir: from_dir.ino,
                from_name,
                to_dir: to_dir.ino,
                to_name,
                noreplace,
                exchange: false,
                whiteout: false,
                at: None,
            };
            let locks = &self.server.persistent_locks;
            let applied = locks.mutate_when_unlocked(&session, Mutation::new(rename)).await?;
            applied.outcome.object.ok_or_else(|| FsError::new(Code::Io, "rename returned no inode"))
        };
        self.explain(user, &[from, to], result.await).await
    }

    /// Removes a file (after waiting for its writers), an empty directory, or with `recursive` a
    /// whole tree. Returns the number of entries removed. Errors: `NotFound`, `NotEmpty`,
    /// `AccessDenied`, `Busy` if a writer keeps the lease.
    pub async fn remove(&self, user: &User, place: &Place, recursive: bool) -> Result<u64> {
        let result = async {
            let session = self.session(user)?;
            let (dir, name, found) = self.entry(&session, place).await?;
            let mut stack = vec![(dir.ino, name, found.ok_or_else(not_found)?)];
            let mut removed = 0;
            while let Some((dir, name, attr)) = stack.last() {
                let (dir, name, attr) = (*dir, name.clone(), attr.clone());
                if attr.kind == Kind::Directory && recursive {
                    let (files, left) = match self.remove_files(&session, attr.ino).await {
                        // As with rm(1), an empty directory need not be readable.
                        Err(error) if error.code == Code::AccessDenied => {
                            require_empty(&self.reread(&session, attr.ino).await?, error)?;
                            (0, None)
                        }
                        listed => listed?,
                    };
                    removed += files;
                    if let Some(directory) = left {
                        stack.push(directory);
                        continue;
                    }
                }
                match self.remove_one(&session, dir, name, &attr).await {
                    // Another client created an entry in it meanwhile.
                    Err(error) if error.code == Code::NotEmpty && recursive => continue,
                    // Another client removed this descendant first.
                    Err(error) if error.code == Code::NotFound && stack.len() > 1 => {}
                    done => {
                        done?;
                        removed += 1;
                    }
                }
                stack.pop();
            }
            Ok(removed)
        };
        self.explain(user, &[place], result.await).await
    }

    /// Removes non-directories up to the first subdirectory. Returns their count and that entry.
    async fn remove_files(
        &self,
        session: &EphemeralSession,
        dir: Ino,
    ) -> Result<(u64, Option<Entry>)> {
        let (mut removed, mut cookie) = (0, 0);
        loop {
            let page = self.read_dir(session, dir, cookie, REMOVAL_PAGE).await?;
            for (entry, attr) in page.entries {
                cookie = entry.cookie;
                let Some(attr) = attr else {
                    fail!(AccessDenied, "the user may not search directory {dir}");
                };
                if attr.kind == Kind::Directory {
                    return Ok((removed, Some((dir, entry.name, attr))));
                }
                match self.remove_one(session, dir, entry.name, &attr).await {
                    Err(error) if error.code == Code::NotFound => {}
                    done => {
                        done?;
                        removed += 1;
                    }
                }
            }
            if page.end {
                return Ok((removed, None));
            }
        }
    }

    async fn remove_one(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        name: Name,
        attr: &Attr,
    ) -> Result<()> {
        if attr.kind == Kind::Directory {
            let rmdir = op::Rmdir { dir, name, at: None };
            return self.change(session, Mutation::new(rmdir)).await.map(drop);
        }
        let unlink = Mutation::new(op::Unlink { dir, name, at: None });
        self.unlink(session, dir, attr, unlink).await
    }

    /// Removes a non-directory from `dir`. For a regular file, first waits for its writers.
    pub(super) async fn unlink(
        &self,
        session: &EphemeralSession,
        dir: Ino,
        attr: &Attr,
        unlink: Mutation,
    ) -> Result<()> {
        // A caller that may not remove the file must not disturb its writers.
        if attr.kind != Kind::File || !Box::pin(self.may_remove(session, dir, attr)).await? {
            return self.change(session, unlink).await.map(drop);
        }
        let removed = session.retry(|mut caller| {
            // The directory decides, so the lease needs no permission on the file.
            caller.who.openers = Openers::Anybody;
            self.server.writer.mutate_under_lease(caller, attr.ino, unlink.clone())
        });
        removed.await.map(drop)
    }

    /// Whether the caller owns a file or may remove it from `dir`. The removal checks again.
    async fn may_remove(&self, session: &EphemeralSession, dir: Ino, file: &Attr) -> Result<bool> {
        let who = session.caller().who;
        if who.owns(file) {
            return Ok(true);
        }
        let reader = &self.server.reader;
        let access = |caller| async move { reader.access(&caller, dir, WRITE | EXEC) };
        session.retry(access).await?;
        Ok(may_remove_entry(&who, &self.reread(session, dir).await?, file))
    }

    /// Executes a change and returns the attributes of its inode.
    pub(super) async fn change(
        &self,
        session: &EphemeralSession,
        mutation: Mutation,
    ) -> Result<Attr> {
        let applied =
            session.retry(|caller| self.server.mutator.mutate(caller, mutation.clone())).await?;
        let nothing = || FsError::new(Code::Io, "the change returned no attributes");
        applied.outcome.object.ok_or_else(nothing)
    }
}

/// Fails with `error` if a directory has entries.
fn require_empty(dir: &Attr, error: FsError) -> Result<()> {
    if dir.size == 0 { Ok(()) } else { Err(error) }
}

/// A directory entry: its parent, name and attributes.
type Entry = (Ino, Name, Attr);
