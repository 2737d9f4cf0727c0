//! Listing directories.
//!
//! A handle shows a snapshot of the directory: either a complete cached listing, or the pages of
//! one stream from the server. The server sends pages ahead, up to the connection's window, while
//! the caller reads the current one.

use super::local_names::LocalNames;
use super::walk::Walk;
use super::{Listed, OpenFlags, Positions, Vfs};
use crate::handover::{self, HandleEntry};
use crate::metadata::Item;
use crate::pending::queue::fences::current_request;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::Kind;
use dfs_core::dir_mode::{DirMode, DirOpen};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Cookies of `.` and `..`.
const SELF: u64 = 1;
const PARENT: u64 = 2;

/// Maximum number of closed directories whose kernel cache state is tracked. A source tree of a
/// million files has about 70,000.
const MODES_MAX: usize = 100_000;

/// An open directory.
struct Handle {
    dir: Ino,
    creds: Credentials,
    /// Whether the kernel caches the listing.
    kept: bool,
    /// With small positions: the cookie of each position, starting at 1.
    cookies: Option<Mutex<Vec<u64>>>,
    /// Requests on one handle run one after the other.
    walk: tokio::sync::Mutex<Walk>,
}

/// All open directories of a client.
#[derive(Default)]
pub(super) struct Handles {
    open: Mutex<HashMap<u64, Arc<Handle>>>,
    last: AtomicU64,
    /// The kernel's cache state of each directory.
    modes: Mutex<HashMap<Ino, DirMode>>,
}

impl Handles {
    /// The number of the handle that was opened last.
    pub(super) fn newest(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, Arc<Handle>>> {
        self.open.lock().expect("a panic under this lock is a bug already reported")
    }

    fn mode<T>(&self, dir: Ino, act: impl FnOnce(&mut DirMode) -> T) -> T {
        self.mode_within(MODES_MAX, dir, act)
    }

    fn mode_within<T>(&self, limit: usize, dir: Ino, act: impl FnOnce(&mut DirMode) -> T) -> T {
        let mut modes =
            self.modes.lock().expect("a panic under this lock is a bug already reported");
        if modes.len() >= limit && !modes.contains_key(&dir) {
            modes.retain(|_, mode| mode.is_open());
        }
        let mode = modes.entry(dir).or_default();
        let result = act(mode);
        if mode.is_idle() {
            modes.remove(&dir);
        }
        result
    }
}

impl Vfs {
    /// Opens a directory and says whether the kernel may cache its listing. Errors: `NotDirectory`,
    /// `AccessDenied`.
    pub async fn opendir(
        &self,
        creds: &Credentials,
        ino: Ino,
        positions: Positions,
    ) -> Result<(u64, DirOpen)> {
        self.gate_of(ino).await?;
        if ino != self.root {
            self.check_for_squashed(creds, ino, access::READ).await?;
        } else {
            self.check_history(creds, ino, access::READ).await?;
        }
        // Otherwise the server checks with the request for the first page.
        let attr = self.client.metadata.attr(ino);
        let checked = attr.is_some() && !self.client.ttl().is_zero();
        if let Some(attr) = attr {
            if attr.kind != Kind::Directory {
                return Err(FsError::new(
                    Code::NotDirectory,
                    format!("inode {ino} is not a directory"),
                ));
            }
            let permitted = self.permits(creds, &attr, access::READ);
            if permitted.is_none() {
                self.access(creds, ino, access::READ).await?;
            } else if permitted == Some(false) {
                let text = format!("no permission to list directory {ino}");
                return Err(FsError::new(Code::AccessDenied, text));
            }
        }
        let fh = self.dirs.last.fetch_add(1, Ordering::Relaxed) + 1;
        let listing = self.client.metadata.listing_to_walk(ino).filter(|_| checked);
        let small = positions == Positions::Small;
        let open = match small || self.client.is_unreachable() || self.client.kernel.is_busy(ino) {
            // The kernel would serve the entries to other handles, or for too long.
            true => DirOpen::Plain,
            false => self.dirs.mode(ino, |mode| mode.open(listing.as_ref().map(|(l, _)| l.id))),
        };
        let kept = open != DirOpen::Plain;
        // Everything the kernel caches comes from one listing.
        let walk = listing.filter(|_| kept).map(|listing| Walk::of(&self.client, listing));
        let mut walk = walk.unwrap_or_default();
        self.record_local_names(fh, &mut walk);
        let handle = Handle {
            dir: ino,
            creds: creds.clone(),
            kept,
            cookies: small.then(Mutex::default),
            walk: walk.into(),
        };
        self.client.open_dirs.opened(ino, &self.client.metadata);
        self.dirs.open().insert(fh, Arc::new(handle));
        self.client.table().put(handover::Kind::Directory.of(fh), || HandleEntry {
            caches_listing: kept,
            has_small_positions: small,
            ..HandleEntry::new(ino, creds, OpenFlags::default(), current_request())
        });
        Ok((fh, open))
    }

