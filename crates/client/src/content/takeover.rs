//! Continues the open files and the unsaved work of a killed daemon, in its session.
//!
//! Unsaved work stays under its lease. That daemon released a lease only after the cache had
//! recorded the commit, so a newer version under the same lease is its own. If the lease is gone, the
//! first commit is fenced, and the work is rescued as after any other revocation.

use super::Content;
use super::file::File;
use super::file::pages::Pages;
use super::remote::{Update, system};
use crate::cache::{Cache, Unsaved};
use crate::client::Client;
use crate::handover::{HandleEntry, Key, Kind, Loss, Mark, StaleRanges};
use crate::pending::queue::fences::Origin;
use crate::pending::replay::OwnCommits;
use dfs_core::attr::SetAttr;
use dfs_core::inode_state::{Effect, Event, HeldLease};
use dfs_core::limits::LEASE_HOLD_MIN;
use dfs_core::loss::{self, Author, Stamp};
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result};
use dfs_proto::{convert, v1};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Files that are revalidated at a time.
const CONCURRENCY: usize = 256;
/// The pause after a soft mount has timed out.
const RETRY: Duration = Duration::from_millis(100);

/// The content layer of a successor, before it may serve requests.
pub(crate) struct Inherited {
    pub(crate) content: Arc<Content>,
    unsaved: Vec<(Arc<File>, Unsaved)>,
    open: BTreeMap<Ino, Vec<(u64, HandleEntry)>>,
}

impl Inherited {
    /// Restores all files without a request. New handles get numbers above `last_handle`.
    pub(crate) fn restore(
        client: &Arc<Client>,
        cache: Arc<Cache>,
        last_handle: u64,
    ) -> Result<Self> {
        let (content, table) = (Content::attach(client, cache)?, client.table());
        let (files, cache) = (&content.services.files, &content.services.cache);
        cache.recover_mapped()?;
        files.inherit_pages();
        files.handles.continue_after(last_handle);
        let works = cache.unsaved()?;
        let sizes = BTreeMap::from_iter(works.iter().map(|work| (work.header.ino, work.size)));
        table.settle_appends(|ino| sizes.get(&ino).copied());
        let mut unsaved = Vec::new();
        for work in works {
            unsaved.extend(adopt(&content, &work)?.map(|file| (file, work)));
        }
        let mut handles = table.all::<HandleEntry>(Kind::File);
        // A loss fails the handles that were opened before it.
        handles.sort_by_key(|(Key(_, fh, _), _)| !table.has_loss(*fh, Loss::Writes));
        let mut open = BTreeMap::<Ino, Vec<_>>::new();
        for (Key(_, fh, _), entry) in handles {
            let file = content.opener.restore(fh, &entry)?;
            let mut state = file.lock();
            state.linkable = table.get::<()>(Kind::Linkable.of(entry.ino)).is_some();
            if table.has_loss(fh, Loss::Writes) {
                state.losses.step(loss::Event::WritersStopped);
            }
            let writer = entry.stamp().filter(|_| entry.open_flags().write);
            writer.into_iter().for_each(|stamp| state.authors.add(stamp));
            open.entry(file.ino).or_default().push((fh, entry));
        }
        for (file, _) in unsaved.iter().filter(|(file, _)| file.lock().authors.oldest().is_none()) {
            file.lock().authors.add(Stamp { author: Author::UNKNOWN, position: 0 });
        }
        let keys = |kind| table.all::<()>(kind).into_iter().map(|(key, ())| key);
        let marks = keys(Kind::StalePages).chain(keys(Kind::Version));
        // The kernel drops the pages of the other files at their next open.
        marks.filter(|key| !open.contains_key(&Ino(key.1))).for_each(|key| table.remove(key));
        Ok(Inherited { content, unsaved, open })
    }

    /// The grants of the unsaved work, and the open files.
    pub(crate) fn kept(&self) -> v1::Takeover {
        let grants = self.unsaved.iter().map(|(_, work)| work.header.owner.fence.0).collect();
        v1::Takeover { grants, open: self.open.keys().map(|ino| ino.0).collect() }
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.content.services.cache
    }

