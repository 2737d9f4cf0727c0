//! Preallocated inode numbers, with which clients create files and directories locally before
//! telling the server, and the creation of such files (`docs/internals/design/delegated-directories.md`).

use crate::nameserver::committer::Work;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::op::MakeFile;
use crate::nameserver::{Caller, NameServer};
use dfs_core::grant::{self, Mode};
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result, SessionId, limits};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Unused preallocated inode numbers, each with the fence of its first write grant.
#[derive(Debug, Default)]
pub struct Reserved {
    of: HashMap<SessionId, Own>,
    /// The state of a mount whose daemon restarted, from the end of its old session to the start of
    /// the new one.
    left: Option<(Mount, Own)>,
}

/// The preallocation state of one session.
#[derive(Debug, Default)]
struct Own {
    numbers: BTreeMap<Ino, Fence>,
    /// Directories that stayed delegated to this mount's previous session until it ended, so no
    /// other client has observed that its unsent creations are missing.
    left_dirs: BTreeSet<Ino>,
}

/// Identity of a mount.
type Mount = [u8; 16];

impl Reserved {
    /// Assigns a number to a session. Beyond the limit, the oldest is dropped.
    pub fn add(&mut self, sid: SessionId, ino: Ino, fence: Fence) {
        let own = &mut self.of.entry(sid).or_default().numbers;
        own.insert(ino, fence);
        if own.len() > limits::RESERVED_PER_SESSION {
            own.pop_first();
        }
    }

    /// Consumes a number. Returns whether the session had it with this fence.
    pub fn take(&mut self, sid: SessionId, ino: Ino, fence: Fence) -> bool {
        let Some(Own { numbers, .. }) = self.of.get_mut(&sid) else { return false };
        let had = numbers.get(&ino) == Some(&fence);
        if had {
            numbers.remove(&ino);
        }
        had
    }

    /// Forgets a closed session.
    pub fn forget(&mut self, sid: SessionId) {
        self.of.remove(&sid);
    }

    /// Saves the state of a session whose daemon restarted. The new daemon may still send the old
    /// one's creations, particularly in `dirs`, which were delegated until the end.
    pub fn leave(&mut self, sid: SessionId, mount: Mount, dirs: impl IntoIterator<Item = Ino>) {
        let numbers = self.of.remove(&sid).unwrap_or_default().numbers;
        self.left = Some((mount, Own { numbers, left_dirs: dirs.into_iter().collect() }));
    }

    /// Whether this directory was delegated to the session's mount until its daemon restarted.
    fn was_left(&self, sid: SessionId, dir: Ino) -> bool {
        self.of.get(&sid).is_some_and(|own| own.left_dirs.contains(&dir))
    }

    /// Passes the saved state to a new session of the same mount.
    pub fn inherit(&mut self, sid: SessionId, mount: Mount) {
        if let Some((of, own)) = self.left.take()
            && of == mount
        {
            self.of.insert(sid, own);
        }
    }
}

/// A range of preallocated inode numbers and fences.
#[derive(Clone, Copy, Debug)]
pub struct PreallocatedRange {
    /// The first inode number.
    pub ino: Ino,
    /// The first fence.
    pub fence: Fence,
    /// The length of the range.
    pub count: u32,
}

impl NameServer {
    /// Preallocates numbers for up to `count` files.
    pub async fn reserve(
        self: &Arc<Self>,
        caller: &Caller,
        count: u32,
    ) -> Result<PreallocatedRange> {
        let count = count.clamp(1, limits::RESERVED_AT_ONCE);
        self.lock().sessions.check(caller.sid, caller.epoch, self.clock.now())?;
        let ino = Ino(self.commit_work(Work::Inos(count)).await?.number);
        let mut machines = self.lock();
        // The session may have ended meanwhile; its numbers would then leak.
        machines.sessions.check(caller.sid, caller.epoch, self.clock.now())?;
        let fence = Fence(machines.draw(count).0);
        for n in 0..u64::from(count) {
            machines.reserved.add(caller.sid, Ino(ino.0 + n), Fence(fence.0 + n));
        }
        Ok(PreallocatedRange { ino, fence, count })
    }

    /// Consumes a preallocated number for an inode that needs no grant. Fails with `Invalid` under
    /// root squash, or with `Fenced` if the number was not allocated to the session.
    pub(crate) fn use_number(&self, caller: &Caller, (ino, fence): (Ino, Fence)) -> Result<()> {
        self.check_made_ahead()?;
        // The owner of a number from a previous run is unknown. The inode is created only if the
        // number is unused.
        let given = self.was_given_before(GrantId(fence.0), fence) && ino < self.first_ino;
        if given || self.lock().reserved.take(caller.sid, ino, fence) {
            return Ok(());
        }
        Err(not_preallocated(caller.sid, ino))
    }

    fn check_made_ahead(&self) -> Result<()> {
        if !self.settings.root_squash {
            return Ok(());
        }
        let text = "deferred creation is not supported with root squash";
        Err(FsError::new(Code::Invalid, text))
    }

