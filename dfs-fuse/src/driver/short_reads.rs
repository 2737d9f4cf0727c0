//! Makes reads end where a changing file ends (`docs/internals/design/kernel.md`).
//!
//! The kernel pads a short READ reply with zeros. It takes the end of the reply as the new size
//! only if no attributes have changed since the request, so the zeros can lie below its size. Such
//! a reply therefore waits until the kernel has the smaller size.
//!
//! The kernel also zeroes the rest of the last page when it adopts a size, even while a program
//! copies from that page. So that page is dropped first, and the reads of the file pause meanwhile.
//!
//! A read stops at the kernel's size, and the kernel ignores a larger one in a reply that races with
//! an invalidation. While a file grows, the reply to a reader therefore waits for a probe.

use super::call::Call;
use super::size_probe::Probes;
use crate::attr::IdMap;
use crate::notifier::Notifier;
use crate::process::task_status;
use dfs_client::interrupt;
use dfs_client::vfs::{Entry, SizeGuard, Vfs};
use dfs_core::attr::{Attr, Kind};
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use fuser::ReplyEntry;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

/// The limit of each wait for the kernel, which may need a lock whose holder waits for the read.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The interval at which the state of the replay thread is read.
const THREAD_POLL: Duration = Duration::from_millis(1);

/// The ranges of the reads that wait for the end of a pause. Their pages are locked.
type HeldReads = watch::Sender<Vec<Range>>;

/// Serves the reads for the page cache of one mount.
pub(super) struct ShortReads {
    vfs: Arc<Vfs>,
    numbers: IdMap,
    notifier: Arc<Notifier>,
    probes: Arc<Probes>,
    paused: Mutex<HashMap<Ino, HeldReads>>,
    /// The task that waits for the replay thread to apply its last attributes.
    replay: Mutex<Option<AbortHandle>>,
    has_warned: AtomicBool,
}

/// Holds back the reads of a file until it is dropped.
struct Pause {
    reads: Arc<ShortReads>,
    ino: Ino,
    held: watch::Receiver<Vec<Range>>,
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.reads.paused.lock().remove(&self.ino);
    }
}

/// The next step of a request.
enum Step {
    Reply,
    /// Waits for the end of another request's pause.
    Wait(watch::Receiver<Vec<Range>>),
    Pause(Pause),
}

/// Keeps the size of a file until the kernel has applied a reply.
pub(super) struct StableSize(Pause, SizeGuard);

impl ShortReads {
    pub(super) fn new(
        vfs: Arc<Vfs>,
        numbers: IdMap,
        notifier: Arc<Notifier>,
        mountpoint: PathBuf,
    ) -> Arc<ShortReads> {
        // An earlier daemon may have given the kernel any size for the files that it had open.
        let inherited = vfs.client().hooks().map(|hooks| hooks.open_files()).unwrap_or_default();
        inherited.into_iter().for_each(|ino| numbers.sizes().raise(ino, u64::MAX));
        let probes = Probes::new(mountpoint, numbers.clone(), notifier.clone());
        let (paused, replay, has_warned) = Default::default();
        Arc::new(ShortReads { vfs, numbers, notifier, probes, paused, replay, has_warned })
    }

