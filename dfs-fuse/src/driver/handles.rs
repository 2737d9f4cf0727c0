//! Opening, flushing and closing files.

use super::call::Call;
use super::locks::Owners;
use super::passthrough::{self, OpenReply};
use super::resent::Admission;
use super::{flags, replayed};
use dfs_client::vfs::{Opened, Vfs};
use dfs_core::access::Privilege;
use dfs_core::{Code, Ino};
use fuser::{BackingId, FileHandle, FopenFlags, ReplyEmpty, ReplyOpen};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::sync::Arc;

impl OpenReply for ReplyOpen {
    fn register(&self, file: &File) -> io::Result<BackingId> {
        self.open_backing(file)
    }

    fn reply_without_backing(self, fh: FileHandle, flags: FopenFlags) {
        self.opened(fh, flags);
    }

    fn reply_with_backing(self, fh: FileHandle, flags: FopenFlags, id: &BackingId) {
        self.opened_passthrough(fh, flags, id);
    }
}

pub fn open(call: Call<'_>, bits: i32, reply: ReplyOpen) {
    if call.replay().is_some() {
        return replayed::open(reply);
    }
    let (vfs, ino, flags) = (call.vfs(), call.ino, flags::open(bits));
    let (answering, backings, op) = (call.vfs(), call.driver.backings.clone(), call.op);
    let (locks, times) = (call.driver.lock_owners.clone(), call.driver.relative_times.clone());
    let has_no_readers = || !vfs.client().is_open(ino);
    let emptied = (flags.truncate && has_no_readers()).then(|| call.driver.numbers.sizes().clone());
    let send_reply = move |reply, mut opened: Opened| {
        emptied.inspect(|sizes| sizes.emptied(ino));
        times.opened(ino);
        opened.flush |= locks.need_flush(ino);
        passthrough::send_reply(&answering, &backings, op, ino, reply, &opened);
    };
    let now = || vfs.open_now(call.kernel_creds().now()?, ino, flags).map(Ok);
    let Some(reply) = call.serve_now(reply, now, send_reply.clone()) else { return };
    let creds = call.exact_creds(&[Privilege::SetId]);
    let work = async move { vfs.open(&creds.for_inodes(&[ino]).await?, ino, flags).await };
    call.serve(reply, work, send_reply);
}

/// A descriptor was closed. Commits, then releases the process's locks (PROTOCOL 4.6: data written
/// under a lock is committed before the lock is released).
pub fn flush(call: Call<'_>, fh: u64, owner: u64, reply: ReplyEmpty) {
    let (vfs, ino) = (call.vfs(), call.ino);
    let all = call.driver.lock_owners.clone();
    all.closed(ino, fh, owner);
    let work = async move {
        let admitted = vfs.admit_close(fh).await;
        if admitted == Ok(true) {
            return close(&vfs, &all, ino, fh, owner).await;
        }
        all.begin_late_close(ino, owner);
        dfs_threads::spawn(async move {
            vfs.until_serving().await;
            if let Err(error) = close(&vfs, &all, ino, fh, owner).await {
                tracing::debug!(inode = %ino, %error, "a close has failed after the takeover");
            }
            all.end_late_close(ino, owner);
        });
        admitted.map(drop)
    };
    call.admitted(Admission::ByWork).serve(reply, work, |reply, ()| reply.ok());
}

async fn close(
    vfs: &Arc<Vfs>,
    all: &Owners,
    ino: Ino,
    fh: u64,
    owner: u64,
) -> dfs_core::Result<()> {
    let flushed = vfs.flush(fh).await;
    flushed.and(release_locks(vfs, ino, owner).await.map(|()| all.unlocked(ino, fh)))
}

/// The last descriptor and mapping are gone, and with them the locks of the open file.
pub fn release(call: Call<'_>, fh: u64, reply: ReplyEmpty) {
    if fh == replayed::HANDLE {
        return reply.ok();
    }
    let (vfs, ino) = (call.vfs(), call.ino);
    let owners = call.driver.lock_owners.released(ino, fh);
    call.driver.backings.released(fh);
    call.driver.relative_times.released(ino);
    let mut released = None;
    let now = || Some(released.insert(vfs.release(fh)).clone()).filter(|_| owners.is_empty());
    let Some(reply) = call.serve_now(reply, now, |reply, ()| reply.ok()) else { return };
    let all = call.driver.lock_owners.clone();
    let work = async move {
        let released = released.unwrap_or_else(|| vfs.release(fh));
        if !owners.is_empty() && !all.take_flushed(fh) && vfs.may_have_stores(ino) {
            // The kernel limits releases and page writes together, so the reply must not wait.
            owners.iter().for_each(|owner| all.begin_late_close(ino, *owner));
            dfs_threads::spawn(async move {
                release_unflushed(&vfs, &all, ino, fh, owners.clone()).await;
                owners.iter().for_each(|owner| all.end_late_close(ino, *owner));
            });
            return released;
        }
        released.and(release_owners(&vfs, &all, ino, fh, owners).await)
    };
    call.serve(reply, work, |reply, ()| reply.ok());
}

/// Releases the locks that end with a handle. Tries every owner, and returns the first error.
async fn release_owners(
    vfs: &Arc<Vfs>,
    all: &Owners,
    ino: Ino,
    fh: u64,
    owners: BTreeSet<u64>,
) -> dfs_core::Result<()> {
    let mut released = Ok(());
    for owner in owners {
        released = released.and(release_locks(vfs, ino, owner).await);
    }
    released.map(|()| all.unlocked(ino, fh))
}

/// Releases the locks of the handles that an earlier daemon has closed.
pub(super) async fn release_inherited_locks(vfs: Arc<Vfs>, all: Arc<Owners>) {
    for (ino, fh) in all.handles() {
        if vfs.may_lock(fh).is_err_and(|error| error.code == Code::BadHandle) {
            release_unflushed(&vfs, &all, ino, fh, all.released(ino, fh)).await;
        }
    }
}

/// Like [`release_owners`], if the kernel may still have mapped stores from under those locks.
async fn release_unflushed(vfs: &Arc<Vfs>, all: &Owners, ino: Ino, fh: u64, owners: BTreeSet<u64>) {
    for owner in &owners {
        vfs.write_back_locked(ino, *owner).await;
    }
    if let Err(error) = release_owners(vfs, all, ino, fh, owners).await {
        tracing::warn!(inode = %ino, %error, "cannot release the locks of a closed file");
    }
}

/// Releases the locks of an owner. A killed process closes its files with the signal pending, so an
/// interrupted attempt is retried in the background.
async fn release_locks(vfs: &Arc<Vfs>, ino: Ino, owner: u64) -> dfs_core::Result<()> {
    let released = vfs.release_locks(ino, owner).await;
    if released.as_ref().is_err_and(|error| error.code == Code::Interrupted) {
        let vfs = vfs.clone();
        dfs_threads::spawn(async move {
            if let Err(error) = vfs.release_locks(ino, owner).await {
                tracing::warn!(inode = %ino, %error, "cannot release the locks of a killed process");
            }
        });
    }
    released
}

pub fn fsync(call: Call<'_>, fh: u64, reply: ReplyEmpty) {
    let vfs = call.vfs();
    let work = async move { vfs.fsync(fh).await };
    call.serve(reply, work, |reply, ()| reply.ok());
}

/// The kernel sends this only on some kinds of mounts.
pub fn syncfs(call: Call<'_>, reply: ReplyEmpty) {
    let vfs = call.vfs();
    let work = async move { vfs.syncfs().await };
    call.serve(reply, work, |reply, ()| reply.ok());
}
