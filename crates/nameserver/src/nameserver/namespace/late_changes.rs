//! Refuses a change that its client acknowledged before a lapse, if it would overwrite newer work
//! of another client (`docs/internals/design/delegated-directories.md`).

use crate::nameserver::Caller;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{Op, Precondition};
use crate::nameserver::state::State;
use crate::nameserver::state::absences::is_newer;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result, SessionId};

/// The inodes that an operation changes itself, as opposed to the directories of its names.
fn targets(intents: &[(IntentKey, Hold)]) -> impl Iterator<Item = Ino> {
    intents.iter().filter_map(|intent| match intent {
        (IntentKey::Attr(ino), Hold::Exclusive) => Some(*ino),
        _ => None,
    })
}

/// Checks an operation whose intents are held. `checked` is the result of its own checks, which is
/// returned unless there is a conflict.
///
/// Errors: those of `checked`; `Stale` for a conflict.
pub(super) fn check<T>(
    state: &State,
    caller: &Caller,
    op: &dyn Op,
    intents: &[(IntentKey, Hold)],
    checked: Result<T>,
) -> Result<T> {
    let sid = caller.sid;
    let Some(expected) = caller.precondition else {
        return check_by_time(state, sid, op, intents, checked);
    };
    let value = checked?;
    if state.inspect().lapses.last(sid) == expected.last_lapse || planted(Fault::LateVersionIgnored)
    {
        return Ok(value);
    }
    let unchanged = Precondition::OwnVersionAtMost(expected.version);
    for ino in targets(intents) {
        let has_changed = state.store.inode(ino)?.is_some_and(|row| !unchanged.holds(&row.attr));
        if has_changed || is_leased(state, sid, ino) {
            return Err(conflict_error(op, ino));
        }
    }
    Ok(value)
}

/// Another client's lease may cover data that is not committed yet.
fn is_leased(state: &State, sid: SessionId, ino: Ino) -> bool {
    state.inspect().grants.holders(ino).any(|grant| grant.session != sid)
}

fn conflict_error(op: &dyn Op, ino: Ino) -> FsError {
    let text = format!("{}: inode {ino} changed while the session was lapsed", op.verb());
    FsError::new(Code::Stale, text)
}

/// Like [`check`], for clients up to release aa3fa6a, which state no version.
fn check_by_time<T>(
    state: &State,
    sid: SessionId,
    op: &dyn Op,
    intents: &[(IntentKey, Hold)],
    checked: Result<T>,
) -> Result<T> {
    let now = (state.clock.now(), state.clock.wall());
    let late = {
        let absences = &state.inspect().absences;
        let late = op.acknowledged_at().filter(|at| absences.is_late(now, sid, *at));
        if late.is_none() && (!absences.has_just_returned(now.0, sid) || op.is_large()) {
            return checked;
        }
        late
    };
    let mut conflict = None;
    for (key, hold) in intents {
        let IntentKey::Attr(ino) = *key else { continue };
        let ctime = state.store.inode(ino)?.map(|row| row.attr.ctime).unwrap_or_default();
        let ctime = state.lock().absences.touch(sid, ino, ctime);
        let is_changed = |at| is_leased(state, sid, ino) || is_newer(ctime, at);
        if *hold == Hold::Exclusive && late.is_some_and(is_changed) {
            conflict = Some(ino);
        }
    }
    let checked =
        checked.and_then(|value| conflict.map_or(Ok(value), |ino| Err(conflict_error(op, ino))));
    if late.is_some() && checked.is_err() {
        targets(intents).for_each(|ino| state.lock().absences.refused(sid, ino));
    }
    checked
}

/// Records a change that has passed its checks.
pub(super) fn record(
    state: &State,
    sid: SessionId,
    intents: &[(IntentKey, Hold)],
    mutation: &Mutation,
) {
    let created = mutation.drawn.map(|(ino, _)| ino);
    let (now, mut machines) = (state.clock.now(), state.lock());
    machines.absences.changed(now, sid, targets(intents));
    if !mutation.op.only_sets_attributes() {
        let (author, seq) = machines.author_now(sid);
        let changed = intents.iter().filter(|(_, hold)| *hold == Hold::Exclusive);
        for ino in changed.map(|(key, _)| key.ino()).chain(created) {
            machines.authors.changed(ino, author, seq);
        }
    }
    if let Some(ino) = created.filter(|_| machines.absences.has_just_returned(now, sid)) {
        machines.absences.touch(sid, ino, Timestamp::default());
    }
}
