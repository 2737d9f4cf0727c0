//! Record locks, and flock(2) as a whole-file lock (PROTOCOL 5.4).
//!
//! A lock belongs to a process or, with flock(2) and `F_OFD_SETLK`, to an open file. Process locks
//! end when the process closes any descriptor (FLUSH), and open-file locks when the file is
//! released (RELEASE). RELEASE names the owner only for flock, so this module records which owners
//! locked through which handle.
//!
//! The kernel identifies an open file by its address, which may be reused before the release has
//! reached the server. This module uses the unique handle number instead.
//!
//! A small file that was never locked here is opened for reading without FLUSH. Locks taken through
//! such a handle end with its last descriptor (`docs/internals/design/kernel.md`).

use super::call::Call;
use super::lock_call;
use dfs_client::handover::{self, Key, Table};
use dfs_client::interrupt;
use dfs_client::vfs::{RecordLock, Vfs};
use dfs_core::lock::Kind;
use dfs_core::{Code, FsError, Ino};
use fuser::{ReplyEmpty, ReplyLock};
use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use tokio::sync::watch;

/// Last byte of a lock that goes to the end of the file, as the kernel writes it.
pub const TO_THE_END: u64 = i64::MAX as u64;

/// Minimum number of inodes remembered as locked; the maximum is twice that.
const REMEMBERED: usize = 1 << 16;

/// The lock owners of each handle. The handover table lists one from before its first request until
/// its locks are released.
#[derive(Debug, Default)]
pub struct Owners(Mutex<OwnerTable>, Table, LateCloses);

/// The inodes and owners of the closes that have returned, and await a takeover or a write-back.
type LateCloses = watch::Sender<Vec<(Ino, u64)>>;

#[derive(Debug, Default)]
struct OwnerTable {
    /// Owners that locked an inode through a handle and have not closed it. An owner that remains
    /// at release is the open file itself, or a process that closed without FLUSH.
    through: BTreeMap<(Ino, u64), BTreeSet<u64>>,
    /// Those of the handles for which the kernel has sent FLUSH, and so writes mapped stores back.
    flushed: BTreeSet<u64>,
    inodes: LockedInodes,
}

/// The inodes locked on this mount: at least the last [`REMEMBERED`].
#[derive(Debug, Default)]
struct LockedInodes {
    recent: HashSet<Ino>,
    older: HashSet<Ino>,
}

impl LockedInodes {
    fn insert(&mut self, ino: Ino) {
        if self.recent.len() == REMEMBERED && !self.recent.contains(&ino) {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(ino);
    }

    fn contains(&self, ino: Ino) -> bool {
        self.recent.contains(&ino) || self.older.contains(&ino)
    }
}

impl Owners {
    /// The owners that the handover table lists. Their last requests may have been granted.
    pub(super) fn inherited(vfs: &Vfs) -> Owners {
        let owners = Owners(Mutex::default(), vfs.client().table().clone(), LateCloses::default());
        for (Key(_, fh, owner), ino) in owners.1.all::<u64>(handover::Kind::LockOwner) {
            owners.record(Ino(ino), fh, owner);
            for (owner, kind) in [(owner, Kind::Process), (fh, Kind::OpenFile), (fh, Kind::Flock)] {
                let lock = RecordLock { owner, kind, pid: 0, exclusive: false, start: 0, end: 0 };
                vfs.client().locks.doubt(Ino(ino), &lock);
            }
        }
        owners
    }

    /// The inodes and handles through which locks were requested.
    pub(super) fn handles(&self) -> Vec<(Ino, u64)> {
        self.0.lock().through.keys().copied().collect()
    }

    /// Removes from the handover table those of a handle's owners that have released their locks.
    pub(super) fn unlocked(&self, ino: Ino, fh: u64) {
        if !self.1.is_enabled() {
            return;
        }
        let all = self.0.lock();
        let is_current = |owner| all.through.get(&(ino, fh)).is_some_and(|it| it.contains(&owner));
        let listed = self.1.keys(handover::Kind::LockOwner, fh).into_iter();
        listed.filter(|key| !is_current(key.2)).for_each(|key| self.1.remove(key));
    }

