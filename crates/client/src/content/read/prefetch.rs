//! Prefetches small files in batches (`docs/internals/design/client-cache.md`). [`dfs_core::prefetch`]
//! selects them. A selected file is claimed immediately, so that its readers wait for the batch instead of
//! fetching it again.
//!
//! The user of the cache can read every file in it, so only files that this user may read are
//! fetched. The server checks those whose ACL is not cached.

use crate::content::file::File;
use crate::content::file::view::{Claim, View};
use crate::content::read::fetch::Fetcher;
use crate::content::remote::Update;
use crate::content::services::Services;
use crate::content::task::joined;
use crate::interrupt;
use crate::metadata::{Item, permissions};
use dfs_core::access::{Credentials, EXEC, READ};
use dfs_core::attr::{Attr, Kind};
use dfs_core::limits::{CHECKSUM_BLOCK, CONTENTS_MAX, REPLY_DATA_MAX};
use dfs_core::prefetch::{CachedTree, Read, ReadHistory};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::window::Slot;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Maximum size of a prefetched file, in bytes. Any read fetches all of such a file.
const FILE_MAX: u64 = REPLY_DATA_MAX as u64;
/// Bytes at which a batch ends, because an open of any of its files waits for all of it.
const BATCH_BYTES: u64 = 256 * 1024;
/// Minimum cache size for prefetching.
const CACHE_MIN: u64 = 64 * 1024 * 1024;

/// Fetches small files before they are read.
pub(crate) struct Prefetcher {
    services: Arc<Services>,
    fetcher: Arc<Fetcher>,
    /// Taken before any other lock, and only briefly.
    history: Mutex<ReadHistory>,
}

impl Prefetcher {
    pub(crate) fn new(services: &Arc<Services>, fetcher: &Arc<Fetcher>) -> Arc<Prefetcher> {
        Arc::new(Prefetcher {
            services: Arc::clone(services),
            fetcher: Arc::clone(fetcher),
            history: Mutex::default(),
        })
    }

    /// At an open for reading, fetches the file if it is small and uncached, and prefetches the
    /// files that are likely to follow.
    pub(crate) fn fetch_early(self: &Arc<Self>, file: &Arc<File>) {
        let view = file.view();
        let whole = Range::new(0, view.working.size());
        if whole.end > FILE_MAX {
            return;
        }
        let missing = !view.working.is_in_index() && !view.working.missing(whole).is_empty();
        if missing && whole.end <= CHECKSUM_BLOCK {
            let (prefetcher, file) = (self.services.dispatcher.retain(self), Arc::clone(file));
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                if let Err(error) = prefetcher.fetcher.ensure(&file, &view, whole).await {
                    // The reader retries and gets the error itself.
                    tracing::debug!(ino = %file.ino, %error, "cannot fetch an opened file");
                }
            });
        }
        self.record_read(file.ino, whole.end, missing);
    }

    /// Before an open for reading revalidates a small, outdated file, prefetches the files that are
    /// likely to follow, and waits for a prefetch of this one. Errors: `Interrupted`.
    pub(crate) async fn before_revalidation(self: &Arc<Self>, file: &File) -> Result<()> {
        let attr = self.services.client.metadata.attr(file.ino);
        let Some(attr) = attr.filter(|attr| attr.size <= FILE_MAX && !file.is_current(attr)) else {
            return Ok(());
        };
        self.record_read(file.ino, attr.size, true);
        interrupt::wait(file.view().wait_for_fetch(&[Range::new(0, attr.size)])).await
    }

    fn record_read(self: &Arc<Self>, ino: Ino, size: u64, missing: bool) {
        let mut history = self.history.lock();
        if !(missing || history.is_unread(ino)) || self.services.cache.limit() < CACHE_MIN {
            return;
        }
        let Some(dir) = self.services.client.metadata.last_dir(ino) else { return };
        let client = &self.services.client;
        let tree = PermittedTree { services: &self.services, user: client.cache_user() };
        let chosen = history.read(client.clock.now(), &tree, Read { dir, ino, size });
        drop(history);
        if !chosen.is_empty() {
            let fetch = self.fetch_all(chosen);
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                // A reader of one of them fetches it again.
                if let Err(error) = fetch.await {
                    tracing::debug!(%dir, %error, "cannot prefetch files");
                }
            });
        }
    }

    /// Claims small files. The future fetches them in concurrent batches.
    pub(crate) fn fetch_all(
        self: &Arc<Self>,
        inos: Vec<Ino>,
    ) -> impl Future<Output = Result<()>> + use<> {
        let claimed = inos.into_iter().filter_map(|ino| self.claim_file(ino)).collect();
        let prefetcher = self.services.dispatcher.retain(self);
        async move {
            let (transfer, mut running) =
                (prefetcher.services.client.rpc.window.transfer(), JoinSet::new());
            for batch in batches(claimed) {
                let slot = transfer.slot(batch.iter().map(|one| one.size).sum()).await;
                let worker = prefetcher.services.dispatcher.retain(&*prefetcher);
                let task = async move { worker.fetch_batch(batch, slot).await };
                running.spawn_on(dfs_threads::boxed(task), &prefetcher.services.client.runtime);
            }
            join_all(running).await
        }
    }

    /// Claims a file. `None` if it is fully cached or another task is fetching it.
    fn claim_file(&self, ino: Ino) -> Option<ClaimedFile> {
        let attr = self.services.client.metadata.attr(ino)?;
        let file = self.services.files.file(ino, attr.content_ver, attr.size).ok()?;
        let view = file.view();
        let claim = match file.is_current(&attr) {
            true => view.claim(&view.working.missing(Range::ALL)),
            false if file.lock().is_idle() => view.claim(&[Range::new(0, attr.size)]),
            // A file in use follows new versions by itself.
            false => None,
        }?;
        Some(ClaimedFile { file, view, claim, size: attr.size })
    }

    /// Fetches a batch from the name server, and concurrently from the file stores whatever data
    /// its replies do not contain.
    async fn fetch_batch(self: &Arc<Self>, mut batch: Vec<ClaimedFile>, slot: Slot) -> Result<()> {
        let (mut slot, mut running) = (Some(slot), JoinSet::new());
        // Files that did not fit into a reply are requested again.
        while !batch.is_empty() {
            let inos: Vec<Ino> = batch.iter().map(|one| one.file.ino).collect();
            let updates = self.services.remote.get_contents(&inos).await?;
            if updates.is_empty() {
                return Err(FsError::new(Code::Invalid, "reply without contents"));
            }
            // Only a reply with all the data measures the link.
            let has_data =
                |update: &Result<Update>| update.as_ref().is_ok_and(|it| it.data.is_some());
            let is_whole = updates.len() == batch.len() && updates.iter().all(has_data);
            slot.take().filter(|_| is_whole).into_iter().for_each(Slot::complete);
            let rest = batch.split_off(updates.len().min(batch.len()));
            for (one, update) in std::mem::replace(&mut batch, rest).into_iter().zip(updates) {
                let adopted =
                    async { self.services.versions.adopt(&one.file, update?).await }.await;
                match adopted {
                    Ok(true) if !one.view.working.missing(Range::ALL).is_empty() => {
                        let fetcher = self.services.dispatcher.retain(&self.fetcher);
                        let task =
                            async move { fetcher.fetch(&one.file, &one.view, &one.claim).await };
                        running.spawn_on(dfs_threads::boxed(task), &self.services.client.runtime);
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(ino = %one.file.ino, %error, "cannot prefetch a file");
                    }
                }
            }
        }
        join_all(running).await
    }
}

