//! Stops the changes that the holder of a lost exclusive lock makes in the lock's directory and
//! below (`docs/internals/design/lost-locks.md`).
//!
//! A call is checked when it begins. A change that a loss can still overtake also gets a guard,
//! which repeats the check before each attempt.

use super::Client;
use crate::locks::detached;
use crate::metadata::Key;
use crate::pending::holders::stopped;
use crate::pending::queue::Guard;
use crate::pending::queue::fences::current_stamp;
use crate::wait;
use dfs_core::lock::Kind;
use dfs_core::loss::{Descriptor, Hold, Process, Processes, Stamp, lineage};
use dfs_core::{Ino, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the release of a lock, which the kernel reports after close(2) returns.
pub(crate) const CLOSING: Duration = Duration::from_secs(1);
/// The deepest directory whose ancestors are followed. Outdated locations can form a cycle.
const DEPTH_MAX: usize = 1024;

/// The processes of this machine, as proc(5) shows them.
struct Inspector<'a> {
    client: &'a Client,
    /// The mount on which the lock was taken, if its device number is known.
    device: Option<&'a str>,
}

impl Processes for Inspector<'_> {
    fn find(&self, thread: u32) -> Option<Process> {
        detached::process_of(thread)
    }

    fn descriptor(&self, process: u32, hold: &Hold) -> Descriptor {
        match detached::descriptor(process, self.device, hold.ino.0) {
            Descriptor::None
                if process == hold.taker && detached::maps(process, self.device, hold.ino.0) =>
            {
                Descriptor::Private
            }
            found => found,
        }
    }

    fn terminal(&self, process: u32) -> Option<u32> {
        detached::terminal(process)
    }

    fn has_newer_lock(&self, process: u32, lost: &Hold) -> bool {
        let Client { pending, metadata, locks, .. } = self.client;
        let is_own =
            |it: &&Hold| it.is_open() && (it.taker == process || it.opener == Some(process));
        let own = pending
            .holders
            .with(|all| Vec::from_iter(all.at_risk().filter(is_own).map(|it| (it.ino, it.owner))));
        // The next holder may have replaced the file.
        let place = metadata.last_place(lost.ino).or_else(|| locks.earlier_place(lost.ino));
        let is_same = |ino| ino == lost.ino || place.is_some() && metadata.last_place(ino) == place;
        own.into_iter().any(|key| is_same(key.0) && locks.supersedes_lost(lost.ino, key))
    }
}

/// Whether one of `targets` is `dir` or lies below it. An unknown location counts.
pub(crate) fn covers(client: &Client, dir: Option<Ino>, targets: &[Ino]) -> bool {
    let (Some(dir), metadata) = (dir, &client.metadata) else { return !targets.is_empty() };
    // The next holder may have replaced the directory.
    let (root, dir_place) = (metadata.root(), metadata.last_place(dir));
    let is_below = |target: &Ino| {
        let mut at = *target;
        for _ in 0..DEPTH_MAX {
            if at == dir || at == root {
                return at == dir;
            }
            match metadata.last_place(at) {
                Some(place) if Some(&place) != dir_place.as_ref() => at = place.0,
                _ => break,
            }
        }
        true
    };
    targets.iter().any(is_below)
}

/// Whether a lost hold decides about a change. A file that is itself locked exclusively follows the
/// rules of that lock.
fn concerns(client: &Client, hold: &Hold, targets: &[Ino]) -> bool {
    let mut unlocked = targets.to_vec();
    unlocked.retain(|ino| *ino != hold.ino && !client.locks.has_exclusive(*ino));
    covers(client, hold.dir, &unlocked)
}

/// The lost holds that can concern a change at `position`.
fn lost_holds(client: &Client, position: u64, targets: &[Ino]) -> Vec<Hold> {
    let holders = &client.pending.holders;
    let mut lost =
        holders.with(|all| Vec::from_iter(all.lost().filter(|it| it.spans(position)).cloned()));
    lost.retain(|hold| concerns(client, hold, targets));
    lost
}

