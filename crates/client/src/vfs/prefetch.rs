//! Fetches listings with attributes before programs need them: the directories ahead of a tree
//! walk, and a directory whose names are looked up one by one
//! (`docs/internals/design/client-cache.md`).
//!
//! A directory has at most one such listing in flight, and requests for its names wait for it.
//! The state's lock is taken before those of the metadata cache.

mod tree;

use super::walk::{Purpose, Walk};
use crate::client::Client;
use crate::interrupt;
use crate::metadata::{ENTRIES_PER_LOOKUP, Item};
use dfs_core::access::{self, Credentials};
use dfs_core::attr::Kind;
use dfs_core::{Code, Ino, Result};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;
use tree::{QUEUE_MAX, TreeWalk};

/// Closed when a listing has ended, successfully or not.
type Completion = watch::Receiver<()>;

/// Runs listings in the background.
pub(super) struct ListingPrefetcher {
    client: Arc<Client>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    walk: TreeWalk,
    in_flight: HashMap<Ino, Completion>,
}

/// The reason for a background listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// A tree walk is approaching the directory.
    Walk(Purpose),
    /// A program looks up many of its names. It has this many entries.
    Lookups(Purpose, u64),
}

impl ListingPrefetcher {
    pub(super) fn new(client: &Arc<Client>) -> Arc<ListingPrefetcher> {
        Arc::new(ListingPrefetcher { client: Arc::clone(client), state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock is a bug already reported")
    }

    /// Called before a program reads `dir` from its start. Waits for its listing in flight.
    pub(super) async fn before_listing(
        self: &Arc<Self>,
        creds: &Credentials,
        dir: Ino,
    ) -> Result<()> {
        if let Some(completion) = self.enter(creds, dir) {
            Box::pin(self.join(completion)).await?;
            self.enter(creds, dir);
        }
        Ok(())
    }

    /// Records that a program lists `dir`, unless a listing is in flight, which is returned.
    fn enter(self: &Arc<Self>, creds: &Credentials, dir: Ino) -> Option<Completion> {
        let mut state = self.state();
        if let Some(completion) = state.in_flight.get(&dir) {
            return Some(completion.clone());
        }
        let now = self.client.clock.now();
        match self.client.metadata.listing(dir) {
            Some(_) if !state.walk.is_unused(dir) => return None,
            Some(listing) => state.walk.used(now, dir, u64::MAX, || subdirs(listing.items.iter())),
            None => {
                state.walk.missed(now, dir, || self.siblings(dir));
                state.walk.requested(dir);
            }
        }
        self.prefetch(&mut state, creds);
        None
    }

    /// Called when a listing that a program requested has arrived completely.
    pub(super) fn after_listing(self: &Arc<Self>, creds: &Credentials, dir: Ino, items: &[Item]) {
        let (mut state, now) = (self.state(), self.client.clock.now());
        state.walk.listed(now, dir, items.len() as u64, &subdirs(items.iter()));
        self.prefetch(&mut state, creds);
    }

    /// Called before a program gets the attributes of up to `max` entries after `cookie` of a
    /// cached listing. If many of them are not cached, lists the directory again and returns true.
    pub(super) async fn complete_attributes(
        self: &Arc<Self>,
        creds: &Credentials,
        dir: Ino,
        cookie: u64,
        max: usize,
    ) -> Result<bool> {
        let Some(listing) = self.client.metadata.listing(dir) else { return Ok(false) };
        let rest = &listing.items[listing.items.partition_point(|item| item.cookie <= cookie)..];
        let entries = listing.items.len() as u64;
        if !self.is_worth_relisting(&rest[..rest.len().min(max)], entries) {
            return Ok(false);
        }
        self.recalled(creds, dir, &[]);
        match Box::pin(Walk::through(&self.client, creds, dir, entries, Purpose::Demand)).await {
            Ok(()) => self.after_listing(creds, dir, &listing.items),
            Err(error) if matches!(error.code, Code::Interrupted | Code::Io) => return Err(error),
            // An open directory stays readable, even if its permissions have changed.
            Err(error) => tracing::debug!(%dir, %error, "cannot list a directory again"),
        }
        self.client.session.gate().await?;
        Ok(true)
    }

    /// Whether a listing of `entries` entries is cheaper than lookups of the uncached `items`.
    fn is_worth_relisting(&self, items: &[Item], entries: u64) -> bool {
        let uncached = items.iter().filter(|item| self.client.metadata.attr(item.ino).is_none());
        let lookups = uncached.count() as u64;
        lookups > 1 && entries <= lookups * ENTRIES_PER_LOOKUP
    }

    /// Called when the cache has answered a lookup in `dir`.
    pub(super) fn lookup_hit(self: &Arc<Self>, creds: &Credentials, dir: Ino) {
        let mut state = self.state();
        if state.walk.is_unused(dir)
            && let Some(listing) = self.client.metadata.listing(dir)
        {
            let now = self.client.clock.now();
            state.walk.used(now, dir, ENTRIES_PER_LOOKUP, || subdirs(listing.items.iter()));
            self.prefetch(&mut state, creds);
        }
    }

    /// Called when the cache cannot answer a lookup in `dir`. Waits for its listing in flight.
    pub(super) async fn before_lookup(
        self: &Arc<Self>,
        creds: &Credentials,
        dir: Ino,
    ) -> Result<()> {
        let completion = {
            let mut state = self.state();
            if !state.in_flight.contains_key(&dir) && self.client.metadata.listing(dir).is_none() {
                state.walk.missed(self.client.clock.now(), dir, || self.siblings(dir));
                self.prefetch(&mut state, creds);
            }
            state.in_flight.get(&dir).cloned()
        };
        let Some(completion) = completion else { return Ok(()) };
        Box::pin(self.join(completion)).await
    }

    /// Called when a lookup at the server has found a directory, which is therefore not delegated
    /// to another client any more.
    pub(super) fn found_subdirectory(self: &Arc<Self>, creds: &Credentials, dir: Ino, sub: Ino) {
        if self.client.metadata.listing(dir).is_some() {
            self.recalled(creds, dir, &[sub]);
        }
    }

    /// Records that a program needs attributes that the listing of `dir` lacks.
    fn recalled(self: &Arc<Self>, creds: &Credentials, dir: Ino, candidates: &[Ino]) {
        let mut state = self.state();
        state.walk.recalled(dir);
        state.walk.offer(candidates);
        self.prefetch(&mut state, creds);
    }

    /// After a lookup at the server, lists `dir`, which has `entries` entries, if that is
    /// worthwhile.
    pub(super) fn after_lookup(self: &Arc<Self>, creds: &Credentials, dir: Ino, entries: u64) {
        let metadata = &self.client.metadata;
        if !metadata.begin_siblings(dir, entries) {
            return;
        }
        let purpose = match metadata.listing(dir) {
            None if self.client.session.prefetches() => Some(Purpose::Prefetch),
            None => Some(Purpose::Demand),
            // The program keeps requesting attributes that the listing lacks. If they are
            // delegated, each of these lookups is a recall, and one listing recalls them together.
            Some(listing) => {
                self.is_worth_relisting(&listing.items, entries).then_some(Purpose::Demand)
            }
        };
        let mut state = self.state();
        match purpose.filter(|_| !state.in_flight.contains_key(&dir)) {
            Some(purpose) => self.start(&mut state, creds, dir, Trigger::Lookups(purpose, entries)),
            None => metadata.end_siblings(dir),
        }
    }

    /// Waits for a listing and then for a valid session lease. If the server stops responding, the
    /// caller proceeds to its own request, which has its own timeout.
    async fn join(&self, mut completion: Completion) -> Result<()> {
        let ended = async {
            tokio::select! {
                biased;
                _ = completion.changed() => {}
                () = self.client.rpc.silence() => {}
            }
        };
        interrupt::wait(ended).await?;
        self.client.session.gate().await
    }

    /// Starts the listings that the walk's budget allows.
    fn prefetch(self: &Arc<Self>, state: &mut State, creds: &Credentials) {
        let metadata = &self.client.metadata;
        let purpose = if state.walk.may_recall() { Purpose::Demand } else { Purpose::Prefetch };
        let lacks_attrs = |items: &[Item]| items.iter().any(|it| metadata.attr(it.ino).is_none());
        let entries = |dir| {
            // A directory whose attributes are cached is not delegated to another client.
            let attr = metadata.attr(dir)?;
            let is_wanted = !state.in_flight.contains_key(&dir)
                && metadata
                    .listing(dir)
                    .is_none_or(|it| purpose == Purpose::Demand && lacks_attrs(&it.items))
                && access::permits(creds, &attr, None, access::READ | access::EXEC)
                && self.client.session.prefetches();
            is_wanted.then_some(attr.size)
        };
        for dir in state.walk.select(state.in_flight.len(), metadata.prefetch_max(), entries) {
            self.start(state, creds, dir, Trigger::Walk(purpose));
        }
    }

    fn start(self: &Arc<Self>, state: &mut State, creds: &Credentials, dir: Ino, trigger: Trigger) {
        let (running, completion) = watch::channel(());
        state.in_flight.insert(dir, completion);
        let (prefetcher, creds) = (Arc::clone(self), creds.clone());
        dfs_threads::spawn_on(&self.client.runtime, async move {
            if let Err(error) = prefetcher.list(&creds, dir, trigger).await {
                tracing::debug!(%dir, %error, "cannot prefetch a directory listing");
            }
            prefetcher.finish(&creds, dir, trigger);
            drop(running);
        });
    }

    async fn list(&self, creds: &Credentials, dir: Ino, trigger: Trigger) -> Result<()> {
        let client = &self.client;
        match trigger {
            Trigger::Walk(purpose) => match client.metadata.attr(dir) {
                Some(attr) => Walk::through(client, creds, dir, attr.size, purpose).await,
                None => Ok(()),
            },
            Trigger::Lookups(purpose, entries) => loop {
                // Pending changes in the directory would make the listing uncacheable.
                client.send_pending_changes().await;
                Walk::through(client, creds, dir, entries, purpose).await?;
                if !client.metadata.repeat_siblings(dir, entries) {
                    return Ok(());
                }
            },
        }
    }

    fn finish(self: &Arc<Self>, creds: &Credentials, dir: Ino, trigger: Trigger) {
        let mut state = self.state();
        state.in_flight.remove(&dir);
        if let Some(listing) = self.client.metadata.listing(dir) {
            let (entries, subdirs) = (listing.items.len() as u64, subdirs(listing.items.iter()));
            match trigger {
                Trigger::Walk(Purpose::Prefetch) if state.walk.may_recall() => {
                    state.walk.offer(&[dir]);
                    state.walk.prefetched(&subdirs);
                }
                Trigger::Walk(_) => state.walk.prefetched(&subdirs),
                Trigger::Lookups(..) => {
                    state.walk.listed(self.client.clock.now(), dir, entries, &subdirs);
                }
            }
        }
        if matches!(trigger, Trigger::Lookups(..)) {
            self.client.metadata.end_siblings(dir);
        }
        self.prefetch(&mut state, creds);
    }

    /// The subdirectories in the cached listing of the parent of `dir`, starting with `dir`.
    fn siblings(&self, dir: Ino) -> Option<Vec<Ino>> {
        let listing = self.client.metadata.listing(self.client.metadata.attr(dir)?.parent)?;
        let position = listing.items.iter().position(|item| item.ino == dir)?;
        let (before, after) = listing.items.split_at(position);
        Some(subdirs(after.iter().chain(before)))
    }
}

fn subdirs<'a>(items: impl Iterator<Item = &'a Item>) -> Vec<Ino> {
    items.filter(|item| item.kind == Kind::Directory).map(|item| item.ino).take(QUEUE_MAX).collect()
}
