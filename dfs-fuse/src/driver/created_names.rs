//! Keeps a process that has lost an exclusive creation away from the winner's file (P4).
//!
//! The creation has returned, so the process takes the name for its own. After the error of a later
//! call, `gzip` removes that name, and `git` renames it. Those are new calls, which no fence cancels.

use crate::process::task_status;
use dfs_client::vfs::{Found, Vfs};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The latest creations that are known. Far fewer can be unconfirmed.
const RECENT_MAX: usize = 16 * 1024;
/// The threads whose process is known.
const THREADS_MAX: usize = 256;
/// How long a process may take to clean up. After that, it means the file that has the name.
const CLEANUP: Duration = Duration::from_secs(10);

/// A directory and a name in it.
type Location = (Ino, Vec<u8>);

#[derive(Clone)]
struct Creation {
    process: u32,
    location: Location,
    ino: Ino,
    first_refused: Option<Instant>,
}

#[derive(Default)]
struct State {
    recent: VecDeque<Creation>,
    lost: Vec<Creation>,
    /// The number of lost creations when `recent` was last searched for them.
    losses_seen: u64,
    processes: HashMap<u32, u32>,
}

/// What the guard needs to know about the file system.
pub(super) trait Namespace {
    /// The inode that has a name.
    async fn find(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<Option<Ino>>;

    /// The root of the mount.
    fn root(&self) -> Ino;

    /// Calls `read` with the inodes whose creation was refused.
    fn with_lost_inodes(&self, read: impl FnOnce(&BTreeSet<Ino>));

    /// How many such inodes there have been. Only the latest are kept.
    fn lost_inode_count(&self) -> u64;
}

impl Namespace for Vfs {
    async fn find(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<Option<Ino>> {
        Ok(match self.lookup(creds, dir, name).await? {
            Found::Entry(entry) => Some(entry.attr.ino),
            Found::Absent { .. } => None,
        })
    }

    fn root(&self) -> Ino {
        Vfs::root(self)
    }

    fn with_lost_inodes(&self, read: impl FnOnce(&BTreeSet<Ino>)) {
        Vfs::with_lost_inodes(self, read);
    }

    fn lost_inode_count(&self) -> u64 {
        Vfs::lost_inode_count(self)
    }
}

/// The creations of a mount.
pub(super) struct CreatedNames<N = Vfs> {
    vfs: Arc<N>,
    state: Mutex<State>,
}

impl<N: Namespace> CreatedNames<N> {
    pub(super) fn new(vfs: Arc<N>) -> CreatedNames<N> {
        CreatedNames { vfs, state: Mutex::default() }
    }

    /// Records that thread `tid`, which still waits for the reply, has created `ino`.
    pub(super) fn add(&self, tid: u32, location: Location, ino: Ino) {
        let mut state = self.lock();
        if state.processes.len() >= THREADS_MAX {
            state.processes.clear();
        }
        let process = *state.processes.entry(tid).or_insert_with(|| task_status::process(tid));
        state.lost.retain(|lost| lost.process != process || lost.location != location);
        if state.recent.len() >= RECENT_MAX {
            state.recent.pop_front();
        }
        state.recent.push_back(Creation { process, location, ino, first_refused: None });
        // Its refusal may have overtaken this call.
        self.vfs.with_lost_inodes(|inodes| {
            if inodes.contains(&ino) {
                state.losses_seen = 0;
            }
        });
    }

    /// Fails with `Io` if the process of `tid` is about to remove, replace or rename the winner of a
    /// creation that it has lost, or something inside that which it has not created.
    pub(super) async fn check(
        &self,
        tid: u32,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
    ) -> Result<()> {
        for lost in self.lost_by(tid) {
            if Box::pin(self.concerns_winner(&lost, creds, dir, name)).await? {
                for same in self.lock().lost.iter_mut().filter(|it| it.ino == lost.ino) {
                    same.first_refused.get_or_insert_with(Instant::now);
                }
                return Err(FsError::new(Code::Io, "another client has created this name first"));
            }
        }
        Ok(())
    }

    fn lost_by(&self, tid: u32) -> Vec<Creation> {
        let mut state = self.lock();
        if state.lost.is_empty() {
            return Vec::new();
        }
        state.lost.retain(|it| it.process == 0 || task_status::read(it.process).is_some());
        let process = task_status::process(tid);
        state.lost.iter().filter(|it| it.process == process).cloned().collect()
    }

