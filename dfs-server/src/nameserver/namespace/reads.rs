//! Reads of entries and attributes, with callback promises (PROTOCOL 3.1).
//!
//! The promise is always registered before the state is read. A change that starts in between sends
//! an invalidation with a higher sequence number than the reply's, so the client discards what it
//! read. During the grace period, replies carry no promises (PROTOCOL 2.5).

use super::access::Access;
use crate::nameserver::Caller;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::coherence::promises::Promised;
use crate::nameserver::replies::{REREADS, busy};
use crate::nameserver::resolve::{self, Page, Xattrs};
use crate::nameserver::state::State;
use dfs_core::access::{READ, WRITE};
use dfs_core::attr::Attr;
use dfs_core::callback::Key;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;

/// Reads entries and attributes for clients.
pub struct Reader {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    access: Arc<Access>,
}

impl Reader {
    pub(in crate::nameserver) fn new(
        state: &Arc<State>,
        coherence: &Arc<Coherence>,
        access: &Arc<Access>,
    ) -> Reader {
        Reader { state: state.clone(), coherence: coherence.clone(), access: access.clone() }
    }

    /// Repeats a read, recalling delegations, until no other client's delegation covers it.
    async fn undelegated<T>(
        &self,
        read: impl Fn() -> Result<(T, Promised)>,
    ) -> Result<(T, Promised)> {
        for _ in 0..REREADS {
            let (found, promised) = read()?;
            match promised.delegated {
                None => return Ok((found, promised)),
                Some(ino) => self.coherence.end_delegations(&[ino]).await?,
            }
        }
        Err(busy("directory"))
    }

    /// Looks a name up; `None`: absent.
    pub async fn lookup(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &Name,
    ) -> Result<(Option<Attr>, Promised)> {
        self.undelegated(|| self.read_name(caller, dir, name)).await
    }

    fn read_name(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &Name,
    ) -> Result<(Option<Attr>, Promised)> {
        self.state.may_read(caller)?;
        self.access.reaches(caller, dir)?;
        let cx = self.state.context(caller);
        for _ in 0..REREADS {
            let names = self.coherence.promise(caller, Key::Dir(dir), Some(name));
            resolve::search(&cx, &*self.state.store, dir)?;
            let Some(found) =
                resolve::entry(&self.state.cookie_key, &*self.state.store, dir, name)?
            else {
                return Ok((None, names));
            };
            let attr = self.coherence.promise_attr(caller, found.ino);
            if let Some(row) = self.state.store.inode(found.ino)? {
                self.access.record_lookup(caller, found.ino)?;
                return Ok((Some(row.attr), names.and(attr)));
            }
        }
        Err(busy("name"))
    }

    /// Walks a path; `None`: a component is absent.
    pub async fn lookup_path(
        &self,
        caller: &Caller,
        dir: Ino,
        path: &[Name],
    ) -> Result<Option<Attr>> {
        let walk = |dir, path: &[Name]| {
            self.state.may_read(caller)?;
            self.access.reaches(caller, dir)?;
            // No promise is given, because this reply cannot carry one.
            let delegated = self.state.lock().hub.delegated_from(caller.sid, Key::Dir(dir));
            let found =
                resolve::lookup_path(&self.state.context(caller), &*self.state.store, dir, path)?;
            found.iter().try_for_each(|attr| self.access.record_lookup(caller, attr.ino))?;
            Ok((found, Promised { delegated, ..Promised::default() }))
        };
        let (mut at, _) = self.undelegated(|| walk(dir, &[])).await?;
        for name in path {
            let Some(dir) = at else { break };
            at = self.undelegated(|| walk(dir.ino, std::slice::from_ref(name))).await?.0;
        }
        // The last inode was read without regard to its own delegation.
        let Some(last) = at else { return Ok(None) };
        self.coherence.recall_for(caller.sid, last.ino).await?;
        Ok(self.state.store.inode(last.ino)?.map(|inode| inode.attr))
    }

    /// Attributes of an inode.
    pub async fn attributes(&self, caller: &Caller, ino: Ino) -> Result<(Attr, Promised)> {
        let read = || {
            self.state.may_read(caller)?;
            self.access.reaches(caller, ino)?;
            let promised = self.coherence.promise_attr(caller, ino);
            Ok((resolve::attr(&*self.state.store, ino)?, promised))
        };
        self.undelegated(read).await
    }

