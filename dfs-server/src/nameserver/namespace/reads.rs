//! Reads of entries and attributes, with callback promises (PROTOCOL 3.1).
//!
//! The promise is always registered before the state is read. A change that starts in between sends
//! an invalidation with a higher sequence number than the reply's, so the client discards what it
//! read. During the grace period, replies carry no promises (PROTOCOL 2.5).

use crate::nameserver::op::{Op, Transaction};
use crate::nameserver::resolve::{self, Context, Page, Xattrs};
use crate::nameserver::{Caller, NameServer};
use dfs_core::access::{READ, WRITE};
use dfs_core::attr::Attr;
use dfs_core::hub::Key;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result, Seq};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The callback promises that come with a reply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Promised {
    /// The sequence number as of which the reply is valid.
    pub as_of: Seq,
    /// The attributes are promised.
    pub attr: bool,
    /// The names are promised.
    pub names: bool,
    /// Another client appends to the file, or to one of them.
    pub appended: bool,
    /// A directory that is delegated to another client, which may have changed it. The read must be
    /// repeated after a recall.
    pub delegated: Option<Ino>,
}

impl Promised {
    /// Combines the promises of two reads in one reply.
    fn and(self, other: Promised) -> Promised {
        Promised {
            attr: other.attr,
            appended: self.appended | other.appended,
            delegated: self.delegated.or(other.delegated),
            ..self
        }
    }
}

/// Maximum rereads of changing state before the caller is asked to retry.
pub(crate) const REREADS: usize = 16;

impl NameServer {
    /// The caller as operations see it.
    pub(crate) fn context<'a>(&'a self, caller: &'a Caller) -> Context<'a> {
        Context { who: &caller.who, cookie_key: &self.cookie_key }
    }

    /// Files whose write lease a transaction needs.
    pub async fn written_by(
        self: &Arc<Self>,
        caller: &Caller,
        all: &Transaction,
    ) -> Result<BTreeSet<Ino>> {
        self.dry_run(all.is_large(), caller, all, |server, caller, all| {
            Ok(all.written(&server.context(caller), &*server.store))
        })
        .await
    }

    /// See [`Transaction::failed_part`].
    pub async fn failed_part(
        self: &Arc<Self>,
        caller: &Caller,
        all: Transaction,
        error: FsError,
    ) -> Option<u32> {
        let (is_large, input) = (all.is_large(), (all, error));
        let part = self.dry_run(is_large, caller, &input, |server, caller, (all, error)| {
            Ok(all.failed_part(&server.context(caller), &*server.store, error))
        });
        part.await.ok().flatten()
    }

    /// Refuses a caller whose session may not read. While the database is unavailable, the caller
    /// must retry: cached rows may be those of commits that the database has lost.
    pub(crate) fn may_read(&self, caller: &Caller) -> Result<()> {
        self.store.check_available()?;
        self.lock().sessions.check_read(caller.sid, caller.epoch, self.clock.now())
    }

    /// Repeats a read, recalling delegations, until no other client's delegation covers it.
    async fn undelegated<T>(
        self: &Arc<Self>,
        read: impl Fn() -> Result<(T, Promised)>,
    ) -> Result<(T, Promised)> {
        for _ in 0..REREADS {
            let (found, promised) = read()?;
            match promised.delegated {
                None => return Ok((found, promised)),
                Some(dir) => self.end_delegation(dir).await?,
            }
        }
        Err(busy("directory"))
    }

    /// Promises the attributes of an inode; `as_of` precedes the read of the state.
    pub(crate) fn promise_attr(&self, caller: &Caller, ino: Ino) -> Promised {
        let promised = self.promise(caller, Key::Attr(ino), None);
        Promised { attr: promised.names, names: false, ..promised }
    }

    /// Promises a key. The result is in `names`, whatever the kind of key.
    fn promise(&self, caller: &Caller, key: Key, name: Option<&Name>) -> Promised {
        let now = self.clock.now();
        let mut machines = self.lock();
        let delegated = machines.hub.delegated_from(caller.sid, key);
        let names =
            !machines.sessions.in_grace() && machines.hub.promise(now, caller.sid, key, name);
        let appended =
            matches!(key, Key::Attr(ino) if machines.grants.is_appended(caller.sid, ino));
        Promised { as_of: machines.as_of(), attr: false, names, appended, delegated }
    }

    /// Looks a name up; `None`: absent.
    pub async fn lookup(
        self: &Arc<Self>,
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
        self.may_read(caller)?;
        self.reaches(caller, dir)?;
        let cx = self.context(caller);
        for _ in 0..REREADS {
            let names = self.promise(caller, Key::Dir(dir), Some(name));
            resolve::search(&cx, &*self.store, dir)?;
            let Some(found) = resolve::entry(&self.cookie_key, &*self.store, dir, name)? else {
                return Ok((None, names));
            };
            let attr = self.promise_attr(caller, found.ino);
            if let Some(row) = self.store.inode(found.ino)? {
                self.record_lookup(caller, found.ino)?;
                return Ok((Some(row.attr), names.and(attr)));
            }
        }
        Err(busy("name"))
    }