    /// Restores the open directories of an earlier daemon, and returns their inodes. New handles get
    /// numbers above `last_handle`.
    pub(super) fn restore_directories(&self, last_handle: u64) -> Vec<Ino> {
        self.dirs.last.store(last_handle, Ordering::Relaxed);
        let restore = |(key, entry): (handover::Key, HandleEntry)| {
            let (dir, kept) = (Ino(entry.ino), entry.caches_listing);
            if kept {
                self.dirs.mode(dir, DirMode::inherit);
            }
            let (creds, cookies) = (entry.creds(), entry.has_small_positions.then(Mutex::default));
            let walk = Walk::inherit(LocalNames::restore(self.client.table(), key.1)).into();
            let handle = Handle { dir, creds, kept, cookies, walk };
            self.client.open_dirs.opened(dir, &self.client.metadata);
            self.dirs.open().insert(key.1, Arc::new(handle));
            dir
        };
        self.client.table().all(handover::Kind::Directory).into_iter().map(restore).collect()
    }

    /// Up to `max` entries after cookie `after` (0: from the start, as of now). An empty result is
    /// the end. `want_attrs` adds attributes where both they and the name are promised. Errors:
    /// `BadHandle`, `AccessDenied`, `Stale`.
    pub async fn readdir(
        &self,
        fh: u64,
        after: u64,
        max: usize,
        want_attrs: bool,
    ) -> Result<Vec<Listed>> {
        let handle = self.dirs.open().get(&fh).cloned();
        let handle = handle.ok_or_else(|| FsError::from(Code::BadHandle))?;
        self.client.session.gate().await?;
        let mut walk = handle.walk.lock().await;
        let Some(cookies) = &handle.cookies else {
            let page = self.list(&handle, &mut walk, after, max, want_attrs).await;
            self.record_local_names(fh, &mut walk);
            return page;
        };
        let mut page =
            self.list(&handle, &mut walk, cookie_at(cookies, after)?, max, want_attrs).await?;
        assign_small_cookies(cookies, after, &mut page);
        Ok(page)
    }

    fn record_local_names(&self, fh: u64, walk: &mut Walk) {
        if let Some(items) = walk.take_local_names() {
            LocalNames::record(self.client.table(), fh, items);
        }
    }

    async fn list(
        &self,
        handle: &Handle,
        walk: &mut Walk,
        after: u64,
        max: usize,
        want_attrs: bool,
    ) -> Result<Vec<Listed>> {
        let Handle { dir, creds, .. } = handle;
        if after == 0 {
            self.prefetcher.before_listing(creds, *dir).await?;
        }
        if walk.seek(&self.client, handle.dir, after) && handle.kept {
            self.dirs.mode(handle.dir, DirMode::restarted);
        }
        if want_attrs
            && !walk.requested_attrs
            && self.prefetcher.complete_attributes(creds, *dir, after, max).await?
        {
            walk.requested_attrs = true;
        }
        let mut out = Vec::new();
        for (cookie, name) in [(SELF, &b"."[..]), (PARENT, b"..")] {
            if after < cookie && out.len() < max {
                let ino = if cookie == SELF { handle.dir } else { self.parent(handle.dir).await? };
                let name = name.to_vec();
                out.push(Listed { name, ino, kind: Kind::Directory, cookie, entry: None });
            }
        }
        // Continues until there is at least one real entry or the listing ends. A short result does
        // not mean the end.
        while out.len() < max {
            let from = out.last().map_or(after, |last: &Listed| last.cookie);
            let items = walk.after(from, max - out.len());
            if items.is_empty() {
                let real = out.iter().any(|listed: &Listed| listed.cookie > PARENT);
                if real || !walk.more(&self.client, &handle.creds, handle.dir, want_attrs).await? {
                    break;
                }
                continue;
            }
            out.extend(items.iter().map(|item| self.listed(handle.dir, item, want_attrs)));
        }
        if let Some(items) = walk.take_fetched() {
            self.prefetcher.after_listing(creds, *dir, items);
        }
        if out.is_empty() && handle.kept {
            self.ended(handle.dir, walk.listing());
        }
        Ok(out)
    }

