//! Reclaiming a session's state after a server restart (PROTOCOL 2.5).
//!
//! Every claim is checked against the permissions and the recorded lookups of the session. Leases
//! and locks that fail are reported as lost; open files, pins and uploads that fail are ignored.

use super::Sessions;
use super::control::lost_to;
use crate::nameserver::Caller;
use crate::nameserver::resolve::objects_of;
use crate::nameserver::state::lock_rights::claimed_lock;
use crate::nameserver::state::machines::Machines;
use dfs_core::grant::{self, Mode};
use dfs_core::lock;
use dfs_core::session::{Effect, Event, LostItem};
use dfs_core::{BootTime, Code, Fence, FsError, GrantId, Ino, Result, SessionId, callback, limits};
use dfs_proto::convert::{ino_from, object_from, range_from};
use dfs_proto::v1;
use std::collections::BTreeSet;
use std::time::Duration;

impl Sessions {
    /// Restores what a session held before the restart (S12).
    pub fn reclaim(&self, caller: &Caller, req: v1::ReclaimReq) -> Result<v1::ReclaimRep> {
        self.check_epoch(req.leader_epoch)?;
        self.state.lock().sessions.check_reclaim(caller.sid, caller.epoch)?;
        let open: BTreeSet<Ino> = req.open.into_iter().map(ino_from).collect();
        let open = open.into_iter().take(limits::OPEN_HOLDS_PER_SESSION);
        let inos = permitted(open, |ino| self.access.could_have_open(caller, *ino))?;
        let pins = permitted(req.pins.into_iter().take(limits::PINS_PER_SESSION), |pin| {
            self.access.could_hold(caller, ino_from(pin.version.unwrap_or_default().ino), false)
        })?;
        let uploads = req.uploads.into_iter().take(limits::UPLOADS_PER_SESSION);
        let uploads = permitted(uploads, |upload| self.could_upload(caller, upload))?;
        let (now, sid) = (self.state.clock.now(), caller.sid);
        let (mut grants, mut locks, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for claim in req.grants {
            match self.access.could_hold(caller, ino_from(claim.ino), claim.write)?
                && !self.is_undone(&claim)?
            {
                true => grants.push(claim),
                false => refused.push(lost_grant(&claim)),
            }
        }
        for claim in req.locks {
            let ino = ino_from(claim.ino);
            match self.access.could_hold(caller, ino, false)? {
                true => locks.push(claim),
                false => refused.push(LostItem::Locks { ino }),
            }
        }
        let mut machines = self.state.lock();
        machines.sessions.check_reclaim(sid, caller.epoch)?;
        for claim in grants {
            refused.extend(self.reclaim_grant(&mut machines, now, sid, &claim).err());
        }
        for claim in locks {
            refused.extend(reclaim_lock(&mut machines, now, caller, &claim).err());
        }
        for item in &refused {
            machines.session(now, Event::Conflict { sid, item: *item });
        }
        // Too many losses may have closed the session.
        machines.sessions.check_reclaim(sid, caller.epoch)?;
        machines.hub(now, callback::Event::ReclaimOpen { session: sid, inos });
        for pin in pins {
            reclaim_pin(&mut machines, now, sid, pin)?;
        }
        for upload in uploads {
            if machines.uploads.count(sid) < limits::UPLOADS_PER_SESSION {
                let file = (!caller.who.reads_all()).then(|| ino_from(upload.ino));
                machines.uploads.reclaim(upload.ver, file, sid);
            }
        }
        Ok(v1::ReclaimRep { fail: None, lost: refused.into_iter().map(lost_to).collect() })
    }

    /// Whether the caller could have had this upload in flight. Otherwise it could store other bytes
    /// under the name of a committed object.
    fn could_upload(&self, caller: &Caller, upload: &v1::ReclaimUpload) -> Result<bool> {
        let ino = ino_from(upload.ino);
        if upload.ver >= self.state.first_version || !self.access.could_hold(caller, ino, true)? {
            return Ok(false);
        }
        Ok(caller.who.reads_all()
            || objects_of(&*self.state.store, ino)?.iter().all(|name| name.born != upload.ver))
    }

    /// Whether a power loss undid the holder's content version (`docs/internals/design/durability.md`). A
    /// version older than the server's only means that the holder missed the reply to a commit.
    fn is_undone(&self, claim: &v1::ReclaimGrant) -> Result<bool> {
        let row = self.state.store.inode(ino_from(claim.ino))?;
        Ok(claim.content_ver > row.map_or(0, |row| row.attr.content_ver))
    }

    /// Reclaims one grant. The error is the item that was lost.
    fn reclaim_grant(
        &self,
        machines: &mut Machines,
        now: BootTime,
        sid: SessionId,
        claim: &v1::ReclaimGrant,
    ) -> Result<(), LostItem> {
        let (ino, id, fence) = (ino_from(claim.ino), GrantId(claim.grant), Fence(claim.fence));
        let item = lost_grant(claim);
        let given = self.state.is_from_previous_run(id, fence);
        let room = machines.grants.count(sid) < limits::GRANTS_PER_SESSION;
        if given && room && machines.sessions.may_reclaim(sid, item) {
            let mode = if claim.write { Mode::Write } else { Mode::Read };
            let range = range_from(claim.range);
            let event = grant::Reclaim {
                session: sid,
                ino,
                id,
                fence,
                mode,
                range,
                min_hold: Duration::ZERO,
            };
            let kind = if claim.token { grant::Event::ReclaimToken } else { grant::Event::Reclaim };
            machines.grant(now, kind(event));
        }
        let own = |held: grant::Grant| held.session == sid && held.id == id && held.fence == fence;
        if machines.grants.holders(ino).any(own) { Ok(()) } else { Err(item) }
    }

    /// Rejects a reclaim that was addressed to another leader epoch.
    fn check_epoch(&self, leader_epoch: u32) -> Result<()> {
        if leader_epoch == 0 || leader_epoch == u32::from(self.state.leader_epoch) {
            return Ok(());
        }
        let text = format!("the request is for leader epoch {leader_epoch}: attach first");
        Err(FsError::new(Code::Retry(Duration::ZERO), text))
    }

    /// Marks a session's reclaim as complete (S13).
    pub fn reclaim_done(&self, caller: &Caller, leader_epoch: u32) -> Result<()> {
        self.check_epoch(leader_epoch)?;
        let mut machines = self.state.lock();
        machines.sessions.check_reclaim(caller.sid, caller.epoch)?;
        match machines.session(self.state.clock.now(), Event::ReclaimDone { sid: caller.sid }) {
            Some(Effect::Refused(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

fn permitted<T>(
    claims: impl Iterator<Item = T>,
    check: impl Fn(&T) -> Result<bool>,
) -> Result<Vec<T>> {
    claims.filter_map(|claim| check(&claim).map(|ok| ok.then_some(claim)).transpose()).collect()
}

fn lost_grant(claim: &v1::ReclaimGrant) -> LostItem {
    LostItem::Grant { ino: ino_from(claim.ino), fence: Fence(claim.fence) }
}

/// Reclaims one record lock. The error is the item that was lost.
fn reclaim_lock(
    machines: &mut Machines,
    now: BootTime,
    caller: &Caller,
    claim: &v1::ReclaimLock,
) -> Result<(), LostItem> {
    let (sid, ino) = (caller.sid, ino_from(claim.ino));
    let item = LostItem::Locks { ino };
    let lock = claimed_lock(sid, claim).map_err(|_| item)?;
    // Locks are revoked only during a lapse, so such a client claims none of those.
    let knows_losses = caller.checked_lapse == Some(machines.lapses.last(sid));
    if !knows_losses && !machines.sessions.may_reclaim(sid, item) {
        return Err(item);
    }
    let event = |req| lock::Event::Reclaim { req, ino, lock };
    let (_, mut answer) = machines.request_lock(now, event);
    if matches!(answer.try_recv(), Ok(Ok(()))) { Ok(()) } else { Err(item) }
}

/// Pins beyond the limits are ignored; their readers switch to the current version.
fn reclaim_pin(
    machines: &mut Machines,
    now: BootTime,
    sid: SessionId,
    pin: v1::ReclaimPin,
) -> Result<()> {
    let version = pin.version.unwrap_or_default();
    let (ino, ver) = (ino_from(version.ino), version.ver);
    if machines.uploads.pinned_objects() + pin.objects.len() > limits::RECLAIMED_OBJECTS {
        return Ok(());
    }
    let objects = pin.objects.into_iter().map(|o| object_from(Some(o))).collect::<Result<_>>()?;
    machines.hub(now, callback::Event::ReclaimPin { session: sid, versions: vec![(ino, ver)] });
    if machines.hub.pinned(ino, ver) {
        machines.uploads.pin(ino, ver, objects);
    }
    Ok(())
}