    /// `owner` asks for a lock on `ino` through `fh`.
    fn record(&self, ino: Ino, fh: u64, owner: u64) {
        let mut all = self.0.lock();
        all.through.entry((ino, fh)).or_default().insert(owner);
        all.inodes.insert(ino);
        self.1.put(Key(handover::Kind::LockOwner, fh, owner), || ino.0);
    }

    /// Whether the inode may have locks, so that every close must send FLUSH.
    pub fn need_flush(&self, ino: Ino) -> bool {
        self.0.lock().inodes.contains(ino)
    }

    /// The process `owner` closed a descriptor of `fh`, and so loses its locks.
    pub fn closed(&self, ino: Ino, fh: u64, owner: u64) {
        let mut all = self.0.lock();
        if let Some(owners) = all.through.get_mut(&(ino, fh)) {
            owners.remove(&owner);
            all.flushed.insert(fh);
        }
    }

    /// Whether a released handle with locks was closed with FLUSH.
    pub(super) fn take_flushed(&self, fh: u64) -> bool {
        self.0.lock().flushed.remove(&fh)
    }

    pub(super) fn begin_late_close(&self, ino: Ino, owner: u64) {
        self.2.send_modify(|all| all.push((ino, owner)));
    }

    pub(super) fn end_late_close(&self, ino: Ino, owner: u64) {
        self.2.send_modify(|all| {
            all.iter().position(|it| *it == (ino, owner)).map(|at| all.swap_remove(at));
        });
    }

    /// A late close would release a newer lock. The kernel also reuses the owner of a dead process.
    async fn after_late_closes(&self, ino: Ino, owner: u64) -> Result<(), FsError> {
        let mut all = self.2.subscribe();
        interrupt::wait(all.wait_for(|all| !all.contains(&(ino, owner)))).await.map(drop)
    }

