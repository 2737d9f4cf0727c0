//! Usage and quotas.

use super::{Paths, Place, User};
use crate::nameserver::catalog::Quota;
use crate::nameserver::old_paths::{Location, joined};
use crate::nameserver::resolve::{self, Context};
use crate::storage::metadata::records;
use dfs_core::access::{EXEC, READ};
use dfs_core::attr::Kind;
use dfs_core::history::view::is_old;
use dfs_core::limits::READDIR_PAGE;
use dfs_core::name::Name;
use dfs_core::quota::{Account, Limits, Usage};
use dfs_core::{Code, FsError, Ino, Result};

/// An entry of a directory with everything below it.
#[derive(Clone, Debug)]
pub struct EntryUsage {
    /// Its name.
    pub name: Name,
    /// Its inode.
    pub ino: Ino,
    /// `None` if the caller may not read it.
    pub usage: Option<Usage>,
}

impl EntryUsage {
    /// Its bytes, and its inodes other than directories; both 0 if the caller may not read it.
    pub fn bytes_and_files(&self) -> (u64, u64) {
        let Usage { bytes, inodes, directories, .. } = self.usage.unwrap_or_default();
        (bytes.max(0).cast_unsigned(), (inodes - directories).max(0).cast_unsigned())
    }
}

/// A quota, with the path of its directory from the caller's root.
pub type ListedQuota = (Account, Vec<u8>, Quota);

impl Paths {
    /// A page of the entries of a directory that are charged to it, and the cookie of the next
    /// page, if any. Errors: `NotSupported` without counts, and those of a listing.
    pub async fn usage(
        &self,
        user: &User,
        place: &Place,
        cookie: u64,
    ) -> Result<(Vec<EntryUsage>, Option<u64>)> {
        let result = async {
            self.server.catalog.settings()?;
            let session = self.session(user)?;
            let dir = self.find(&session, place).await?.ino;
            require!(!is_old(dir), NotSupported, "old trees have no counts");
            if cookie == 0 {
                self.server.reader.access_undelegated(&session.caller(), dir, READ | EXEC).await?;
                session.retry(|_| self.server.coherence.recall_below(dir)).await?;
            }
            let page = self.read_dir(&session, dir, cookie, READDIR_PAGE).await?;
            let who = session.caller().who;
            let next = page.entries.last().filter(|_| !page.end).map(|(entry, _)| entry.cookie);
            let entries = self.server.blocking(move |server| {
                let (cx, store) =
                    (Context { who: &who, cookie_key: &server.cookie_key() }, &*server.store);
                let mut found = Vec::new();
                for (entry, attr) in page.entries {
                    let Some(attr) = attr.filter(|attr| attr.parent == dir) else { continue };
                    let below = match attr.kind {
                        Kind::Directory if !resolve::permits(&cx, store, &attr, READ | EXEC)? => {
                            None
                        }
                        Kind::Directory => {
                            Some(records::usage(store, Account::Directory(attr.ino))?)
                        }
                        _ => Some(Usage::default()),
                    };
                    let usage = below.map(|below| below.plus(Usage::of(&attr)));
                    found.push(EntryUsage { name: entry.name, ino: attr.ino, usage });
                }
                Ok(found)
            });
            Ok((entries.await?, next))
        };
        self.explain(user, &[place], result.await).await
    }

    /// The account of a directory. Errors: `NotFound`, `NotDirectory`, `ReadOnly`.
    pub async fn account(&self, user: &User, place: &Place) -> Result<Account> {
        let result = async {
            match self.find(&self.session(user)?, place).await? {
                dir if is_old(dir.ino) => {
                    Err(FsError::new(Code::ReadOnly, "old trees have no quotas"))
                }
                dir if dir.kind == Kind::Directory => Ok(Account::Directory(dir.ino)),
                _ => Err(FsError::new(Code::NotDirectory, "only directories have quotas")),
            }
        };
        self.explain(user, &[place], result.await).await
    }

    /// Changes the limits of an account, for an administrator. Fails with `NotFound` if it neither
    /// has nor gets any.
    pub async fn set_quota(
        &self,
        user: &User,
        account: Account,
        change: impl FnOnce(&mut Limits),
    ) -> Result<()> {
        self.server.catalog.settings()?;
        let old = self.server.catalog.tables().quotas.get(&account).map(|quota| quota.limits);
        let mut limits = old.unwrap_or_default();
        change(&mut limits);
        if old.is_none() && limits == Limits::default() {
            fail!(NotFound, "there is no such quota: see `dfs quota list`");
        }
        self.session(user)?.retry(|_| self.server.set_limits(account, limits)).await
    }

    /// All quotas for an administrator, and otherwise those that can apply to the caller.
    pub async fn quotas(&self, user: &User, is_admin: bool) -> Result<Vec<ListedQuota>> {
        self.server.store.check_available()?;
        self.server.catalog.settings()?;
        let (who, all) =
            (self.session(user)?.caller().who, self.server.catalog.tables().quotas.clone());
        let listed = self.server.blocking(move |server| {
            let (cx, store) =
                (Context { who: &who, cookie_key: &server.cookie_key() }, &*server.store);
            let (root, mut found) = (Location::of_dir(store, who.reach.root)?, Vec::new());
            for (account, quota) in all {
                let path = match account {
                    Account::User(uid) if is_admin || uid == who.uid => Vec::new(),
                    Account::Group(gid) if is_admin || who.in_group(gid) => Vec::new(),
                    Account::Directory(dir) if root.dirs.iter().any(|above| above.ino == dir) => {
                        Vec::new()
                    }
                    Account::Directory(dir) => {
                        let Ok(location) = Location::of_dir(store, dir) else { continue };
                        let Some(path) = location.names.strip_prefix(&root.names[..]) else {
                            continue;
                        };
                        let attr =
                            resolve::lookup_path(&cx, store, who.reach.root, path).ok().flatten();
                        let may_enter =
                            |attr| resolve::permits(&cx, store, &attr, EXEC).unwrap_or(false);
                        if !is_admin && !attr.is_some_and(may_enter) {
                            continue;
                        }
                        joined(path)
                    }
                    _ => continue,
                };
                found.push((account, path, quota));
            }
            Ok(found)
        });
        listed.await
    }
}
