//! Makes the unsaved data of a lapsed client a conflict if another client replaces its file, as an
//! editor's save does (P23). A commit to the removed file would succeed, and nobody would see it.

use crate::nameserver::op::Outcome;
use crate::nameserver::state::State;
use crate::nameserver::{Caller, resolve};
use dfs_core::attr::Attr;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::{Fence, Result};

/// The revoked leases that are remembered.
const REMEMBERED_MAX: usize = 16 * 1024;

/// After a change has removed the last name of a file, revokes the leases of lapsed clients on it.
pub(super) fn revoke_leases(state: &State, intents: &[(IntentKey, Hold)], outcome: &Outcome) {
    let names = intents.iter().filter_map(|(key, _)| match key {
        IntentKey::Name(dir, name) => Some((*dir, name.clone())),
        IntentKey::Dir(_) | IntentKey::Attr(_) => None,
    });
    let files = [&outcome.object, &outcome.replaced].into_iter().flatten();
    for file in files.filter(|file| file.nlink == 0 && outcome.dir.is_some()) {
        let mut machines = state.lock();
        for fence in machines.revoke_lapsed_writers(state.clock.now(), file.ino) {
            machines.removed_names.insert(fence, names.clone().collect());
            if machines.removed_names.len() > REMEMBERED_MAX {
                machines.removed_names.pop_first();
            }
        }
    }
}

/// Fails with `Stale` if the lease `fence` was revoked that way, and another file has the name now.
/// A file that was only removed stays usable (P7).
pub(crate) fn check(state: &State, caller: &Caller, file: &Attr, fence: Fence) -> Result<()> {
    let names = state.inspect().removed_names.get(&fence).cloned();
    for (dir, name) in names.filter(|_| file.nlink == 0).unwrap_or_default() {
        let found = resolve::entry(state.context(caller).cookie_key, &*state.store, dir, &name)?;
        require!(found.is_none(), Stale, "inode {} was replaced", file.ino);
    }
    Ok(())
}
