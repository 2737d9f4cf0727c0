//! Name lookup.

use super::{Entry, Found, Vfs};
use crate::metadata::Target;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind};
use dfs_core::history::{SNAPSHOTS_DIR, view::is_old};
use dfs_core::name::Name;
use dfs_core::reused::Reused;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

impl Vfs {
    /// Looks `name` up in `dir`. `.` and `..` are understood. Errors: `NotDirectory`,
    /// `AccessDenied`, `NameTooLong`, `Stale`.
    pub async fn lookup(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<Found> {
        match name {
            b"." => return self.by_handle(dir).await.map(Found::Entry),
            b".." => {
                let parent = self.parent(dir).await?;
                return self.getattr(parent, None).await.map(Found::Entry);
            }
            _ => {}
        }
        let name = Name::new(name)?;
        let found = self.find(creds, dir, &name).await;
        if let Ok(Found::Entry(entry)) = &found {
            self.named_views.record(dir, name.as_bytes(), entry.attr.ino);
        }
        if self.needs_recheck(dir) {
            match found {
                Ok(_) | Err(FsError { code: Code::AccessDenied, .. }) => {
                    Box::pin(self.compare_root()).await?;
                }
                Err(_) => {}
            }
        }
        found.or_else(|error| self.entry_or_error(dir, &name, error))
    }

    async fn find(&self, creds: &Credentials, dir: Ino, name: &Name) -> Result<Found> {
        self.client.session.gate().await?;
        self.check_search(creds, dir).await?;
        let mut known = self.known(creds, dir, name)?;
        if known.is_none() {
            self.prefetcher.before_lookup(creds, dir).await?;
            // A listing may have arrived even if there was none to wait for.
            known = self.known(creds, dir, name)?;
        }
        if let Some(found) = known {
            self.client.metrics.hits.inc();
            self.prefetcher.lookup_hit(creds, dir);
            return Ok(found);
        }
        self.client.metrics.misses.inc();
        // Another client's change can invalidate them during the lookup.
        let dir_attr = self.client.metadata.attr(dir);
        let found = self.lookup_at_server(creds, dir, name).await?;
        self.prefetch_after_lookup(creds, dir, dir_attr, &found);
        Ok(found)
    }

    fn prefetch_after_lookup(
        &self,
        creds: &Credentials,
        dir: Ino,
        attr: Option<Attr>,
        found: &Found,
    ) {
        if let Found::Entry(Entry { attr, .. }) = found
            && attr.kind == Kind::Directory
        {
            self.prefetcher.found_subdirectory(creds, dir, attr.ino);
        }
        if let Some(attr) = self.client.metadata.attr(dir).or(attr)
            && attr.kind == Kind::Directory
            && self.permits(creds, &attr, access::READ) == Some(true)
        {
            self.prefetcher.after_lookup(creds, dir, attr.size);
        }
    }

    /// Returns the last known entry instead of an error that says nothing about the name (no
    /// permission, unreachable server). An error would make the kernel drop the entry for all
    /// users, detaching working directories and mounts below it. The next operation reports the
    /// error.
    fn entry_or_error(&self, dir: Ino, name: &Name, error: FsError) -> Result<Found> {
        let says_nothing = matches!(error.code, Code::AccessDenied | Code::NotPermitted | Code::Io);
        // In an old tree, the kernel's own check knows only the permissions of that time.
        let is_unchecked = is_old(dir)
            || error.code != Code::Io && self.needs_recheck(dir)
            || error.code == Code::AccessDenied && self.checks_permissions();
        match self
            .client
            .metadata
            .reported_name(dir, name)
            .filter(|_| says_nothing && !is_unchecked)
        {
            Some(attr) => Ok(Found::Entry(Entry { attr, ttl: Duration::ZERO })),
            None => Err(error),
        }
    }

    /// Like [`lookup`](Vfs::lookup), if that needs no request.
    pub fn lookup_now(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Option<Result<Found>> {
        if matches!(name, b"." | b"..") || self.needs_recheck(dir) {
            return None;
        }
        let name = Name::new(name).ok()?;
        self.client.session.lease_left()?;
        if self.checks_permissions() {
            self.client.metadata.attr(dir)?;
        }
        let found = self.known(creds, dir, &name).transpose()?;
        self.client.metrics.hits.inc();
        self.prefetcher.lookup_hit(creds, dir);
        Some(found.or_else(|error| self.entry_or_error(dir, &name, error)))
    }

    /// Whether an inode still has a name. Its last known name usually proves that without a request,
    /// even while other clients keep changing its attributes.
    pub async fn is_linked(&self, creds: &Credentials, ino: Ino) -> Result<bool> {
        self.client.session.gate().await?;
        let metadata = &self.client.metadata;
        if let Some((dir, name)) = metadata.last_dir(ino).zip(metadata.last_name(ino)) {
            if metadata.name(dir, &name).is_none() {
                // Refills the cache. After an error, the attributes decide.
                let _ = self.find(creds, dir, &name).await;
            }
            if metadata.name(dir, &name) == Some(Target::Present(ino)) {
                return Ok(true);
            }
        }
        match self.client.attr(ino).await {
            Err(error) if error.code == Code::Stale => Ok(false),
            attr => Ok(attr?.nlink > 0),
        }
    }

    /// Resolves a file handle (open_by_handle_at(2)), for which the kernel looks up `.`. As on a
    /// local disk, an unlinked inode is stale.
    async fn by_handle(&self, ino: Ino) -> Result<Entry> {
        let entry = self.getattr(ino, None).await?;
        match entry.attr.nlink {
            0 => Err(FsError::new(Code::Stale, format!("inode {ino} has no name"))),
            _ => Ok(entry),
        }
    }

    /// The cached result, if promises cover both the name and its inode.
    fn known(&self, creds: &Credentials, dir: Ino, name: &Name) -> Result<Option<Found>> {
        let metadata = &self.client.metadata;
        let Some(target) = metadata.name(dir, name) else { return Ok(None) };
        if let Some(attr) = metadata.attr(dir) {
            match self.permits(creds, &attr, access::EXEC) {
                Some(true) => {}
                Some(false) => {
                    let text = format!("no permission to search directory {dir}");
                    return Err(FsError::new(Code::AccessDenied, text));
                }
                None => return Ok(None),
            }
        }
        Ok(match target {
            Target::Absent => Some(self.absent(dir, name)),
            Target::Present(ino) => {
                metadata.attr(ino).map(|attr| Found::Entry(self.entry(dir, name, attr)))
            }
        })
    }

    async fn lookup_at_server(&self, creds: &Credentials, dir: Ino, name: &Name) -> Result<Found> {
        let metadata = &self.client.metadata;
        let stamp = metadata.stamp();
        let request = v1::LookupReq {
            dir: dir.0,
            name: name.as_bytes().to_vec().into(),
            ..Default::default()
        };
        let reply = self.client.call(creds, request).await?;
        let mark = reply.mark.unwrap_or_default();
        let Some(attr) = reply.attr else {
            if name.as_bytes() == SNAPSHOTS_DIR.as_bytes() {
                // It appears without an invalidation when history or browsing is enabled.
                return Ok(Found::Absent { ttl: Duration::ZERO });
            }
            metadata.store_name(stamp, &mark, dir, name, Target::Absent);
            return Ok(self.absent(dir, name));
        };
        let attr = metadata.store_attr(stamp, &mark, convert::attr_from(attr)?);
        metadata.store_name(stamp, &mark, dir, name, Target::Present(attr.ino));
        Ok(Found::Entry(self.entry(dir, name, attr)))
    }

    fn absent(&self, dir: Ino, name: &Name) -> Found {
        Found::Absent { ttl: self.name_ttl(dir, name, None, self.client.ttl()) }
    }

    /// The entry for an inode found by name. The TTL applies to both.
    pub(crate) fn entry(&self, dir: Ino, name: &Name, attr: Attr) -> Entry {
        if self.client.config.multiuser {
            self.client.metadata.record_location(dir, name, Target::Present(attr.ino));
        }
        let mut entry = self.client.entry(attr);
        entry.ttl = self.name_ttl(dir, name, Some(&entry.attr), entry.ttl);
        entry
    }

    /// How long the kernel may cache the target of a name, at most `ttl`.
    fn name_ttl(&self, dir: Ino, name: &Name, attr: Option<&Attr>, ttl: Duration) -> Duration {
        let target = attr.map_or(Target::Absent, |attr| Target::Present(attr.ino));
        let needs_lookups = || self.needs_lookups(dir, attr.map(|attr| attr.kind));
        let is_uncached =
            self.client.kernel.is_busy(dir) || self.needs_recheck(dir) || needs_lookups();
        let ttl = if is_uncached { Duration::ZERO } else { ttl };
        // Recorded even with a zero TTL, because the kernel knows directories by such names.
        let shared = self.client.metadata.share_name(dir, name, target, ttl);
        // An invalidation of the directory since the first check has missed this name.
        if shared && !needs_lookups() { ttl } else { Duration::ZERO }
    }

    /// The parent directory; the root of this mount is its own parent.
    pub(super) async fn parent(&self, dir: Ino) -> Result<Ino> {
        if dir == self.root {
            return Ok(dir);
        }
        let attr = self.client.attr(dir).await?;
        match attr.kind {
            Kind::Directory => Ok(attr.parent),
            _ => Err(FsError::new(Code::NotDirectory, format!("inode {dir} is not a directory"))),
        }
    }

    /// The kernel dropped `n` references to an inode. References are not counted here; the inode
    /// only becomes the next to be evicted.
    pub fn forget(&self, ino: Ino, n: u64) {
        if n > 0 {
            self.client.metadata.demote(ino);
        }
    }

    /// The translation of the kernel's inode numbers. `in_use` lists the inodes that are translated
    /// already, and so count as open.
    #[doc(hidden)]
    pub fn reused_numbers(
        &self,
        in_use: impl Fn() -> Vec<Ino> + Send + Sync + 'static,
    ) -> Arc<RwLock<Reused>> {
        self.client.session.known.share_with_driver(Box::new(in_use))
    }

    /// The target of a symbolic link. Errors: `Invalid` for any other file type.
    pub async fn readlink(&self, ino: Ino) -> Result<Vec<u8>> {
        let attr = self.client.attr(ino).await?;
        match attr.kind {
            Kind::Symlink => Ok(attr.link_target),
            _ => Err(FsError::new(Code::Invalid, format!("inode {ino} is not a symbolic link"))),
        }
    }
}
