//! Keeps new names out of the directories that an unreachable client has not finished
//! (`docs/internals/design/delegated-directories.md`).

use crate::nameserver::state::State;
use crate::nameserver::{Caller, resolve};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::session::State as SessionState;
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use std::time::Duration;

/// The pause between attempts while a client that has returned sends its changes.
const RETRY: Duration = Duration::from_millis(100);

/// The session that has abandoned a directory, unless that is the caller's.
pub(super) fn by_another(state: &State, caller: &Caller, dir: Ino) -> Option<SessionId> {
    state.inspect().unfinished.abandoned_by(dir).filter(|sid| *sid != caller.sid)
}

/// Checks a change whose intents are held. If it adds a name to an abandoned directory, it fails
/// with `Busy`, or with `Retry` if that directory's client has just returned.
pub(super) fn check(state: &State, caller: &Caller, intents: &[(IntentKey, Hold)]) -> Result<()> {
    for intent in intents {
        let (IntentKey::Name(dir, name), Hold::Exclusive) = intent else { continue };
        let Some(sid) = by_another(state, caller, *dir) else { continue };
        if resolve::entry(state.context(caller).cookie_key, &*state.store, *dir, name)?.is_some() {
            continue;
        }
        let is_away = {
            let machines = state.inspect();
            matches!(machines.sessions.state(sid), Some(SessionState::Courtesy { .. }))
                // A full quota can keep its changes back for ever.
                || !machines.absences.has_just_returned(state.clock.now(), sid)
        };
        let text = format!(
            "an unreachable client was filling this new directory: reconnect it, replace the \
             directory, or run `dfs clients drop {sid}`"
        );
        return Err(FsError::new(if is_away { Code::Busy } else { Code::Retry(RETRY) }, text));
    }
    Ok(())
}
