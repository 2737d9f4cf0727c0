//! Refuses late data for SQLite's `NAME-journal` once another client has taken over `NAME`.
//!
//! That client may not have touched the journal, so neither its lease nor its version shows a
//! conflict. The next reader would use it to roll the newer commits back.

use super::access::Access;
use crate::nameserver::mutation::Guard;
use crate::nameserver::state::State;
use crate::nameserver::state::absences::is_newer;
use crate::nameserver::state::lock_rights;
use crate::nameserver::{Caller, resolve};
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::session::LostItem;
use dfs_core::{Ino, Result, sqlite};
use std::sync::Arc;

/// Whether data under this grant may have been written under a lock that is lost.
pub(super) fn is_suspect(state: &State, caller: &Caller, guard: &Guard) -> bool {
    let (machines, sid) = (state.inspect(), caller.sid);
    machines.rescued.contains_key(&guard.fence)
        || guard.fence.0 < machines.lapses.last(sid).0
            && machines.sessions.lost(sid).any(|item| matches!(item, LostItem::Locks { .. }))
}

/// Fails with `Fenced` if a lease is for the journal of a database that others have locked, or
/// have written since it was granted, unless the caller has kept or regained the database.
pub(crate) async fn check(
    state: &State,
    access: &Arc<Access>,
    caller: &Caller,
    guard @ Guard { ino, fence, .. }: Guard,
) -> Result<()> {
    access.prepare_name_index().await;
    let Some(database) = database_of(state, caller, ino)? else { return Ok(()) };
    let _suspension = lock_rights::suspend(state, database.ino..=database.ino).await;
    let journal = resolve::attr(&*state.store, ino)?;
    let (machines, sid) = (state.inspect(), caller.sid);
    let (author, now) = machines.author_now(sid);
    let first = machines.rescued.get(&fence).copied().unwrap_or(fence);
    let has_lost_nothing = first == fence
        && machines.has_grant(sid, guard)
        && !machines.sessions.lost(sid).any(|item| item == LostItem::Locks { ino: database.ino });
    // A transaction closes its emptied journal under a shared lock. A refusal would undo it.
    let has_written = machines.authors.is_last(database.ino, author, first);
    let mut own = machines.locks_on(database.ino).filter(|lock| lock.owner.session == sid);
    // An unreturned right proves no lock.
    let is_known = machines.locks.right(database.ino).is_none();
    if has_lost_nothing || is_known && own.any(|lock| lock.exclusive || has_written) {
        return Ok(());
    }
    let is_changed = machines.authors.has_other(database.ino, author, first, now);
    let is_changed = is_changed.unwrap_or_else(|| is_changed_later(&database, &journal));
    require!(!is_changed, Fenced, "the database of inode {ino} has changed");
    machines.may_rescue(sid, database.ino)
}

/// Without a record of its author, any later change counts. Only an empty file has no version.
fn is_changed_later(database: &Attr, journal: &Attr) -> bool {
    (1..database.content_ver).contains(&journal.content_ver)
        || is_newer(database.ctime, journal.ctime)
}

fn database_of(state: &State, caller: &Caller, journal: Ino) -> Result<Option<Attr>> {
    let root = Caller { who: Credentials::root(), ..caller.clone() };
    for entry in state.store.names_of(journal)? {
        if let Some(Ok(name)) = sqlite::database_of_journal(entry.name.as_bytes()).map(Name::new) {
            let found = resolve::lookup(&state.context(&root), &*state.store, entry.dir, &name)?;
            return Ok(found.filter(|it| it.kind == Kind::File && sqlite::may_be_database(it.size)));
        }
    }
    Ok(None)
}