    /// Creates a file that the client already created locally, with its preallocated write grant.
    ///
    /// Fails as [`NameServer::make_received`], or with `Invalid` under root squash.
    pub async fn make_file(
        self: &Arc<Self>,
        caller: &Caller,
        guard: Guard,
        make: MakeFile,
        left_over: bool,
    ) -> Result<Applied> {
        self.check_made_ahead()?;
        self.make_received(caller, guard, make, left_over).await
    }

    /// Creates a file with a preallocated number, such as an upload through the path API.
    ///
    /// Fails as a create or a commit does, or with `Fenced` if the number was not allocated to the
    /// session or its grant is gone.
    pub async fn make_received(
        self: &Arc<Self>,
        caller: &Caller,
        guard: Guard,
        make: MakeFile,
        left_over: bool,
    ) -> Result<Applied> {
        let drawn = match self.grant_to_maker(caller, guard, left_over.then_some(make.dir)) {
            Ok(drawn) => drawn,
            // A retransmitted call has already used the number, and may have released the grant.
            Err(error) => return self.answered(caller)?.ok_or(error),
        };
        let mutation = Mutation { guards: vec![guard], ..Mutation::new(make) };
        let made = self.mutate(caller.clone(), mutation).await;
        if drawn && made.is_err() {
            // The inode number is still unused, so the client may retry with it.
            let mut machines = self.lock();
            let Guard { ino, grant: id, fence } = guard;
            let release = grant::Event::Release { session: caller.sid, ino, id, fence };
            machines.grant(self.clock.now(), release);
            machines.reserved.add(caller.sid, ino, fence);
        }
        made
    }

    /// Ensures that the creator has the new file's grant; true if the preallocated one was
    /// activated. `left_in` is the directory in which a previous daemon created the file.
    fn grant_to_maker(&self, caller: &Caller, guard: Guard, left_in: Option<Ino>) -> Result<bool> {
        if guard.ino < self.first_ino && !self.could_hold(caller, guard.ino, true)? {
            return Err(not_preallocated(caller.sid, guard.ino));
        }
        let now = self.clock.now();
        let mut machines = self.lock();
        machines.sessions.check(caller.sid, caller.epoch, now)?;
        if machines.has_grant(caller.sid, guard) {
            return Ok(false);
        }
        if machines.grants.count(caller.sid) >= limits::GRANTS_PER_SESSION {
            let text = format!("session {} has too many grants", caller.sid);
            return Err(FsError::new(Code::NoLocks, text));
        }
        // The owner of a number from a previous run is unknown. The file is created only if the
        // number is unused.
        let given = self.was_given_before(guard.grant, guard.fence) && guard.ino < self.first_ino;
        let left = |dir| given && machines.reserved.was_left(caller.sid, dir);
        if left_in.is_some_and(left) || machines.reserved.take(caller.sid, guard.ino, guard.fence) {
            let claim = grant::Reclaim {
                session: caller.sid,
                ino: guard.ino,
                id: guard.grant,
                fence: guard.fence,
                mode: Mode::Write,
                range: Range::ALL,
                min_hold: limits::LEASE_HOLD_MIN,
            };
            machines.grant(now, grant::Event::Reclaim(claim));
        }
        if machines.has_grant(caller.sid, guard) {
            return Ok(true);
        }
        Err(not_preallocated(caller.sid, guard.ino))
    }
}

fn not_preallocated(sid: SessionId, ino: Ino) -> FsError {
    FsError::new(Code::Fenced, format!("inode {ino} was not allocated to session {sid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_number_is_taken_once_and_by_its_session() {
        let (a, b, mut reserved) = (SessionId(1), SessionId(2), Reserved::default());
        reserved.add(a, Ino(7), Fence(70));
        assert!(!reserved.take(b, Ino(7), Fence(70)) && !reserved.take(a, Ino(7), Fence(71)));
        assert!(reserved.take(a, Ino(7), Fence(70)) && !reserved.take(a, Ino(7), Fence(70)));
        for n in 0..=limits::RESERVED_PER_SESSION as u64 {
            reserved.add(a, Ino(100 + n), Fence(n));
        }
        assert!(!reserved.take(a, Ino(100), Fence(0)), "the oldest is forgotten");
        reserved.leave(a, [7; 16], [Ino(5)]);
        assert!(!reserved.take(a, Ino(101), Fence(1)));
        reserved.inherit(b, [7; 16]);
        assert!(reserved.take(b, Ino(101), Fence(1)), "the same mount");
        assert!(reserved.was_left(b, Ino(5)) && !reserved.was_left(b, Ino(6)));
        reserved.leave(b, [7; 16], []);
        reserved.inherit(a, [8; 16]);
        assert!(!reserved.was_left(a, Ino(5)));
        assert!(!reserved.take(a, Ino(102), Fence(2)), "another one");
        reserved.add(a, Ino(7), Fence(70));
        reserved.forget(a);
        assert!(!reserved.take(a, Ino(7), Fence(70)));
    }
}
