//! Starts the content layer, and recovers what an earlier daemon left in the cache directory.
//!
//! | Step | Records | Action |
//! |---|---|---|
//! | 1 | `unsaved/` | Each journal is applied to its working file. |
//! | 2 | `slots` | Buffered writes are queued on those files, because they follow the journal. |
//! | 3 | `operations` | Requests are repeated in the old session, before a new one replaces it. |
//! | 4 | `unsaved/` | Work that step 1 could not use moves to the recovery area. |
//! | 5 | `operations`, `deferred` | Deferred creates and fences are loaded, in this order. |
//! | 6 | `mapped/` | Stores through mappings join the unsaved work. |
//! | 7 | all unsaved work | Tasks send the deferred creates, and then commit or rescue each file. |
//! | 8 | data files | A background thread removes files and index rows that lack each other. |
//!
//! Steps 1 and 2 need no server and are part of [`Cache::open`]. Step 3 is
//! [`replay`](crate::pending::replay::replay), which runs before the client connects. No file is
//! opened for a program before step 7 has begun. A successor that continues the session runs the
//! steps in the order of [`takeover`](super::takeover).

use super::Content;
use super::background::run_background;
use crate::cache::Cache;
use crate::client::Client;
use crate::handover::{Kind, Loss};
use crate::pending::replay::OwnCommits;
use crate::recovered::{RECOVERED_LIMIT, RecoveryArea};
use dfs_core::Result;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

impl Content {
    /// Creates the content layer, attaches it to the client and recovers the unsaved work of an
    /// earlier daemon.
    ///
    /// Errors: those of the cache's file system.
    pub fn start(client: &Arc<Client>, cache: Arc<Cache>) -> Result<Arc<Content>> {
        Content::start_after_replay(client, cache, &OwnCommits::new())
    }

    /// As [`start`](Self::start), if the earlier daemon has made `commits`. Runs steps 4 to 8.
    pub(crate) fn start_after_replay(
        client: &Arc<Client>,
        cache: Arc<Cache>,
        commits: &OwnCommits,
    ) -> Result<Arc<Content>> {
        let content = Content::attach(client, cache)?;
        content.open_journal()?;
        content.services.cache.recover_mapped()?;
        content.rescuer.recover(commits)?;
        content.start_background();
        Ok(content)
    }

    /// Creates the content layer and attaches it to the client. Runs step 4.
    pub(super) fn attach(client: &Arc<Client>, cache: Arc<Cache>) -> Result<Arc<Content>> {
        let area = RecoveryArea::open(&cache.recovered_dir(), RECOVERED_LIMIT)?;
        for work in cache.take_unusable() {
            client.table().record_loss(Some(work.ino), Loss::Writes);
            area.quarantine(&work, client.clock.wall())?;
        }
        let (known, key) = (area.list()?, Kind::EarlierEntries.only());
        let names = known.iter().map(|entry| entry.name.as_str());
        match client.table().get::<String>(key) {
            // `umount` also names the entries that earlier daemons of this mount have added.
            Some(earlier) => names
                .filter(|name| !earlier.lines().any(|line| line == *name))
                .for_each(|name| area.count_as_added(name)),
            None => client.table().put(key, || Vec::from_iter(names).join("\n")),
        }
        let content = Content::new(Arc::clone(client), cache, Arc::new(area));
        known.into_iter().for_each(|it| content.rescuer.add_conflict(it.meta.write_error(), it));
        client.set_hooks(Arc::<Content>::clone(&content));
        Ok(content)
    }

    /// Runs step 5.
    pub(super) fn open_journal(&self) -> Result<()> {
        self.sender.open_journal(&self.services.cache)?;
        let queue = Arc::clone(&self.services.client.pending.queue);
        self.services.cache.on_recreated(move || {
            if let Err(error) = queue.journal.restore() {
                tracing::warn!(%error, "cannot recreate the operation journal");
            }
        });
        Ok(())
    }

    /// Starts the timers, and step 8.
    pub(super) fn start_background(&self) {
        dfs_threads::spawn_on(
            &self.services.client.runtime,
            run_background(
                self.me.clone(),
                self.services.cache.full(),
                Arc::clone(&self.services.files.wakeups),
            ),
        );
        self.sweep();
    }

    /// Removes crash leftovers from the cache directory, on a background thread.
    fn sweep(&self) {
        let cache = Arc::clone(&self.services.cache);
        self.services.client.spawn_blocking(async move {
            match cache.sweep(&AtomicBool::new(false)) {
                Ok(swept) => tracing::debug!(?swept, "scanned the cache directory"),
                Err(error) => tracing::warn!(%error, "cannot scan the cache directory"),
            }
        });
    }
}