    /// The attributes and all extended attributes of an inode.
    pub async fn extended_attributes(
        &self,
        caller: &Caller,
        ino: Ino,
    ) -> Result<((Attr, Xattrs), Promised)> {
        let read = || {
            self.state.may_read(caller)?;
            self.access.reaches(caller, ino)?;
            for _ in 0..REREADS {
                let promised = self.coherence.promise_attr(caller, ino);
                let (before, xattrs) = resolve::xattrs(&*self.state.store, ino)?;
                let after = resolve::attr(&*self.state.store, ino)?;
                if before.attr_ver == after.attr_ver {
                    let all = xattrs.len();
                    let xattrs = self.shown(caller, &after, xattrs)?;
                    // A filtered list must not be cached: another user of the client may see all.
                    let promised =
                        Promised { attr: promised.attr && xattrs.len() == all, ..promised };
                    return Ok(((after, xattrs), promised));
                }
            }
            Err(busy("inode"))
        };
        self.undelegated(read).await
    }

    /// The extended attributes that the caller may read. If the client acts on behalf of its users,
    /// its kernel does the filtering.
    fn shown(&self, caller: &Caller, attr: &Attr, mut xattrs: Xattrs) -> Result<Xattrs> {
        let cx = self.state.context(caller);
        if !resolve::could_open(&cx, &*self.state.store, attr, READ)?
            && !resolve::permits(&cx, &*self.state.store, attr, READ)?
        {
            xattrs.retain(|(name, _)| !name.starts_with(b"user."));
        }
        Ok(xattrs)
    }

    /// Whether the caller has a permission.
    pub fn access(&self, caller: &Caller, ino: Ino, mask: u32) -> Result<()> {
        self.state.may_read(caller)?;
        self.access.reaches(caller, ino)?;
        if mask & WRITE != 0 {
            self.state.may_change(caller)?;
        }
        resolve::access(&self.state.context(caller), &*self.state.store, ino, mask).map(|_| ())
    }

    /// Like [`access`](Reader::access), after the changes of the inode's delegate have arrived.
    pub async fn access_undelegated(&self, caller: &Caller, ino: Ino, mask: u32) -> Result<()> {
        self.state.may_read(caller)?;
        self.access.reaches(caller, ino)?;
        self.coherence.recall_for(caller.sid, ino).await?;
        self.access(caller, ino, mask)
    }

    /// A page of a listing. Its names are promised only if no change in the directory ran
    /// concurrently. A client caches a listing if all pages are promised and have one `dir_ver`.
    pub async fn list(
        &self,
        caller: &Caller,
        dir: Ino,
        cookie: u64,
        limit: usize,
        want_attrs: bool,
    ) -> Result<(Page, Promised)> {
        for _ in 0..REREADS {
            let (page, promised, mut delegated) =
                self.read_page(caller, dir, cookie, limit, want_attrs)?;
            delegated.extend(promised.delegated);
            if delegated.is_empty() {
                return Ok((page, promised));
            }
            self.coherence.end_delegations(&delegated).await?;
        }
        Err(busy("directory"))
    }

    /// Like [`list`](Reader::list), but recalls nothing. Entries that are delegated to another
    /// client have no attributes. Fails with `WouldBlock` if the directory itself is.
    pub fn list_undelegated(
        &self,
        caller: &Caller,
        dir: Ino,
        cookie: u64,
        limit: usize,
        want_attrs: bool,
    ) -> Result<(Page, Promised)> {
        let (page, promised, _) = self.read_page(caller, dir, cookie, limit, want_attrs)?;
        match promised.delegated {
            None => Ok((page, promised)),
            Some(_) => Err(FsError::new(Code::WouldBlock, format!("directory {dir} is delegated"))),
        }
    }

    /// Also returns the entries whose attributes are left out because they are delegated.
    fn read_page(
        &self,
        caller: &Caller,
        dir: Ino,
        cookie: u64,
        limit: usize,
        want_attrs: bool,
    ) -> Result<(Page, Promised, Vec<Ino>)> {
        self.state.may_read(caller)?;
        self.access.reaches(caller, dir)?;
        let names = self.coherence.promise(caller, Key::Dir(dir), None);
        let mut promised = names.and(self.coherence.promise_attr(caller, dir));
        let cx = self.state.context(caller);
        let mut page = resolve::list(&cx, &*self.state.store, dir, cookie, limit, want_attrs)?;
        let mut delegated = Vec::new();
        if want_attrs {
            for (entry, row) in &mut page.entries {
                let child = self.coherence.promise_attr(caller, entry.ino);
                if let Some(ino) = child.delegated {
                    delegated.extend(row.take().map(|_| ino));
                    continue;
                }
                promised = promised.and(Promised { attr: promised.attr & child.attr, ..child });
            }
            // Promise first, then state: so each is read again under its promise.
            let shown: Vec<_> = page.entries.iter_mut().filter(|(_, row)| row.is_some()).collect();
            let inos: Vec<Ino> = shown.iter().map(|(entry, _)| entry.ino).collect();
            inos.iter().try_for_each(|ino| self.access.record_lookup(caller, *ino))?;
            for ((_, row), inode) in shown.into_iter().zip(self.state.store.inode_batch(&inos)?) {
                *row = inode.map(|inode| inode.attr);
            }
        }
        Ok((page, promised, delegated))
    }
}
