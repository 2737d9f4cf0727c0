//! Prefetches small files. A program that reads some files of a directory usually reads the others
//! too, so up to twice as many as were read are fetched in the background.

use crate::cache::Cache;
use crate::client::Client;
use crate::content::dispatcher::Dispatcher;
use crate::content::file::File;
use crate::content::file::table::FileTable;
use crate::content::file::view::{Claim, View};
use crate::content::read::fetch::Fetcher;
use crate::content::remote::{Remote, Update};
use crate::content::services::Services;
use crate::content::version::VersionTracker;
use crate::metadata::Item;
use dfs_core::attr::Kind;
use dfs_core::limits::{CHECKSUM_BLOCK, CONTENTS_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use lru::LruCache;
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Files read in a directory before others are fetched.
const READ_MIN: usize = 3;
/// Files fetched for each one read.
const PER_READ: usize = 2;
/// Maximum number of prefetched, unread files per directory.
const AHEAD_MAX: usize = 32;
/// Maximum number of listing entries scanned per selection.
const SCAN_MAX: usize = 256;
/// Minimum batch size; smaller batches are postponed.
const BATCH_MIN: usize = 4;
/// Bytes at which a batch ends, because an open of any of its files waits for all of it.
const BATCH_BYTES: u64 = 256 * 1024;
/// Number of directories that are tracked.
const DIRS_MAX: usize = 256;
/// Minimum cache size for prefetching.
const CACHE_MIN: u64 = 64 * 1024 * 1024;

/// Recent reads per directory. Does no I/O.
#[derive(Debug)]
struct Prefetch {
    dirs: LruCache<Ino, DirReads>,
    /// Fetched and not read yet, with the directory.
    ahead: LruCache<Ino, Ino>,
    /// Credit: prefetch hits minus the files prefetched since. It lets a program that reads
    /// directory after directory start prefetching at the first read of the next one.
    earned: usize,
}

#[derive(Debug, Default)]
struct DirReads {
    /// Reads of files that were fetched on demand or prefetched.
    read: usize,
    /// Prefetched files, and those of them not read yet.
    fetched: usize,
    unread: usize,
    /// The next position in the listing, and the number of entries scanned.
    next: usize,
    seen: usize,
}

impl Prefetch {
    fn new() -> Prefetch {
        let lru = |max| NonZeroUsize::new(max).map_or_else(LruCache::unbounded, LruCache::new);
        Prefetch {
            dirs: lru(DIRS_MAX),
            ahead: LruCache::new(NonZeroUsize::MIN.saturating_add(DIRS_MAX * AHEAD_MAX)),
            earned: 0,
        }
    }

    /// Records that `ino` is opened for reading. Returns its directory if it was prefetched.
    fn opened(&mut self, ino: Ino) -> Option<Ino> {
        let dir = self.ahead.pop(&ino)?;
        self.earned = AHEAD_MAX.min(self.earned + 1);
        if let Some(reader) = self.dirs.get_mut(&dir) {
            reader.unread = reader.unread.saturating_sub(1);
        }
        Some(dir)
    }

    /// Records a read of a fetched or prefetched file of `dir`. Returns how many to prefetch now.
    fn read(&mut self, dir: Ino) -> usize {
        let reader = self.dirs.get_or_insert_mut(dir, DirReads::default);
        reader.read += 1;
        let here = if reader.read < READ_MIN { 0 } else { PER_READ * reader.read };
        let allowed = here.saturating_sub(reader.fetched).max(self.earned);
        let room = AHEAD_MAX.saturating_sub(reader.unread);
        // Prefetch in batches.
        if room < AHEAD_MAX / 2 || allowed < BATCH_MIN { 0 } else { allowed.min(room) }
    }

    /// Selects up to `count` `wanted` files after `ino` in the listing. Each entry is scanned once
    /// per pass through the listing.
    fn choose(
        &mut self,
        dir: Ino,
        ino: Ino,
        items: &[Item],
        count: usize,
        wanted: impl Fn(Ino) -> bool,
    ) -> Vec<Ino> {
        let Some(reader) = self.dirs.get_mut(&dir) else { return Vec::new() };
        if reader.seen >= items.len() {
            *reader = DirReads { read: 1, ..DirReads::default() };
            return Vec::new();
        }
        if reader.seen == 0 {
            reader.next = items.iter().position(|item| item.ino == ino).unwrap_or(0);
        }
        let mut chosen = Vec::new();
        let last = items.len().min(reader.seen + SCAN_MAX);
        while chosen.len() < count && reader.seen < last {
            let item = &items[reader.next % items.len()];
            (reader.next, reader.seen) = (reader.next + 1, reader.seen + 1);
            let other = item.kind == Kind::File && item.ino != ino;
            if other && !self.ahead.contains(&item.ino) && wanted(item.ino) {
                chosen.push(item.ino);
            }
        }
        reader.fetched += chosen.len();
        reader.unread += chosen.len();
        self.earned = self.earned.saturating_sub(chosen.len());
        for ino in &chosen {
            self.ahead.put(*ino, dir);
        }
        chosen
    }
}

/// Fetches small files before they are read.
pub(crate) struct Prefetcher {
    client: Arc<Client>,
    cache: Arc<Cache>,
    files: Arc<FileTable>,
    remote: Arc<Remote>,
    dispatcher: Arc<Dispatcher>,
    versions: Arc<VersionTracker>,
    fetcher: Arc<Fetcher>,
    /// Taken before any other lock, and only briefly.
    prefetch: Mutex<Prefetch>,
}

impl Prefetcher {
    pub(crate) fn new(services: &Services, fetcher: &Arc<Fetcher>) -> Arc<Prefetcher> {
        Arc::new(Prefetcher {
            client: Arc::clone(&services.client),
            cache: Arc::clone(&services.cache),
            files: Arc::clone(&services.files),
            remote: Arc::clone(&services.remote),
            dispatcher: Arc::clone(&services.dispatcher),
            versions: Arc::clone(&services.versions),
            fetcher: Arc::clone(fetcher),
            prefetch: Mutex::new(Prefetch::new()),
        })
    }

    /// At an open for reading, fetches the file if it is small and uncached, and prefetches others
    /// of its directory.
    pub(crate) fn fetch_early(self: &Arc<Self>, file: &Arc<File>) {
        let view = file.view();
        let whole = Range::new(0, view.working.size());
        if whole.end > CHECKSUM_BLOCK {
            return;
        }
        let missing = !view.working.is_in_index() && !view.working.missing(whole).is_empty();
        if missing {
            let (prefetcher, file) = (self.dispatcher.retain(self), Arc::clone(file));
            self.client.runtime.spawn(async move {
                if let Err(error) = prefetcher.fetcher.ensure(&file, &view, whole).await {
                    // The reader retries and gets the error itself.
                    tracing::debug!(ino = %file.ino, %error, "cannot fetch an opened file");
                }
            });
        }
        let ahead = self.prefetch().opened(file.ino);
        if missing || ahead.is_some() {
            self.prefetch_siblings(file.ino, ahead);
        }
    }

    fn prefetch_siblings(self: &Arc<Self>, ino: Ino, dir: Option<Ino>) {
        let metadata = &self.client.metadata;
        let Some(dir) = dir.or_else(|| metadata.last_dir(ino)) else { return };
        if self.cache.limit() < CACHE_MIN {
            return;
        }
        let count = self.prefetch().read(dir);
        if count == 0 {
            return;
        }
        let Some(listing) = metadata.listing(dir) else { return };
        let small =
            |ino| metadata.attr(ino).is_some_and(|a| (1..=CHECKSUM_BLOCK).contains(&a.size));
        let wanted = |ino| small(ino) && !self.cache.knows(ino);
        let chosen = self.prefetch().choose(dir, ino, &listing.items, count, wanted);
        if !chosen.is_empty() {
            let prefetcher = self.dispatcher.retain(self);
            self.client.runtime.spawn(async move {
                // A reader of one of them fetches it again.
                if let Err(error) = prefetcher.fetch_all(chosen).await {
                    tracing::debug!(%dir, %error, "cannot prefetch files");
                }
            });
        }
    }

    /// Fetches small files in batches.
    pub(crate) async fn fetch_all(&self, inos: Vec<Ino>) -> Result<()> {
        let mut left = VecDeque::from(inos);
        loop {
            let batch = self.next_batch(&mut left);
            if batch.is_empty() {
                return Ok(());
            }
            let inos: Vec<Ino> = batch.iter().map(|one| one.file.ino).collect();
            let updates = self.remote.get_contents(&inos).await?;
            if updates.is_empty() {
                return Err(FsError::new(Code::Invalid, "reply without contents"));
            }
            // Files that did not fit into the reply are requested again.
            left.extend(inos.into_iter().skip(updates.len()));
            for (one, update) in batch.into_iter().zip(updates) {
                let ino = one.file.ino;
                if let Err(error) = self.apply_prefetched(one, update).await {
                    tracing::debug!(%ino, %error, "cannot prefetch a file");
                }
            }
        }
    }

    /// Claims the next batch of files. An open of one of them waits for the batch.
    fn next_batch(&self, left: &mut VecDeque<Ino>) -> Vec<ClaimedFile> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < CONTENTS_MAX
            && bytes < BATCH_BYTES
            && let Some(ino) = left.pop_front()
        {
            let one = self.claim_file(ino);
            bytes += one.as_ref().map_or(0, |one| one.view.working.size());
            batch.extend(one);
        }
        batch
    }

    /// Claims a file. `None` if it is fully cached or another task is fetching it.
    fn claim_file(&self, ino: Ino) -> Option<ClaimedFile> {
        let attr = self.client.metadata.attr(ino)?;
        let file = self.files.file(ino, attr.content_ver, attr.size).ok()?;
        let view = file.view();
        let claim = view.claim(&view.working.missing(Range::ALL))?;
        Some(ClaimedFile { file, view, claim })
    }

    async fn apply_prefetched(&self, one: ClaimedFile, update: Result<Update>) -> Result<()> {
        let ClaimedFile { file, view, claim } = one;
        self.versions.adopt(&file, update?).await?;
        self.fetcher.fetch(&file, &view, &claim).await
    }

    fn prefetch(&self) -> MutexGuard<'_, Prefetch> {
        self.prefetch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file that is being fetched whole, with the claim on its missing ranges.
struct ClaimedFile {
    file: Arc<File>,
    view: Arc<View>,
    claim: Claim,
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::name::Name;
    use std::collections::HashSet;

    const DIR: Ino = Ino(1000);

    fn items(count: u64) -> Vec<Item> {
        let item = |n: u64| Item {
            name: Name::new(n.to_string().as_bytes()).unwrap(),
            ino: Ino(n),
            kind: if n % 10 == 9 { Kind::Directory } else { Kind::File },
            cookie: 256 + n,
        };
        (0..count).map(item).collect()
    }

    #[test]
    fn directory_read_in_order_is_fetched_before_it_is_read() {
        let (items, mut prefetch) = (items(100), Prefetch::new());
        let (mut waited, mut fetched) = (0, 0);
        for item in items.iter().filter(|item| item.kind == Kind::File) {
            waited += u32::from(prefetch.opened(item.ino).is_none());
            let count = prefetch.read(DIR);
            fetched += prefetch.choose(DIR, item.ino, &items, count, |ino| ino > item.ino).len();
        }
        assert_eq!((waited, fetched), (READ_MIN as u32, 90 - READ_MIN));
    }

    #[test]
    fn next_directory_is_prefetched_from_the_first_read() {
        let (mut prefetch, count) = (Prefetch::new(), 20);
        // Listings of different directories name different files.
        let listing = |dir: Ino| -> Vec<Item> {
            let named = |item: Item| Item { ino: Ino(dir.0 + item.ino.0), ..item };
            items(count).into_iter().map(named).collect()
        };
        let mut read_all = |dir: Ino| {
            let (listing, mut waited) = (listing(dir), 0);
            for item in listing.iter().filter(|item| item.kind == Kind::File) {
                waited += u32::from(prefetch.opened(item.ino).is_none());
                let count = prefetch.read(dir);
                prefetch.choose(dir, item.ino, &listing, count, |ino| ino > item.ino);
            }
            waited
        };
        let waited = [DIR, Ino(2000), Ino(3000)].map(&mut read_all);
        assert_eq!(waited, [READ_MIN as u32, 1, 1]);
        // The credit runs out if only one file per directory is read.
        let mut fetched = 0;
        for dir in (0..1000).map(|n| Ino(10_000 + n * count)) {
            let allowed = prefetch.read(dir);
            fetched += prefetch.choose(dir, Ino(0), &listing(dir), allowed, |_| true).len();
        }
        assert!((1..=AHEAD_MAX).contains(&fetched), "{fetched}");
    }

    #[test]
    fn useless_prefetches_are_bounded() {
        let (items, mut prefetch) = (items(10_000), Prefetch::new());
        let mut fetched = HashSet::new();
        let mut choose = |prefetch: &mut Prefetch| {
            let count = prefetch.read(DIR);
            let chosen =
                prefetch.choose(DIR, Ino(5000), &items, count, |ino| !fetched.contains(&ino));
            fetched.extend(chosen);
            fetched.len()
        };
        for reads in 1..=1000 {
            assert!(choose(&mut prefetch) <= AHEAD_MAX.min(PER_READ * reads));
        }
        // Files that are read make room for others, until all entries are scanned.
        for _ in 0..4000 {
            let unread: Vec<Ino> = prefetch.ahead.iter().map(|(ino, _)| *ino).collect();
            assert!(unread.len() <= AHEAD_MAX);
            unread.into_iter().for_each(|ino| assert_eq!(prefetch.opened(ino), Some(DIR)));
            choose(&mut prefetch);
        }
        assert_eq!(choose(&mut prefetch), 8999);
    }
}