    /// Sends the deferred creates and the staged times that are left after the replay.
    pub(crate) async fn send_changes(&self, commits: &OwnCommits) -> Result<()> {
        let (content, services) = (&self.content, &self.content.services);
        content.open_journal()?;
        content.sender.send_recovered_creates().await;
        for (ino, own) in commits {
            match services.files.find(*ino).filter(|file| file.lock().has_work()) {
                Some(file) => file.lock().own_version = own.version,
                None if own.grant == 0 => {}
                None => {
                    services.remote.release_grant(*ino, GrantId(own.grant), Fence(own.grant)).await;
                }
            }
        }
        for (key, staged) in services.client.table().all::<v1::SetAttr>(Kind::Staged) {
            let ino = Ino(key.1);
            if !services.files.find(ino).is_some_and(|file| file.lock().has_work()) {
                if let Err(error) = self.set_times(ino, staged).await {
                    services.client.pending.refuse(&[ino], &error);
                }
                services.client.table().remove(key);
            }
        }
        self.keep_saved_mtimes().await;
        Ok(())
    }

    /// The earlier daemon may have sent the data of a closed file without recording the reply.
    async fn keep_saved_mtimes(&self) {
        let mut running = JoinSet::new();
        for (file, _) in self.unsaved.iter().filter(|it| !self.content.has_writers(it.0.ino)) {
            if running.len() >= CONCURRENCY {
                running.join_next().await;
            }
            let (content, file) = (Arc::clone(&self.content), Arc::clone(file));
            let check = async move { content.rescuer.keep_saved_mtime(&file).await };
            running.spawn(dfs_threads::boxed(check));
        }
        running.join_all().await;
    }

    async fn set_times(&self, ino: Ino, staged: v1::SetAttr) -> Result<()> {
        let SetAttr { atime, mtime, .. } = convert::set_attr_from(Some(staged))?;
        let set = SetAttr { atime, mtime, ..SetAttr::default() };
        if set.is_empty() {
            return Ok(());
        }
        let creds = self.content.sender.commit_credentials(ino).await?;
        let set = Some(convert::set_attr_to(&set));
        let request = v1::SetAttrReq { ino: ino.0, set, ..Default::default() };
        self.content.services.client.set_attr(&creds, request, None).await.map(drop)
    }

    /// Starts to commit the unsaved work, and brings the open files to their current versions.
    pub(crate) async fn resume(self) {
        let (content, services) = (&self.content, &self.content.services);
        for (file, work) in &self.unsaved {
            if work.same_boot {
                // Until it is committed, the base may be a version that the server has replaced.
                services.dispatcher.dispatch(file, Effect::Commit);
                continue;
            }
            let (content, file, work) = (Arc::clone(content), Arc::clone(file), work.clone());
            let task = async move { content.rescuer.recover_one(&file, &work, None).await };
            dfs_threads::spawn_on(&services.client.runtime, task);
        }
        content.start_background();
        let (this, mut running) = (Arc::new(self), JoinSet::new());
        for &ino in this.open.keys() {
            if running.len() >= CONCURRENCY {
                running.join_next().await;
            }
            let this = Arc::clone(&this);
            running.spawn(dfs_threads::boxed(async move {
                this.resume_file(ino, &this.open[&ino]).await
            }));
        }
        running.join_all().await;
    }

