//! Keeps the data of a program that has lost an exclusive lock from harming the next holder in the
//! other files of the lock's directory (`docs/internals/design/lost-locks.md`).

use super::file::File;
use super::file::handle::Handle;
use super::services::Services;
use crate::client::lock_holders;
use crate::handover::Loss;
use crate::locks::detached;
use crate::pending::creates::PendingCreate;
use crate::pending::journal::HoldEntry;
use crate::pending::queue::Guard;
use crate::pending::queue::fences::current_stamp;
use crate::types::RecordLock;
use dfs_core::inode_state::Effect;
use dfs_core::lock::Kind;
use dfs_core::loss::{Event, Hold, Reason, Stamp};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result, sqlite};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Records the program that has acquired an exclusive lock through a handle.
pub(crate) fn granted(services: &Services, handle: &Handle, lock: &RecordLock) {
    let (client, ino) = (&services.client, handle.file.ino);
    let (holders, key) = (&client.pending.holders, (ino, lock.owner));
    let Some(stamp) = current_stamp().filter(|_| !holders.with(|all| all.is_held(key))) else {
        return;
    };
    let opener = handle.opener.map_or(0, |opener| opener.author.thread);
    holders.begin(HoldEntry {
        ino: ino.0,
        owner: lock.owner,
        dir: place_of(services, ino).map(|place| place.0.0),
        uid: stamp.author.uid,
        taker: if stamp.author.thread == 0 { 0 } else { lock.pid },
        opener: (lock.kind != Kind::Process).then_some(opener),
        user: handle.creds.uid,
        path: client.metadata.last_path(ino),
        leader_epoch: client.session.leader_epoch(),
        last_lapse: client.session.last_lapse(),
        is_lost: false,
    });
    changed(services, ino, lock.owner);
}

/// The stamp of an open by the current call. A thread may exit before its process, so a writer
/// under a lock is identified by the process.
pub(super) fn opener(services: &Services, ino: Ino, can_write: bool) -> Option<Stamp> {
    let mut stamp = current_stamp()?;
    if can_write && lock_holders::is_under_lock(&services.client, stamp.position, &[ino]) {
        let thread = &mut stamp.author.thread;
        *thread = detached::process_of(*thread).map_or(*thread, |process| process.id);
    }
    Some(stamp)
}

/// Follows a change of an owner's locks.
pub(crate) fn changed(services: &Services, ino: Ino, owner: u64) {
    if lock_holders::update(&services.client, (ino, owner)) {
        services.files.wakeups.deadlines.wake();
    }
}

/// Marks the unsaved data of the programs that have just lost a lock, and rejects their mapped
/// stores. Returns the files that they have open for writing.
pub(super) fn reject_data(services: &Services) -> BTreeSet<Ino> {
    let mut opened = BTreeSet::new();
    for (fh, handle) in services.files.handles.writers() {
        let ino = handle.file.ino;
        let lost = lost_over(services, ino, handle.opener.as_slice());
        if !lost.is_empty() {
            services.client.table().record_loss_of_handle(fh, Loss::Stores);
            handle.base.get().inspect(|base| base.refuse_stores());
            mark(services, &handle.file, &lost);
            opened.insert(ino);
        }
    }
    services.files.all().iter().for_each(|file| review(services, file));
    services.files.wakeups.deadlines.wake();
    opened
}

/// Marks the unsaved data of a file if it predates the loss of a lock by one of its authors.
pub(super) fn review(services: &Services, file: &Arc<File>) {
    let loss = services.client.pending.holders.last_loss();
    let stamps = file.lock().authors.before(loss);
    let lost = lost_over(services, file.ino, &stamps);
    if !lost.is_empty() {
        mark(services, file, &lost);
    } else if !stamps.is_empty() {
        // An author that exits later must not become a suspect.
        file.lock().authors.clear_up_to(&stamps, loss);
    }
}

fn lost_over(services: &Services, ino: Ino, stamps: &[Stamp]) -> Vec<Hold> {
    let lost = lock_holders::lost_over(&services.client, ino, stamps);
    if lost.is_empty() || has_own_lock(services, ino) { Vec::new() } else { lost }
}

/// Whether the rules for a locked file decide about the data of this one.
fn has_own_lock(services: &Services, ino: Ino) -> bool {
    let mut locked = services.client.locks.locked_files();
    services.client.pending.holders.with(|all| locked.extend(all.lost().map(|hold| hold.ino)));
    let Some(place) = place_of(services, ino) else { return locked.contains(&ino) };
    let mut places = locked.iter().filter_map(|other| place_of(services, *other));
    locked.contains(&ino) || places.any(|other| is_same_database(&place, &other))
}

