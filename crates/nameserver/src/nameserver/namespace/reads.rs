//! Reads of entries and attributes, with callback promises (PROTOCOL 3.1).
//!
//! The promise is always registered before the state is read. A change that starts in between sends
//! an invalidation with a higher sequence number than the reply's, so the client discards what it
//! read. During the grace period, replies carry no promises (PROTOCOL 2.5).

use super::access::{Access, is_denied};
use super::browse;
use crate::nameserver::Caller;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::coherence::promises::Promised;
use crate::nameserver::replies::{REREADS, busy};
use crate::nameserver::resolve::{self, Page, Xattrs};
use crate::nameserver::state::State;
use dfs_core::access::{READ, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::Key;
use dfs_core::history::SNAPSHOTS_DIR;
use dfs_core::history::view::{Numbered, is_snapshots_dir, numbered, snapshots_dir};
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// Reads entries and attributes for clients.
pub struct Reader {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    access: Arc<Access>,
}

impl Reader {
    constructor!(state: State, coherence: Coherence, access: Access);

    /// Repeats a read of `ino`, recalling delegations, until no other client's delegation applies.
    async fn undelegated<T>(
        &self,
        caller: &Caller,
        ino: Ino,
        read: impl Fn() -> Result<(T, Promised)>,
    ) -> Result<(T, Promised)> {
        for _ in 0..REREADS {
            let (found, promised) = self.access.recheck_denial(caller, ino, &read).await?;
            match promised.delegated {
                None => return Ok((found, promised)),
                Some(ino) => self.coherence.end_delegations(&[ino]).await?,
            }
        }
        Err(busy("directory"))
    }

    /// `ino`, if it is delegated to another session. Valid for state that is read afterwards.
    fn delegated(&self, caller: &Caller, ino: Ino) -> Option<Ino> {
        self.state.inspect().hub.delegated_from(caller.sid, Key::Attr(ino))
    }

    /// Looks a name up; `None`: absent.
    pub async fn lookup(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &Name,
    ) -> Result<(Option<Attr>, Promised)> {
        let found = match numbered(dir) {
            Numbered::Snapshots(live) => {
                self.attributes(caller, dir).await?;
                Box::pin(browse::open(&self.state, caller, dir, live, name)).await?
            }
            _ => {
                let read =
                    self.undelegated(caller, dir, || self.read_name(caller, dir, name)).await?;
                if read.0.is_some() || name.as_bytes() != SNAPSHOTS_DIR.as_bytes() {
                    return Ok(read);
                }
                let row = snapshots_dir(dir).map(|ino| self.state.store.inode(ino)).transpose()?;
                let Some(row) = row.flatten() else { return Ok(read) };
                Some(row.attr)
            }
        };
        found.iter().try_for_each(|attr| self.access.record_lookup(caller, attr.ino))?;
        Ok((found, self.unpromised()))
    }

    /// No invalidation announces a change of `.snapshots`, so clients always ask.
    fn unpromised(&self) -> Promised {
        Promised { as_of: self.state.inspect().as_of(), ..Promised::default() }
    }

    fn read_name(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &Name,
    ) -> Result<(Option<Attr>, Promised)> {
        self.state.may_read(caller)?;
        self.access.check_scope(caller, dir)?;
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
        let (mut at, _) = self.undelegated(caller, dir, || self.step(caller, dir, None)).await?;
        for name in path {
            let Some((Attr { ino: dir, .. }, _)) = at else { break };
            at = self.undelegated(caller, dir, || self.step(caller, dir, Some(name))).await?.0;
            if at.is_none()
                && (is_snapshots_dir(dir) || name.as_bytes() == SNAPSHOTS_DIR.as_bytes())
            {
                at = Box::pin(self.lookup(caller, dir, name)).await?.0.map(|attr| (attr, false));
            }
        }
        let Some((last, true)) = at else { return Ok(at.map(|(last, _)| last)) };
        self.coherence.recall_for(caller.sid, last.ino).await?;
        Ok(self.state.store.inode(last.ino)?.map(|inode| inode.attr))
    }

    /// The inode that `name` refers to, or else `dir` itself, and whether it is delegated to
    /// another session. No promise is given, because the reply of a walk cannot carry one.
    fn step(
        &self,
        caller: &Caller,
        dir: Ino,
        name: Option<&Name>,
    ) -> Result<(Option<(Attr, bool)>, Promised)> {
        self.state.may_read(caller)?;
        self.access.check_scope(caller, dir)?;
        let promised = Promised { delegated: self.delegated(caller, dir), ..Promised::default() };
        let (store, mut ino) = (&*self.state.store, dir);
        if let Some(name) = name {
            resolve::search(&self.state.context(caller), store, dir)?;
            let Some(entry) = resolve::entry(&self.state.cookie_key, store, dir, name)? else {
                return Ok((None, promised));
            };
            ino = entry.ino;
        }
        let is_delegated = self.delegated(caller, ino).is_some();
        let attr = resolve::attr(store, ino)?;
        self.access.record_lookup(caller, ino)?;
        Ok((Some((attr, is_delegated)), promised))
    }

    /// Attributes of an inode.
    pub async fn attributes(&self, caller: &Caller, ino: Ino) -> Result<(Attr, Promised)> {
        self.undelegated(caller, ino, || self.read_attributes(caller, ino)).await
    }

    /// The attributes of a directory, if they can be promised without a recall.
    pub fn promised_directory(&self, caller: &Caller, dir: Ino) -> Option<(Attr, Promised)> {
        let read = self.read_attributes(caller, dir).ok();
        read.filter(|(attr, promised)| promised.attr && attr.kind == Kind::Directory)
    }

    fn read_attributes(&self, caller: &Caller, ino: Ino) -> Result<(Attr, Promised)> {
        self.state.may_read(caller)?;
        self.access.check_scope(caller, ino)?;
        let promised = self.coherence.promise_attr(caller, ino);
        Ok((resolve::attr(&*self.state.store, ino)?, promised))
    }

    /// The attributes and all extended attributes of an inode.
    pub async fn extended_attributes(
        &self,
        caller: &Caller,
        ino: Ino,
    ) -> Result<((Attr, Xattrs), Promised)> {
        let read = || {
            self.state.may_read(caller)?;
            self.access.check_scope(caller, ino)?;
            for _ in 0..REREADS {
                let promised = self.coherence.promise_attr(caller, ino);
                let (before, xattrs) = resolve::xattrs(&*self.state.store, ino)?;
                let after = resolve::attr(&*self.state.store, ino)?;
                if before.attr_ver == after.attr_ver {
                    let all = xattrs.len();
                    let xattrs = self.readable_xattrs(caller, &after, xattrs)?;
                    // A filtered list must not be cached: another user of the client may see all.
                    let promised =
                        Promised { attr: promised.attr && xattrs.len() == all, ..promised };
                    return Ok(((after, xattrs), promised));
                }
            }
            Err(busy("inode"))
        };
        self.undelegated(caller, ino, read).await
    }

    /// The extended attributes that the caller may read. If the client acts on behalf of its users,
    /// its kernel does the filtering.
    fn readable_xattrs(&self, caller: &Caller, attr: &Attr, mut xattrs: Xattrs) -> Result<Xattrs> {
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
        self.access.check_scope(caller, ino)?;
        if mask & WRITE != 0 {
            self.state.may_change_inode(caller, ino)?;
        }
        resolve::access(&self.state.context(caller), &*self.state.store, ino, mask).map(|_| ())
    }

    /// Like [`access`](Reader::access), after the changes of the inode's delegate have arrived.
    pub async fn access_undelegated(&self, caller: &Caller, ino: Ino, mask: u32) -> Result<()> {
        self.state.may_read(caller)?;
        self.access.check_scope_undelegated(caller, ino).await?;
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
        if let Numbered::Snapshots(live) = numbered(dir) {
            self.attributes(caller, dir).await?;
            let page = Box::pin(browse::list(&self.state, caller, dir, live, cookie, limit));
            let page = page.await?;
            page.entries
                .iter()
                .try_for_each(|(entry, _)| self.access.record_lookup(caller, entry.ino))?;
            return Ok((page, self.unpromised()));
        }
        self.access.recall_original(caller, dir).await?;
        let read = || self.read_page(caller, dir, cookie, limit, want_attrs);
        for _ in 0..REREADS {
            let (page, promised, mut delegated) =
                self.access.recheck_denial(caller, dir, read).await?;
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
        let was_delegated = self.delegated(caller, dir).is_some();
        let read = self.read_page(caller, dir, cookie, limit, want_attrs);
        let is_delegated = match &read {
            Ok((_, promised, _)) => promised.delegated.is_some(),
            // The delegate may have changed the permissions.
            Err(_) => {
                was_delegated && is_denied(&read) && self.access.check_scope(caller, dir).is_ok()
            }
        };
        if is_delegated || is_snapshots_dir(dir) {
            fail!(WouldBlock, "directory {dir} needs a wait");
        }
        read.map(|(page, promised, _)| (page, promised))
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
        self.access.check_scope(caller, dir)?;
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