    async fn resume_file(&self, ino: Ino, handles: &[(u64, HandleEntry)]) {
        let (services, table) = (&self.content.services, self.content.services.client.table());
        let stale = table.keys(Kind::StalePages, ino.0);
        services.client.open_hold(ino);
        let file = loop {
            match self.revalidate(ino).await {
                Err(error) if error.code == Code::Io && services.client.is_unreachable() => {}
                file => break file,
            }
            sleep(RETRY).await;
        };
        if let Ok(file) = &file {
            let size = file.view().working.size();
            file.lock().shown_size = size;
            // A kernel that cannot resend has failed the writes in progress, but kept their pages.
            let has_failed_calls = table.get::<u64>(Kind::RecentRequest.only()).is_some();
            let may_have_lost_writes = |(fh, entry): &(u64, HandleEntry)| {
                table.has_loss(*fh, Loss::Writes) || has_failed_calls && entry.open_flags().write
            };
            if !stale.is_empty() || handles.iter().any(may_have_lost_writes) {
                let retention = file.outdated.retain();
                let ranges = stale.iter().filter_map(|key| table.get(*key));
                let ranges = ranges.flat_map(|it: StaleRanges| it.ranges).map(Some);
                file.outdated.add_unknown(ranges.map(convert::range_from).collect());
                let marks = Vec::from_iter(stale.into_iter().map(|key| Mark(table.clone(), key)));
                services.page_cache.invalidate_marked(file, Range::ALL, (marks, retention));
            }
            services.dispatcher.keep_promise(file);
            if file.lock().read_writers > 0 {
                self.load_extents_later(file);
            }
        }
        for (fh, entry) in handles {
            let resumed = match &file {
                Ok(_) => self.content.opener.resume(*fh, entry).await,
                Err(error) => Err(error.clone()),
            };
            resumed.unwrap_or_else(|error| self.fail(*fh, ino, &error));
        }
    }

    /// The cache may lack mapped pages. Without extents, any remote change would conflict with them.
    fn load_extents_later(&self, file: &Arc<File>) {
        let (content, file) = (Arc::clone(&self.content), Arc::clone(file));
        dfs_threads::spawn_on(&self.content.services.client.runtime, async move {
            let (versions, view) = (&content.services.versions, file.view());
            if let Err(error) = versions.load_extents(&file, &view, Range::ALL).await {
                tracing::debug!(ino = %file.ino, %error, "cannot load the extents");
            }
        });
    }

    /// Moves a file to its current version, even if the server refuses its content. The kernel would
    /// otherwise get an outdated size or none, and end reads there without asking.
    async fn revalidate(&self, ino: Ino) -> Result<Arc<File>> {
        let services = &self.content.services;
        let refusal = match self.content.revalidator.current(&system(), ino, true, 0).await {
            Ok(file) => return Ok(file),
            Err(error) => error,
        };
        let file = services.files.find(ino).ok_or(refusal)?;
        let first_version = services.client.session.first_version();
        let attr = services.client.attr(ino).await?;
        let update = Update { attr, page: None, data: None, first_version, bytes_max: None };
        services.versions.adopt(&file, update).await?;
        Ok(file)
    }

    fn fail(&self, fh: u64, ino: Ino, error: &FsError) {
        tracing::warn!(%ino, %error, "an open file fails after the restart");
        self.content.services.client.table().record_loss_of_handle(fh, Loss::Everything);
        if let Ok(handle) = self.content.services.files.handles.get(fh) {
            handle.is_stale.store(true, Ordering::Relaxed);
        }
    }
}

/// Adds a file with unsaved work to the table. Work from before a reboot gets no lease.
fn adopt(content: &Content, work: &Unsaved) -> Result<Option<Arc<File>>> {
    let (services, owner) = (&content.services, &work.header.owner);
    let Some(working) = services.cache.get(work.header.ino)? else { return Ok(None) };
    let file = Arc::new(File::new(working, Some(owner.fence)));
    services.files.insert(Arc::clone(&file));
    let staged = services.client.table().get(Kind::Staged.of(file.ino.0));
    let staged = staged.map_or(Ok(SetAttr::default()), |it| convert::set_attr_from(Some(it)))?;
    let mut state = file.lock();
    (state.origin, state.writer) = (Origin { uid: owner.uid, position: 0 }, owner.uid);
    (state.staged, state.shared_staged, state.pages) = (staged, staged, Pages::Mixed);
    // Its quotas are unknown.
    state.bytes_max = Some(0);
    if work.same_boot {
        let (grant, fence) = (GrantId(owner.fence.0), owner.fence);
        let held = HeldLease { grant, fence, hold: LEASE_HOLD_MIN };
        state.unsure = true;
        services.dispatcher.step_locked(&file, &mut state, Event::Rescued(held));
    }
    drop(state);
    Ok(Some(file))
}