/// The part of the cached tree that the user of the cache may read.
struct PermittedTree<'a> {
    services: &'a Services,
    /// `None` if the user may read everything.
    user: Option<Credentials>,
}

impl PermittedTree<'_> {
    /// `None` if an uncached ACL may apply.
    fn permits(&self, attr: &Attr, mask: u32) -> Option<bool> {
        let Some(user) = &self.user else { return Some(true) };
        permissions::permits(&self.services.client.metadata, user, attr, mask)
    }
}

impl CachedTree for PermittedTree<'_> {
    type Entry = Item;

    fn describe(item: &Item) -> (&[u8], Ino, Kind) {
        (item.name.as_bytes(), item.ino, item.kind)
    }

    fn read_ahead(&self) -> u64 {
        // With file stores, the extents take a round trip of their own.
        (4 * self.services.client.rpc.window.size(BATCH_BYTES))
            .min(self.services.cache.limit() / 16)
    }

    fn listing(&self, dir: Ino) -> Option<Arc<Vec<Item>>> {
        let metadata = &self.services.client.metadata;
        // The server lists attributes only with search permission, but they can outlast that.
        let is_closed = metadata.attr(dir).is_some_and(|it| self.permits(&it, EXEC) == Some(false));
        Some(metadata.listing(dir).filter(|_| !is_closed)?.items)
    }

    fn parent(&self, dir: Ino) -> Option<Ino> {
        Some(self.services.client.metadata.attr(dir)?.parent)
    }

    fn uncached_size(&self, ino: Ino) -> Option<u64> {
        // A file whose attributes are cached is not delegated to another client.
        let attr = self.services.client.metadata.attr(ino)?;
        let is_small = (1..=FILE_MAX).contains(&attr.size);
        // No entry of an ACL grants more than the bits of the group and of others.
        let is_readable = || self.permits(&attr, READ).unwrap_or(attr.mode & 0o044 != 0);
        (is_small && self.services.cache.version(ino) != Some(attr.content_ver) && is_readable())
            .then_some(attr.size)
    }
}

/// A file that is being fetched whole, with the claim on its missing ranges.
struct ClaimedFile {
    file: Arc<File>,
    view: Arc<View>,
    claim: Claim,
    size: u64,
}

/// Splits files into the batches of one request each.
fn batches(files: Vec<ClaimedFile>) -> Vec<Vec<ClaimedFile>> {
    let (mut batches, mut bytes) = (Vec::<Vec<ClaimedFile>>::new(), 0);
    for file in files {
        match batches.last_mut().filter(|last| last.len() < CONTENTS_MAX && bytes < BATCH_BYTES) {
            Some(last) => {
                bytes += file.size;
                last.push(file);
            }
            None => {
                bytes = file.size;
                batches.push(vec![file]);
            }
        }
    }
    batches
}

/// Waits for all tasks, and returns the first error.
async fn join_all(mut running: JoinSet<Result<()>>) -> Result<()> {
    let mut outcome = Ok(());
    while let Some(ended) = running.join_next().await {
        outcome = outcome.and(joined(ended));
    }
    outcome
}