fn inspector(client: &Client) -> Inspector<'_> {
    Inspector { client, device: client.pending.holders.device.get().map(String::as_str) }
}

/// Fails with `Io` if a lost lock stops a change of these files or directories.
pub(crate) fn check_stamp(client: &Client, stamp: Stamp, targets: &[Ino]) -> Result<()> {
    let mut lost = lost_holds(client, stamp.position, targets);
    // A call that has begun since the loss may follow a close that was reported late.
    lost.retain(|hold| hold.is_open() || stamp.position < hold.lost_at);
    let own = lost.iter().find(|hold| hold.stops(stamp, &inspector(client)));
    match own.map(|hold| hold.ino).or_else(|| lost_with_earlier_mount(client, stamp, targets)) {
        Some(ino) => Err(stopped(client.metadata.named(ino))),
        None => Ok(()),
    }
}

/// Like [`check_stamp`] for a change that has passed it, so only later losses count. Its author may
/// have exited since.
pub(crate) fn check_again(client: &Client, stamp: Stamp, targets: &[Ino]) -> Result<()> {
    let mut later = lost_holds(client, stamp.position, targets).into_iter();
    match later.find(|it| stamp.position < it.lost_at && it.stops(stamp, &inspector(client))) {
        Some(hold) => Err(stopped(client.metadata.named(hold.ino))),
        None => Ok(()),
    }
}

/// The file on which the author of a change still relies on a lock of a detached mount.
fn lost_with_earlier_mount(client: &Client, stamp: Stamp, targets: &[Ino]) -> Option<Ino> {
    client.locks.earlier_locks().into_iter().find_map(|(ino, lock, device)| {
        let hold = Hold {
            ino,
            dir: client.locks.earlier_place(ino).map(|place| place.0),
            taker: lock.pid,
            opener: (lock.kind != Kind::Process).then_some(0),
            span: 0..u64::MAX,
            ..Hold::default()
        };
        let is_stopped = concerns(client, &hold, targets)
            && hold.stops(stamp, &Inspector { client, device: Some(&device) })
            && client.locks.confirm_lost(ino);
        is_stopped.then_some(ino)
    })
}

/// Like [`check_stamp`], for the current call.
pub(crate) fn check(client: &Client, targets: &[Ino]) -> Result<()> {
    current_stamp().map_or(Ok(()), |stamp| check_stamp(client, stamp, targets))
}

/// Waits briefly for the release of a lost lock that stops the current call. The caller may have
/// closed that open file, and have only another one left.
pub(crate) async fn wait_for_close(client: &Client, targets: &[Ino]) {
    let shared = client.pending.holders.with(|all| {
        let open = all.lost().filter(|hold| hold.is_open() && hold.opener.is_some());
        Vec::from_iter(open.map(|hold| (hold.ino, hold.owner)))
    });
    let has_other = |(ino, fh)| client.hooks().is_some_and(|hooks| hooks.has_other_handle(ino, fh));
    if shared.into_iter().any(has_other) {
        let released = wait::until(&client.locks.released, || check(client, targets).ok());
        let _ = Box::pin(tokio::time::timeout(CLOSING, released)).await;
    }
}

/// The lost holds under which the unsaved data of a file was written, which has these stamps.
pub(crate) fn lost_over(client: &Client, ino: Ino, stamps: &[Stamp]) -> Vec<Hold> {
    let over = |stamp: &Stamp| {
        let mut lost = lost_holds(client, stamp.position, &[ino]);
        lost.retain(|hold| hold.rejects(*stamp, &inspector(client)));
        lost
    };
    stamps.iter().flat_map(over).collect()
}