    /// Like [`Vfs::read_pages`], but returns only when the kernel will not show the padding.
    pub(super) async fn read(
        self: Arc<Self>,
        ino: Ino,
        fh: u64,
        off: u64,
        len: u32,
    ) -> Result<Vec<u8>> {
        let (range, mut deadline) = (Range::of_len(off, len.into()), None);
        let shows_padding = |data: &[u8]| {
            let end = off + data.len() as u64;
            end < range.end && end < self.numbers.sizes().max(ino)
        };
        let mut data = self.vfs.read_pages(fh, off, len).await?;
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            match self.next_step(ino, range, || shows_padding(&data)) {
                Step::Reply => break,
                Step::Wait(held) => wait_for_end(held).await?,
                Step::Pause(pause) => Box::pin(self.shrink(pause, fh)).await?,
            }
            deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            if shows_padding(&data) {
                // The file may have grown again.
                data = Box::pin(self.vfs.read_pages(fh, off, len)).await?;
            }
        }
        Ok(data)
    }

    /// Joins the pause of a file with a request that has locked `pages`, or starts one if needed.
    fn next_step(self: &Arc<Self>, ino: Ino, pages: Range, pauses: impl FnOnce() -> bool) -> Step {
        let mut paused = self.paused.lock();
        if let Some(held) = paused.get(&ino) {
            held.send_modify(|ranges| ranges.push(pages));
            return Step::Wait(held.subscribe());
        }
        if !pauses() {
            return Step::Reply;
        }
        let (sender, held) = watch::channel(vec![pages]);
        paused.insert(ino, sender);
        Step::Pause(Pause { reads: self.clone(), ino, held })
    }

    /// Lowers the kernel's size to that of the file. Errors: those of getting the file's size.
    async fn shrink(&self, mut pause: Pause, fh: u64) -> Result<()> {
        let (ino, sizes) = (pause.ino, self.numbers.sizes());
        sizes.begin_observation(ino);
        let size = self.vfs.size_for_pages(ino, fh).await?;
        if size >= sizes.max(ino) {
            return Ok(());
        }
        let observed = async {
            timeout(WAIT_MAX, self.drop_last_page(&mut pause, size)).await??;
            let guard = self.vfs.limit_size(ino, size);
            self.probes.set_size(ino, size, 0..=size, WAIT_MAX, guard).await
        };
        self.record(ino, size, observed.await);
        Ok(())
    }

    /// Returns when the kernel's size is at least the one in `attr`, unless the file has shrunk.
    pub(super) async fn extend(self: &Arc<Self>, attr: &Attr) -> Result<()> {
        let (ino, sizes) = (attr.ino, self.numbers.sizes());
        while !sizes.has_reached(ino, attr.size) {
            match self.next_step(ino, Range::new(0, 0), || true) {
                Step::Wait(held) => wait_for_end(held).await?,
                _pause => {
                    sizes.begin_observation(ino);
                    let guard = self.vfs.limit_size(ino, u64::MAX);
                    if let Some(size) = guard.size() {
                        let set = self.probes.set_size(ino, size, size..=u64::MAX, WAIT_MAX, guard);
                        self.record(ino, size, set.await);
                    }
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records the result of a probe for `size`. A failed one is not repeated, because the kernel
    /// almost always takes the size from the next reply.
    fn record(&self, ino: Ino, size: u64, observed: io::Result<u64>) {
        if let Err(error) = &observed
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(inode = %ino, %error, "cannot give the kernel the size of a changed \
                file through the mount point; a concurrent read may return zeros or end early");
        }
        self.numbers.sizes().observed(ino, observed.unwrap_or(size));
    }

    /// Returns when no program can read the page in which the file ends: it is dropped, or one of
    /// the held reads has locked it.
    async fn drop_last_page(&self, pause: &mut Pause, size: u64) -> io::Result<()> {
        let end = Range::of_len(size, 1);
        let is_locked = |held: &Vec<Range>| held.iter().any(|pages| pages.covers(end));
        if size.is_multiple_of(rustix::param::page_size() as u64) || is_locked(&pause.held.borrow())
        {
            return Ok(());
        }
        let (done, dropped) = oneshot::channel();
        self.notifier.forget_pages_unqueued(pause.ino, end, move || _ = done.send(()))?;
        tokio::select! {
            _ = dropped => {}
            _ = pause.held.wait_for(is_locked) => {}
        }
        Ok(())
    }

    /// The attributes for a SETATTR of the replay thread. That reply must not change the size of
    /// an open file, because the kernel would zero the difference under its readers. The kernel
    /// even applies an outdated reply, so the size stays until [`release`](Self::release).
    pub(super) async fn stable_entry(
        self: &Arc<Self>,
        ino: Ino,
    ) -> Result<(Entry, Option<StableSize>)> {
        // The thread has finished its previous call.
        self.replay.lock().take().inspect(AbortHandle::abort);
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let entry = self.vfs.getattr(ino, None).await?;
            if entry.attr.kind != Kind::File || Instant::now() > deadline {
                return Ok((entry, None));
            }
            match self.next_step(ino, Range::new(0, 0), || true) {
                Step::Pause(pause) => {
                    if let Some(stable) = self.stabilize(pause, &entry.attr).await {
                        return Ok((entry, Some(stable)));
                    }
                }
                Step::Wait(held) => wait_for_end(held).await?,
                Step::Reply => {}
            }
            tokio::task::yield_now().await;
        }
    }

    /// Keeps the size in `attr`, and gives it to the kernel. `None` if it is already outdated.
    async fn stabilize(&self, pause: Pause, attr: &Attr) -> Option<StableSize> {
        let (guard, ino, size) = (self.vfs.keep_size(attr)?, attr.ino, attr.size);
        // A later open waits for the guard.
        if self.vfs.client().is_open(ino) {
            self.numbers.sizes().begin_observation(ino);
            let truncation = self.vfs.limit_size(ino, size);
            let set = self.probes.set_size(ino, size, size..=size, WAIT_MAX, truncation);
            self.record(ino, size, set.await);
        }
        Some(StableSize(pause, guard))
    }

    /// Lets the size change again once thread `tid` has applied the reply that has just woken it.
    pub(super) fn release(&self, StableSize(pause, guard): StableSize, tid: u32) {
        let leaves = move |states: &'static str| async move {
            while task_status::state(tid).is_some_and(|state| states.contains(state)) {
                sleep(THREAD_POLL).await;
            }
        };
        let task = dfs_threads::spawn(timeout(WAIT_MAX, async move {
            // It sets the size before it sleeps, and may then wait for the pages of held reads.
            leaves("R").await;
            drop(pause);
            leaves("RD").await;
            drop(guard);
        }));
        *self.replay.lock() = Some(task.abort_handle());
    }
}

async fn wait_for_end(mut pause: watch::Receiver<Vec<Range>>) -> Result<()> {
    interrupt::wait(async { while pause.changed().await.is_ok() {} }).await
}

/// Answers the lookup of a size probe. Returns the reply of any other lookup.
pub(super) fn lookup(call: &Call<'_>, name: &OsStr, reply: ReplyEntry) -> Option<ReplyEntry> {
    let driver = call.driver;
    let reads = driver.short_reads.as_ref().filter(|_| call.ino == driver.vfs.root());
    let found = reads.and_then(|reads| Some((reads, reads.probes.find(name)?)));
    let is_daemon = || call.ids().0 == nix::unistd::geteuid().as_raw();
    let Some((reads, probe)) = found.filter(|_| is_daemon()) else { return Some(reply) };
    let count = || driver.known.iter().for_each(|known| known.add_reference(probe.ino));
    reads.probes.answer(&probe, count, reply);
    None
}