    /// Walks a path; `None`: a component is absent.
    pub async fn lookup_path(
        self: &Arc<Self>,
        caller: &Caller,
        dir: Ino,
        path: &[Name],
    ) -> Result<Option<Attr>> {
        let walk = |dir, path: &[Name]| {
            self.may_read(caller)?;
            self.reaches(caller, dir)?;
            // No promise is given, because this reply cannot carry one.
            let delegated = self.lock().hub.delegated_from(caller.sid, Key::Dir(dir));
            let found = resolve::lookup_path(&self.context(caller), &*self.store, dir, path)?;
            found.iter().try_for_each(|attr| self.record_lookup(caller, attr.ino))?;
            Ok((found, Promised { delegated, ..Promised::default() }))
        };
        let (mut at, _) = self.undelegated(|| walk(dir, &[])).await?;
        for name in path {
            let Some(dir) = at else { break };
            at = self.undelegated(|| walk(dir.ino, std::slice::from_ref(name))).await?.0;
        }
        Ok(at)
    }

    /// Attributes of an inode.
    pub async fn attributes(
        self: &Arc<Self>,
        caller: &Caller,
        ino: Ino,
    ) -> Result<(Attr, Promised)> {
        let read = || {
            self.may_read(caller)?;
            self.reaches(caller, ino)?;
            let promised = self.promise_attr(caller, ino);
            Ok((resolve::attr(&*self.store, ino)?, promised))
        };
        self.undelegated(read).await
    }

    /// The attributes and all extended attributes of an inode.
    pub async fn extended_attributes(
        self: &Arc<Self>,
        caller: &Caller,
        ino: Ino,
    ) -> Result<((Attr, Xattrs), Promised)> {
        let read = || {
            self.may_read(caller)?;
            self.reaches(caller, ino)?;
            for _ in 0..REREADS {
                let promised = self.promise_attr(caller, ino);
                let (before, xattrs) = resolve::xattrs(&*self.store, ino)?;
                let after = resolve::attr(&*self.store, ino)?;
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
        let cx = self.context(caller);
        if !resolve::could_open(&cx, &*self.store, attr, READ)?
            && !resolve::permits(&cx, &*self.store, attr, READ)?
        {
            xattrs.retain(|(name, _)| !name.starts_with(b"user."));
        }
        Ok(xattrs)
    }

    /// Whether the caller has a permission.
    pub fn access(&self, caller: &Caller, ino: Ino, mask: u32) -> Result<()> {
        self.may_read(caller)?;
        self.reaches(caller, ino)?;
        if mask & WRITE != 0 {
            self.may_change(caller)?;
        }
        resolve::access(&self.context(caller), &*self.store, ino, mask).map(|_| ())
    }

    /// A page of a listing. Its names are promised only if no change in the directory ran
    /// concurrently. A client caches a listing if all pages are promised and have one `dir_ver`.
    pub async fn list(
        self: &Arc<Self>,
        caller: &Caller,
        dir: Ino,
        cookie: u64,
        limit: usize,
        want_attrs: bool,
    ) -> Result<(Page, Promised)> {
        let read = || self.read_page(caller, dir, cookie, limit, want_attrs);
        self.undelegated(read).await
    }

    fn read_page(
        &self,
        caller: &Caller,
        dir: Ino,
        cookie: u64,
        limit: usize,
        want_attrs: bool,
    ) -> Result<(Page, Promised)> {
        self.may_read(caller)?;
        self.reaches(caller, dir)?;
        let names = self.promise(caller, Key::Dir(dir), None);
        let mut promised = names.and(self.promise_attr(caller, dir));
        let cx = self.context(caller);
        let mut page = resolve::list(&cx, &*self.store, dir, cookie, limit, want_attrs)?;
        if want_attrs {
            for (entry, _) in &page.entries {
                let child = self.promise_attr(caller, entry.ino);
                promised = promised.and(Promised { attr: promised.attr & child.attr, ..child });
            }
            // Promise first, then state: so each is read again under its promise.
            let shown: Vec<_> = page.entries.iter_mut().filter(|(_, row)| row.is_some()).collect();
            let inos: Vec<Ino> = shown.iter().map(|(entry, _)| entry.ino).collect();
            inos.iter().try_for_each(|ino| self.record_lookup(caller, *ino))?;
            for ((_, row), inode) in shown.into_iter().zip(self.store.inode_batch(&inos)?) {
                *row = inode.map(|inode| inode.attr);
            }
        }
        Ok((page, promised))
    }
}

/// The error for state that changed during every reread.
pub(crate) fn busy(what: &str) -> FsError {
    let after = std::time::Duration::from_millis(2);
    FsError::new(Code::Retry(after), format!("the {what} keeps changing"))
}