    /// The kernel has read a directory to its end. `listing` is the ID of a complete listing.
    fn ended(&self, dir: Ino, listing: Option<u64>) {
        let listing = listing.filter(|id| self.client.metadata.share_listing(dir, *id));
        if !self.dirs.mode(dir, |mode| mode.ended(listing)) {
            self.client.kernel.forget_pages(dir, Range::ALL, Box::new(|| {}));
        }
    }

    fn listed(&self, dir: Ino, item: &Item, want_attrs: bool) -> Listed {
        let attr = want_attrs.then(|| self.client.metadata.attr(item.ino)).flatten();
        let entry = attr.map(|attr| self.entry(dir, &item.name, attr));
        Listed {
            name: item.name.as_bytes().to_vec(),
            ino: item.ino,
            kind: item.kind,
            cookie: item.cookie,
            entry: entry.filter(|entry| !entry.ttl.is_zero()),
        }
    }

    /// Closes a directory.
    pub fn releasedir(&self, fh: u64) {
        let Some(handle) = self.dirs.open().remove(&fh) else { return };
        self.client.table().remove(handover::Kind::Directory.of(fh));
        self.client.table().remove_later(handover::Kind::LocalNames.of(fh));
        self.client.open_dirs.closed(handle.dir);
        if handle.kept {
            self.dirs.mode(handle.dir, DirMode::close);
        }
    }
}

/// The cookie that a small position stands for.
fn cookie_at(cookies: &Mutex<Vec<u64>>, position: u64) -> Result<u64> {
    let cookies = cookies.lock().expect("a panic under this lock is a bug already reported");
    let Some(last) = position.checked_sub(1) else { return Ok(0) };
    let cookie = usize::try_from(last).ok().and_then(|last| cookies.get(last)).copied();
    cookie.ok_or_else(|| FsError::new(Code::Invalid, "invalid directory offset"))
}

/// Assigns the small positions after `after` to the entries.
fn assign_small_cookies(cookies: &Mutex<Vec<u64>>, after: u64, page: &mut [Listed]) {
    let mut cookies = cookies.lock().expect("a panic under this lock is a bug already reported");
    for (at, item) in (after as usize..).zip(page) {
        if cookies.get(at) != Some(&item.cookie) {
            // The later positions belong to an older listing.
            cookies.truncate(at);
            cookies.push(item.cookie);
        }
        item.cookie = at as u64 + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(cookies: &[u64]) -> Vec<Listed> {
        let listed = |cookie: &u64| Listed {
            name: cookie.to_string().into_bytes(),
            ino: Ino(*cookie),
            kind: Kind::File,
            cookie: *cookie,
            entry: None,
        };
        cookies.iter().map(listed).collect()
    }

    #[test]
    fn forgotten_directories_are_read_again_and_open_ones_stay() {
        let handles = Handles::default();
        let read = |dir| {
            handles.mode_within(10, Ino(dir), |mode| {
                let open = mode.open(Some(dir));
                mode.ended(Some(dir));
                open
            })
        };
        read(0);
        for dir in 1..=100 {
            assert_eq!(read(dir), DirOpen::Fill);
            handles.mode_within(10, Ino(dir), DirMode::close);
            assert!(handles.modes.lock().unwrap().len() <= 10);
        }
        assert_eq!([0, 100, 1].map(read), [DirOpen::Keep, DirOpen::Keep, DirOpen::Fill]);
    }

    #[test]
    fn small_positions_map_back_to_their_cookies() {
        let cookies = Mutex::default();
        let far = 1 << 62;
        let mut first = page(&[1, 2, far]);
        assert_eq!(cookie_at(&cookies, 0).unwrap(), 0);
        assign_small_cookies(&cookies, 0, &mut first);
        assert_eq!(first.iter().map(|item| item.cookie).collect::<Vec<_>>(), [1, 2, 3]);
        // The kernel had no room for the last one.
        let mut next = page(&[far, far + 1]);
        assign_small_cookies(&cookies, 2, &mut next);
        assert_eq!(next[1].cookie, 4);
        // Back, and to the end again.
        assign_small_cookies(&cookies, 0, &mut page(&[1]));
        assert_eq!(
            (cookie_at(&cookies, 2).unwrap(), cookie_at(&cookies, 4).unwrap()),
            (2, far + 1)
        );
        assert!(cookie_at(&cookies, 5).is_err() && cookie_at(&cookies, u64::MAX).is_err());
        assign_small_cookies(&cookies, 1, &mut page(&[7]));
        assert!(cookie_at(&cookies, 3).is_err(), "the listing has changed");
    }
}
