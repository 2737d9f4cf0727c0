//! Accepts data that was written under a lost lock only if it cannot harm the lock's next holder
//! (`docs/internals/design/lost-locks.md`).

use super::access::Access;
use crate::nameserver::Caller;
use crate::nameserver::state::{State, lock_rights};
use crate::storage::metadata::Read;
use dfs_core::limits::LOST_LOCKS_MAX;
use dfs_core::loss::LostLock;
use dfs_core::{Ino, Result};
use std::collections::HashSet;
use std::sync::Arc;

/// The changed inodes that one check locates. If there are more, it refuses.
const CHANGED_MAX: usize = 4096;

/// Fails with `WouldBlock` if another client holds one of the caller's lost locks, or may have
/// changed anything in its directory or below since the loss.
pub(super) async fn check(state: &Arc<State>, access: &Arc<Access>, caller: &Caller) -> Result<()> {
    require!(caller.lost_locks.len() <= LOST_LOCKS_MAX, Invalid, "too many lost locks");
    access.prepare_name_index().await;
    for &LostLock { ino, dir, lapse } in &caller.lost_locks {
        // Otherwise a client could watch the activity in any directory.
        let is_recorded = state.inspect().lapses.of_lock_loss(caller.sid, ino) == Some(lapse);
        require!(is_recorded, WouldBlock, "the loss of a lock on inode {ino} is unknown");
        let is_visible = [ino, dir].into_iter().all(|it| access.check_scope(caller, it).is_ok());
        require!(is_visible, WouldBlock, "the file of a lost lock is out of reach");
        let _suspension = lock_rights::suspend(state, ino..=ino).await;
        let changed = {
            let machines = state.inspect();
            let is_free = machines.may_rescue(caller.sid, ino).is_ok();
            require!(is_free, WouldBlock, "another client has locked inode {ino}");
            let (author, now) = machines.author_now(caller.sid);
            machines.authors.changed_by_others(author, lapse, now)
        };
        let Some(changed) = changed.filter(|changed| changed.len() <= CHANGED_MAX) else {
            fail!(WouldBlock, "the changes since the loss of a lock are unknown");
        };
        let shared = Arc::clone(state);
        let search = state.spawn_blocking(async move {
            let store = &*shared.store;
            let is_in_place = ino == dir || store.names_of(ino)?.iter().any(|it| it.dir == dir);
            if is_in_place { contains_any(store, dir, changed) } else { Ok(true) }
        });
        let is_changed = search.await.unwrap_or(Ok(true))?;
        require!(!is_changed, WouldBlock, "another client has worked in directory {dir}");
    }
    Ok(())
}

/// Whether one of the inodes is `dir`, or has a name below it.
fn contains_any(store: &dyn Read, dir: Ino, mut inodes: Vec<Ino>) -> Result<bool> {
    let mut visited = HashSet::new();
    while let Some(ino) = inodes.pop() {
        if ino == dir {
            return Ok(true);
        }
        if visited.insert(ino) {
            inodes.extend(store.names_of(ino)?.into_iter().map(|entry| entry.dir));
        }
    }
    Ok(false)
}