    async fn concerns_winner(
        &self,
        lost: &Creation,
        creds: &Credentials,
        mut dir: Ino,
        name: &[u8],
    ) -> Result<bool> {
        // After an error it is unknown whose file this is, so the call must not proceed.
        let find = async |dir, name| match self.vfs.find(creds, dir, name).await {
            // The directory is gone or closed, so no path leads to the winner.
            Err(e) if matches!(e.code, Code::Stale | Code::NotFound | Code::AccessDenied) => {
                Ok(None)
            }
            found => found,
        };
        let (lost_dir, lost_name) = (lost.location.0, &lost.location.1[..]);
        // A creation that was refused for space succeeds later.
        let Some(winner) = find(lost_dir, lost_name).await?.filter(|ino| *ino != lost.ino) else {
            return Ok(false);
        };
        if (dir, name) == (lost_dir, lost_name) {
            return Ok(true);
        }
        // What the process has created there since is its own.
        let Some(target) = find(dir, name).await? else { return Ok(false) };
        if self.lock().recent.iter().any(|it| (it.ino, it.process) == (target, lost.process)) {
            return Ok(false);
        }
        while ![winner, lost_dir, self.vfs.root()].contains(&dir) {
            let Some(parent) = find(dir, b"..").await?.filter(|it| *it != dir) else { break };
            dir = parent;
        }
        Ok(dir == winner)
    }

    /// The state, with `lost` up to date.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let State { recent, lost, losses_seen, .. } = &mut *state;
        let count = self.vfs.lost_inode_count();
        if std::mem::replace(losses_seen, count) != count {
            self.vfs.with_lost_inodes(|inodes| {
                lost.extend(recent.iter().filter(|it| inodes.contains(&it.ino)).cloned());
                recent.retain(|it| !inodes.contains(&it.ino));
            });
        }
        lost.retain(|it| it.first_refused.is_none_or(|at| at.elapsed() < CLEANUP));
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINE: Ino = Ino(10);
    const WINNER: Ino = Ino(11);

    /// A root directory whose only name is "lock".
    struct Directory {
        lock: Mutex<Result<Option<Ino>>>,
        lost: Mutex<BTreeSet<Ino>>,
    }

    impl Namespace for Directory {
        async fn find(&self, _: &Credentials, _: Ino, name: &[u8]) -> Result<Option<Ino>> {
            if name == b"lock" { self.lock.lock().clone() } else { Ok(None) }
        }

        fn root(&self) -> Ino {
            Ino::ROOT
        }

        fn with_lost_inodes(&self, read: impl FnOnce(&BTreeSet<Ino>)) {
            read(&self.lost.lock());
        }

        fn lost_inode_count(&self) -> u64 {
            self.lost.lock().len() as u64
        }
    }

    fn guard() -> CreatedNames<Directory> {
        let lock = Mutex::new(Ok(Some(WINNER)));
        CreatedNames::new(Arc::new(Directory { lock, lost: Mutex::default() }))
    }

    fn create(guard: &CreatedNames<Directory>, process: u32, ino: Ino) {
        guard.add(process, (Ino::ROOT, b"lock".to_vec()), ino);
    }

    fn refuse(guard: &CreatedNames<Directory>) {
        guard.vfs.lost.lock().insert(MINE);
    }

    async fn remove(guard: &CreatedNames<Directory>, process: u32) -> Option<Code> {
        let checked = guard.check(process, &Credentials::root(), Ino::ROOT, b"lock").await;
        checked.err().map(|error| error.code)
    }

    #[tokio::test]
    async fn regression_removal_does_not_proceed_after_a_failed_lookup() {
        let (guard, own) = (guard(), std::process::id());
        create(&guard, own, MINE);
        refuse(&guard);
        *guard.vfs.lock.lock() = Err(FsError::new(Code::Unavailable, "timeout"));
        assert_eq!(remove(&guard, own).await, Some(Code::Unavailable));
        *guard.vfs.lock.lock() = Ok(None);
        assert_eq!(remove(&guard, own).await, None);
    }

    #[tokio::test]
    async fn regression_only_a_creation_by_the_loser_itself_ends_the_guard() {
        let (guard, own, other) = (guard(), std::process::id(), u32::MAX);
        create(&guard, own, MINE);
        refuse(&guard);
        create(&guard, other, WINNER);
        assert_eq!(remove(&guard, own).await, Some(Code::Io));
        assert_eq!(remove(&guard, other).await, None);
        create(&guard, own, WINNER);
        assert_eq!(remove(&guard, own).await, None);
    }

    #[tokio::test]
    async fn regression_refusal_that_precedes_the_record_of_its_creation_counts() {
        let (guard, own) = (guard(), std::process::id());
        refuse(&guard);
        create(&guard, own, MINE);
        assert_eq!(remove(&guard, own).await, Some(Code::Io));
    }
}