/// The last known directory and name of a file.
pub(crate) fn place_of(services: &Services, ino: Ino) -> Option<(Ino, Name)> {
    let at_open = || services.files.find(ino)?.lock().place.clone();
    let on_earlier_mount = || services.client.locks.earlier_place(ino);
    services.client.metadata.last_place(ino).or_else(at_open).or_else(on_earlier_mount)
}

/// Whether these are the places of two different files of one SQLite database.
pub(super) fn is_same_database((dir, name): &(Ino, Name), other: &(Ino, Name)) -> bool {
    *dir == other.0 && sqlite::are_companions(name.as_bytes(), other.1.as_bytes())
}

/// Records that the unsaved data was written under these holds, and has a commit decide about it.
fn mark(services: &Services, file: &Arc<File>, lost: &[Hold]) {
    let mut state = file.lock();
    if !state.has_work() || state.losses.is_rejected() {
        return;
    }
    let known = state.losses.lost_locks().len();
    lost.iter().for_each(|hold| state.losses.step(Event::WrittenUnder(hold.as_lost_lock())));
    if state.losses.is_rejected() || state.losses.lost_locks().len() > known {
        drop(state);
        file.changed.notify_waiters();
        // A successor commits all files after its replay.
        if services.client.succession.is_complete() {
            services.dispatcher.dispatch(file, Effect::Commit);
        }
    }
}

/// The guard of a commit, unless no lock concerns its file. `create` is the one that it carries.
pub(super) fn commit_guard(
    services: &Arc<Services>,
    ino: Ino,
    create: Option<&PendingCreate>,
    has_data: bool,
) -> Option<Guard> {
    let (client, file) = (&services.client, services.files.find(ino));
    let creator = create.and_then(|create| create.stamp);
    let oldest = file.as_ref().and_then(|file| file.lock().authors.oldest());
    let position = oldest.into_iter().chain(creator.map(|stamp| stamp.position)).min();
    let target = [create.map_or(ino, |create| create.dir)];
    let is_marked = file.as_ref().is_some_and(|file| !file.lock().losses.lost_locks().is_empty());
    if !is_marked && !lock_holders::is_under_lock(client, position?, &target) {
        return None;
    }
    let (services, has_create) = (Arc::clone(services), create.is_some());
    Some(Guard::with_lost_locks(move || {
        file.iter().for_each(|file| review(&services, file));
        if let Some(stamp) = creator {
            lock_holders::check_again(&services.client, stamp, &target)?;
        }
        let Some(file) = file.as_ref().filter(|_| has_data) else { return Ok(Vec::new()) };
        let losses = &mut file.lock().losses;
        if has_create && !losses.lost_locks().is_empty() {
            // New names stay fenced.
            losses.step(Event::Rejected(Reason::LockLost));
        }
        match losses.is_rejected() {
            true => Err(FsError::new(Code::Io, Reason::LockLost.to_string())),
            false => Ok(losses.lost_locks().to_vec()),
        }
    }))
}

/// Fails with `Io` if a lost lock stops the caller from writing through a handle.
pub(crate) fn check_writer(services: &Services, handle: &Handle) -> Result<()> {
    let Some(stamp) = current_stamp() else { return Ok(()) };
    // Inspecting a process is too slow for every write.
    let loss = services.client.pending.holders.last_loss();
    let checked = Some((stamp.author.thread, loss));
    if *handle.admitted_writer.lock() != checked {
        lock_holders::check_stamp(&services.client, stamp, &[handle.file.ino])?;
        *handle.admitted_writer.lock() = checked;
    }
    Ok(())
}

/// Forgets the released locks whose work is settled. Returns whether there were any.
pub(super) fn retire(services: &Services, has_recovered_creates: impl FnOnce() -> bool) -> bool {
    let pending = &services.client.pending;
    if !pending.holders.has_released() {
        return false;
    }
    // In this order, because work moves from the files and the creates into the queue.
    let now = pending.queue.advance();
    let oldest = |file: &Arc<File>| {
        let state = file.lock();
        let is_unsaved = state.has_work() || state.view.working.has_work();
        state.authors.oldest().filter(|_| is_unsaved)
    };
    let data = services.files.all().iter().filter_map(oldest).min();
    let creates = pending.creates.all().iter().map(|create| create.position).min();
    let unsettled = [data, creates, pending.queue.oldest(), has_recovered_creates().then_some(0)];
    pending.holders.retire(unsettled.into_iter().flatten().fold(now, u64::min));
    // Another tick follows, so that a busy lock does not wake the task at each release.
    true
}
