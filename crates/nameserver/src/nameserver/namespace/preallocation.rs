//! Preallocates inode numbers, with which clients create files and directories locally before they
//! tell the server, and creates such files (`docs/internals/design/delegated-directories.md`).

use super::mutate::Mutator;
use super::reservations;
use crate::nameserver::Caller;
use crate::nameserver::committer::Work;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::op::MakeFile;
use dfs_core::access::Openers;
use dfs_core::grant::{self, Mode};
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result, SessionId, limits};
use std::sync::Arc;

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

impl Mutator {
    /// Preallocates numbers for up to `count` files.
    pub async fn reserve(&self, caller: &Caller, count: u32) -> Result<PreallocatedRange> {
        let count = count.clamp(1, limits::RESERVED_PER_REQUEST);
        self.state.lock().sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
        let ino = Ino(self.state.commit_work(Work::Inos(count)).await?.number);
        let fence = {
            let mut machines = self.state.lock();
            // The session may have ended meanwhile; its numbers would then leak.
            machines.sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
            let fence = Fence(machines.allocate_seq(count).0);
            for n in 0..u64::from(count) {
                machines.reserved.add(caller.sid, Ino(ino.0 + n), Fence(fence.0 + n));
            }
            fence
        };
        if caller.who.openers != Openers::Anybody && !caller.is_ephemeral {
            reservations::record(&self.state, caller.sid, (ino, fence), count).await?;
        }
        Ok(PreallocatedRange { ino, fence, count })
    }

    /// Consumes a preallocated number for an inode that needs no grant. Fails with `Fenced` if the
    /// number was not allocated to the session.
    pub(super) fn use_number(&self, caller: &Caller, (ino, fence): (Ino, Fence)) -> Result<()> {
        // The numbers that a previous run gave to a trusted client are not recorded. The inode is
        // created only if the number is unused.
        let given = caller.who.openers == Openers::Anybody
            && self.state.is_from_previous_run(GrantId(fence.0), fence)
            && ino < self.state.first_ino;
        if given || self.state.lock().reserved.take(caller.sid, ino, fence) {
            return Ok(());
        }
        Err(not_preallocated(caller.sid, ino))
    }

    /// Creates a file with a preallocated number and write grant: a deferred create of a client,
    /// or an upload through the path API.
    ///
    /// Fails as a create or a commit does, or with `Fenced` if the number was not allocated to the
    /// session or its grant is gone.
    pub async fn make_file(
        self: &Arc<Self>,
        caller: &Caller,
        guard: Guard,
        make: MakeFile,
        left_over: bool,
    ) -> Result<Applied> {
        if guard.ino < self.state.first_ino
            && let Some(applied) = self.stored_reply(caller)?
        {
            // A retransmission from before the restart must not renew the grant.
            return Ok(applied);
        }
        let drawn = match self.grant_to_creator(caller, guard, left_over.then_some(make.dir)) {
            Ok(drawn) => drawn,
            // A retransmitted call has already used the number, and may have released the grant.
            Err(error) => return self.stored_reply(caller)?.ok_or(error),
        };
        let mutation = Mutation { guards: vec![guard], ..Mutation::new(make) };
        let made = self.mutate(caller.clone(), mutation).await;
        if made.is_ok() && guard.ino < self.state.first_ino {
            // Reclaiming its grant has left a restored number reserved.
            self.state.lock().reserved.remove(caller.sid, guard.ino);
        } else if drawn && made.is_err() {
            // The inode number is still unused, so the client may retry with it.
            let mut machines = self.state.lock();
            let Guard { ino, grant: id, fence } = guard;
            let release = grant::Event::Release { session: caller.sid, ino, id, fence };
            machines.grant(self.state.clock.now(), release);
            machines.reserved.add(caller.sid, ino, fence);
        }
        made
    }

    /// Ensures that the creator has the new file's grant; true if the preallocated one was
    /// activated. `left_in` is the directory in which a previous daemon created the file.
    fn grant_to_creator(
        &self,
        caller: &Caller,
        guard: Guard,
        left_in: Option<Ino>,
    ) -> Result<bool> {
        if guard.ino < self.state.first_ino && !self.access.could_hold(caller, guard.ino, true)? {
            return Err(not_preallocated(caller.sid, guard.ino));
        }
        let now = self.state.clock.now();
        let mut machines = self.state.lock();
        machines.sessions.check(caller.sid, caller.epoch, now)?;
        if machines.has_grant(caller.sid, guard) {
            return Ok(false);
        }
        if machines.grants.count(caller.sid) >= limits::GRANTS_PER_SESSION {
            fail!(NoLocks, "session {} has too many grants", caller.sid);
        }
        // `could_hold` has checked a number from a previous run. The file is created only if the
        // number is unused.
        let given = self.state.is_from_previous_run(guard.grant, guard.fence)
            && guard.ino < self.state.first_ino;
        let is_unclaimed = match left_in {
            Some(dir) => machines.reserved.was_left(caller.sid, dir),
            // The session did not reclaim its grant. It repeats the operation ID, or knows that the
            // create was never sent, so it cannot create a removed file again.
            None => caller.who.openers == Openers::Anybody,
        };
        if given && is_unclaimed || machines.reserved.take(caller.sid, guard.ino, guard.fence) {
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