    /// Returns the owners whose locks end with the release of `fh`, including the handle itself. A
    /// process that also locked the inode through another handle is excluded: it may have closed
    /// this one long ago, while a child kept it open.
    pub fn released(&self, ino: Ino, fh: u64) -> BTreeSet<u64> {
        let through = &mut self.0.lock().through;
        let Some(mut owners) = through.remove(&(ino, fh)) else { return BTreeSet::new() };
        for (_, elsewhere) in through.range((ino, 0)..=(ino, u64::MAX)) {
            owners.retain(|owner| !elsewhere.contains(owner));
        }
        owners.insert(fh);
        owners
    }
}

/// A lock request from the kernel.
#[derive(Clone, Copy)]
pub struct LockRequest {
    pub fh: u64,
    pub owner: u64,
    pub start: u64,
    pub end: u64,
    pub typ: i32,
    pub pid: u32,
}

impl LockRequest {
    fn record(self, kind: Kind) -> Result<RecordLock, FsError> {
        let exclusive = match self.typ {
            F_WRLCK => true,
            F_RDLCK | F_UNLCK => false,
            _ => return Err(Code::Invalid.into()),
        };
        let owner = match kind {
            Kind::OpenFile | Kind::Flock => self.fh,
            Kind::Process | Kind::Any => self.owner,
        };
        let LockRequest { pid, start, end, .. } = self;
        Ok(RecordLock { owner, kind, pid, exclusive, start, end })
    }
}

pub fn get(call: Call<'_>, request: LockRequest, reply: ReplyLock) {
    let (vfs, ino, tid) = (call.vfs(), call.ino, call.tid);
    let work = async move {
        let kind = lock_call::kind(tid).await;
        vfs.getlk(ino, &request.record(kind)?).await
    };
    call.serve(reply, work, |reply, holder| match holder {
        // The kernel treats an end past the largest offset as an error.
        Some(lock) => {
            let typ = if lock.exclusive { F_WRLCK } else { F_RDLCK };
            reply.locked(lock.start, lock.end.min(TO_THE_END), typ, lock.pid);
        }
        None => reply.locked(0, 0, F_UNLCK, 0),
    });
}

/// `kind`: the kind of the lock, if the request tells it.
pub fn set(
    call: Call<'_>,
    request: LockRequest,
    kind: Option<Kind>,
    wait: bool,
    reply: ReplyEmpty,
) {
    let (vfs, creds, ino, tid, fh) = (call.vfs(), call.creds(), call.ino, call.tid, request.fh);
    let unlock = request.typ == F_UNLCK;
    if !unlock {
        call.driver.lock_owners.record(ino, fh, request.owner);
    }
    let owners = call.driver.lock_owners.clone();
    let work = async move {
        if !unlock {
            owners.after_late_closes(ino, request.owner).await?;
            vfs.may_lock(fh)?;
        }
        let kind = match kind {
            Some(kind) => kind,
            None => lock_call::kind(tid).await,
        };
        let lock = request.record(kind)?;
        vfs.setlk(&creds.without_path_check().await?, ino, &lock, unlock, wait).await?;
        vfs.locked_through(fh, &lock);
        Ok(())
    };
    call.serve(reply, work, |reply, ()| reply.ok());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_that_did_not_close_are_released_with_the_handle() {
        let (owners, process, unheard) = (Owners::default(), 1, 2);
        owners.record(Ino(2), 7, process);
        owners.record(Ino(2), 7, unheard);
        owners.record(Ino(2), 8, process);
        owners.closed(Ino(2), 7, process);
        assert_eq!(owners.released(Ino(2), 7), BTreeSet::from([7, unheard]));
        assert_eq!(owners.released(Ino(2), 7), BTreeSet::new());
        assert_eq!(owners.released(Ino(2), 8), BTreeSet::from([8, process]));
    }

    #[test]
    fn owners_that_locked_through_another_handle_keep_their_locks() {
        let (owners, process) = (Owners::default(), 1);
        owners.record(Ino(2), 7, process);
        owners.record(Ino(2), 8, process);
        owners.record(Ino(3), 9, process);
        assert_eq!(owners.released(Ino(2), 7), BTreeSet::from([7]), "a child had it last");
        assert_eq!(owners.released(Ino(2), 8), BTreeSet::from([8, process]));
        assert_eq!(owners.released(Ino(3), 9), BTreeSet::from([9, process]));
    }

    #[test]
    fn owners_need_flush_of_inodes_that_were_locked_not_long_ago() {
        let owners = Owners::default();
        assert!(!owners.need_flush(Ino(2)));
        owners.record(Ino(2), 7, 1);
        owners.released(Ino(2), 7);
        assert!(owners.need_flush(Ino(2)) && !owners.need_flush(Ino(3)));
        let others = 3..REMEMBERED as u64 + 2;
        others.clone().for_each(|ino| owners.record(Ino(ino), 8, 1));
        owners.record(Ino(3), 8, 1);
        assert!(owners.need_flush(Ino(2)), "{REMEMBERED} inodes");
        owners.record(Ino(others.end), 8, 1);
        others.for_each(|ino| assert!(owners.need_flush(Ino(ino)), "{ino}"));
        let all = owners.0.lock();
        assert!(all.inodes.recent.len() + all.inodes.older.len() <= 2 * REMEMBERED);
    }

    #[test]
    fn lock_types_map_to_record_locks() {
        let request = |typ| {
            let request = LockRequest { fh: 7, owner: 1, start: 2, end: TO_THE_END, typ, pid: 3 };
            assert!(request.record(Kind::Process).is_ok_and(|lock| lock.owner == 1) || typ == 99);
            request.record(Kind::Flock)
        };
        assert!(request(F_WRLCK).unwrap().exclusive && request(F_WRLCK).unwrap().owner == 7);
        assert!(!request(F_RDLCK).unwrap().exclusive);
        assert!(!request(F_UNLCK).unwrap().exclusive);
        assert_eq!(request(99).unwrap_err().code, Code::Invalid);
    }

    #[test]
    fn latest_locked_inodes_are_remembered_in_bounded_space() {
        let (mut inodes, count) = (LockedInodes::default(), 10 * REMEMBERED as u64 + 1);
        (0..count).for_each(|number| inodes.insert(Ino(number)));
        assert!((count - REMEMBERED as u64..count).all(|number| inodes.contains(Ino(number))));
        assert!(inodes.recent.len() + inodes.older.len() <= 2 * REMEMBERED);
    }
}