/// Whether a lost lock stops a change of `targets` at `position`, or one that is held can do so.
pub(crate) fn is_under_lock(client: &Client, position: u64, targets: &[Ino]) -> bool {
    let dirs = client.pending.holders.with(|all| {
        let lost = all.lost().filter(|hold| hold.spans(position));
        BTreeSet::from_iter(all.at_risk().chain(lost).map(|hold| hold.dir))
    });
    dirs.into_iter().any(|dir| covers(client, dir, targets))
}

/// Whether a change of `targets` may return early. A holder's change waits, because the loss of its
/// lock would undo it after the program has reported success.
pub(crate) fn may_return_early(client: &Client, targets: &[Ino]) -> bool {
    let holders = &client.pending.holders;
    let Some(Stamp { author, .. }) = current_stamp() else { return true };
    let mut held = holders.with(|all| Vec::from_iter(all.held().cloned()));
    held.retain(|hold| covers(client, hold.dir, targets));
    if held.is_empty() {
        return true;
    }
    let (thread, ids) = &mut *holders.last_lineage.lock();
    if *thread != author.thread {
        let processes = inspector(client);
        let found =
            processes.find(author.thread).into_iter().flat_map(|it| lineage(it, &processes));
        (*thread, *ids) = (author.thread, found.map(|process| process.id).collect());
    }
    !held.iter().any(|hold| hold.is_used_by(author, ids))
}

/// Checks the current call. Returns a guard for its change, unless no lock concerns that.
pub(crate) fn admit(client: &Arc<Client>, targets: Vec<Ino>) -> Result<Option<Guard>> {
    let Some(stamp) = current_stamp() else { return Ok(None) };
    check_stamp(client, stamp, &targets)?;
    if !is_under_lock(client, stamp.position, &targets) {
        return Ok(None);
    }
    let client = Arc::clone(client);
    Ok(Some(Guard::new(move || check_again(&client, stamp, &targets))))
}

/// The files and directories that a change of these keys concerns.
pub(super) fn targets(keys: &[Key]) -> Vec<Ino> {
    let changed = |key: &Key| match key {
        Key::Attr(ino) | Key::Name(ino, _) => Some(*ino),
        Key::Listing(_) | Key::Dir(_) => None,
    };
    keys.iter().filter_map(changed).collect()
}

/// Follows a change of an owner's locks. Returns whether it has ended a hold.
pub(crate) fn update(client: &Client, key: (Ino, u64)) -> bool {
    let (holds, has_lost) = client.locks.exclusive_state(key);
    if has_lost && !holds && client.pending.holders.with(|all| all.is_held(key)) {
        // The loss has overtaken the record of the grant.
        lost(client, |hold| (hold.ino, hold.owner) == key);
    }
    let has_ended = client.pending.holders.update(key, holds, has_lost);
    if has_ended {
        client.locks.released.notify_waiters();
    }
    has_ended
}

/// Stops the programs of the holds that are lost. Call it before anything is sent again.
pub(crate) fn lost(client: &Client, is_meant: impl Fn(&Hold) -> bool) {
    let holders = &client.pending.holders;
    let Some(are_shared) = holders.with(|all| {
        let lost = all.at_risk().filter(|hold| is_meant(hold));
        lost.map(|hold| hold.taker != 0 && hold.opener.is_some()).max()
    }) else {
        return;
    };
    let processes = if are_shared { detached::processes().collect() } else { BTreeSet::new() };
    for hold in holders.lose(is_meant, processes).iter().filter(|hold| hold.is_open()) {
        let path = client.metadata.named(hold.ino);
        tracing::warn!(pid = hold.taker, path, "a program has lost its lock, and must release it");
    }
    client.hooks().inspect(|hooks| hooks.holders_stopped());
}

/// Completes the holds that a successor has found in the handover table.
pub(crate) fn restore(client: &Client) {
    let recorded = client.pending.holders.recorded();
    for (key, _) in &recorded {
        update(client, *key);
    }
    for (key, _) in recorded.into_iter().filter(|(_, is_lost)| *is_lost) {
        lost(client, |hold| (hold.ino, hold.owner) == key);
    }
}
