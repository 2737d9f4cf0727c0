//! Keeping callers in their part of the tree.
//!
//! Inode numbers can be guessed, remembered from before a file was moved, or come from a link that leads
//! elsewhere. So each one that a caller names is looked up: it is his only if a name below his root leads
//! to it, or if it has none any more and he has it open.

use super::content::objects_of;
use super::resolve::{self, Context};
use super::{Caller, NameServer};
use crate::metastore::Inode;
use dfs_core::access::{Credentials, Openers, WRITE};
use dfs_core::attr::Kind;
use dfs_core::extent::ObjectName;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result, SessionId};

/// Stands for the tree as a whole among what a change touches.
const NO_INODE: Ino = Ino(0);

impl NameServer {
    /// Refuses an inode that is not there for this caller, with `Stale` as if it was removed.
    pub(super) fn reaches(&self, caller: &Caller, ino: Ino) -> Result<()> {
        let root = caller.who.reach.root;
        if caller.who.reach.is_whole()
            || ino == root
            || ino == NO_INODE
            || self.is_reached(caller, root, ino)?
        {
            return Ok(());
        }
        Err(FsError::new(Code::Stale, format!("inode {ino} does not exist below inode {root}")))
    }

    /// Refuses a read-only caller, and asks any caller to retry while the database is unavailable.
    pub(super) fn may_change(&self, caller: &Caller) -> Result<()> {
        self.store.check_available()?;
        match caller.who.reach.read_only {
            true => Err(FsError::new(Code::ReadOnly, "this client may only read")),
            false => Ok(()),
        }
    }

    /// Whether the caller may read an object for the file `ino`. Files that were copied share objects.
    pub fn may_fetch(&self, caller: &Caller, ino: Ino, name: ObjectName) -> Result<()> {
        self.may_read(caller)?;
        if caller.who.reads_all() {
            return Ok(());
        }
        let has_content = |ino| {
            self.reaches(caller, ino)?;
            let attr = resolve::attr(&*self.store, ino)?;
            resolve::demand_content(&self.context(caller), &*self.store, &attr, true)
        };
        has_content(ino)?;
        let reads_origin = name.ino == ino || has_content(name.ino).is_ok();
        if reads_origin || objects_of(&*self.store, ino)?.contains(&name) {
            return Ok(());
        }
        Err(FsError::new(Code::Stale, format!("{name:?} is no object of inode {ino}")))
    }

    /// Whether an earlier start of the server could have given the caller a lease to `write` an inode, or else one to
    /// read it, or a lock. Nothing is noted of these, and a lease is all that a commit needs.
    pub(super) fn could_hold(&self, caller: &Caller, ino: Ino, write: bool) -> Result<bool> {
        if write && caller.who.reach.read_only {
            return Ok(false);
        }
        if caller.who.reads_all() {
            return Ok(true);
        }
        let Some(Inode { attr, .. }) = self.store.inode(ino)? else {
            // Made in a directory of its own, and not told yet.
            return Ok(caller.who.openers == Openers::Anybody && ino < self.first_ino);
        };
        // Where a file without names was nobody knows.
        let reached = if attr.nlink == 0 { Ok(()) } else { self.reaches(caller, ino) };
        let cx = self.context(caller);
        let permitted = reached.and_then(|()| match write {
            true => resolve::demand_open(&cx, &*self.store, &attr, WRITE, true),
            false => resolve::demand_content(&cx, &*self.store, &attr, true),
        });
        match permitted {
            Err(error) if matches!(error.code, Code::Stale | Code::AccessDenied) => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Whether the identity of a session's client begins so.
    pub fn has_client(&self, sid: SessionId, tag: &[u8]) -> bool {
        self.lock().rows.get(&sid).is_some_and(|row| row.uuid.starts_with(tag))
    }

    /// How many sessions there are of clients whose identities begin so.
    pub fn clients(&self, tag: &[u8]) -> usize {
        self.lock().rows.values().filter(|row| row.uuid.starts_with(tag)).count()
    }

    /// The directory that is to be all that somebody sees. May take long the first time.
    pub fn confine(&self, path: &[Name]) -> Result<Ino> {
        let root = Credentials::root();
        let cx = Context { who: &root, cookie_key: &self.cookie_key };
        let found = resolve::lookup_path(&cx, &*self.store, Ino::ROOT, path)?;
        let dir = found.filter(|attr| attr.kind == Kind::Directory);
        let dir = dir.ok_or_else(|| FsError::new(Code::NotPermitted, "his directory is gone"))?;
        self.store.index_names()?;
        Ok(dir.ino)
    }

    fn is_reached(&self, caller: &Caller, root: Ino, ino: Ino) -> Result<bool> {
        // Nothing is there yet, or any more: whoever looks at it says so.
        let Some(row) = self.store.inode(ino)? else { return Ok(true) };
        if row.attr.nlink == 0 {
            return Ok(self.lock().hub.holders(ino).any(|sid| sid == caller.sid));
        }
        if row.attr.kind == Kind::Directory {
            return self.is_below(root, ino);
        }
        for name in self.store.names_of(ino)? {
            if self.is_below(root, name.dir)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a directory is `root` or below it.
    fn is_below(&self, root: Ino, mut dir: Ino) -> Result<bool> {
        while dir != root {
            let Some(row) = self.store.inode(dir)? else { return Ok(false) };
            if row.attr.parent == dir {
                return Ok(false);
            }
            dir = row.attr.parent;
        }
        Ok(true)
    }
}
