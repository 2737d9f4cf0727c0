//! Keeps a program that has lost a record lock from destroying the next holder's work (PROTOCOL
//! 2.3).
//!
//! The open handles of the file fail. Changes by name or through new handles fail until the program
//! has released its exclusive lock. SQLite writes its logs under the locks of other files, so the
//! files of a database count as one. These rules stop every program; those of [`lock_holders`] stop
//! the holder in the whole directory.

use super::file::handle::{Handle, WritePosition};
pub(crate) use super::lock_holders::place_of;
use super::lock_holders::{check_writer, is_same_database};
use super::services::Services;
use crate::client::lock_holders::{self, CLOSING};
use crate::handover::Loss;
use crate::metadata::Target;
use crate::pending::queue::Guard;
use crate::types::RecordLock;
use crate::wait;
use dfs_core::loss::Event;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result, sqlite};
use std::sync::Arc;

/// A directory and a name in it.
type Place = (Ino, Name);

/// What a call changes.
pub(crate) enum Subject {
    /// A file that it truncates or writes.
    Inode(Ino),
    /// Likewise, through a handle with which this owner has acquired an exclusive lock.
    Locked(Ino, u64),
    /// A name that it removes, moves or replaces.
    Name(Place),
    /// A name that it opens for writing. The locked file itself may be opened, to lock it again.
    Opened(Place),
}

/// Fails the handles that were open when the locks of a file were lost.
pub(super) fn fail_handles(services: &Services, ino: Ino) {
    let (Services { client, files, .. }, place) = (services, place_of(services, ino));
    let is_related = |other: &_| place.as_ref().is_some_and(|it| is_same_database(it, other));
    for file in files.all() {
        if file.ino == ino || file.lock().place.as_ref().is_some_and(is_related) {
            client.table().record_loss(Some(file.ino), Loss::Everything);
            file.lock().losses.step(Event::LocksLost);
            client.session.rollbacks.locks_lost(file.ino);
        }
    }
}

/// Fails with `Io` if a lost exclusive lock stops the caller, or covers one of `subjects`.
pub(crate) fn check(services: &Services, subjects: &[Subject]) -> Result<()> {
    lock_holders::check(&services.client, &targets(services, subjects))?;
    check_files(services, subjects)
}

/// The files and directories in which a lost lock must not stop the caller.
fn targets(services: &Services, subjects: &[Subject]) -> Vec<Ino> {
    let is_locked = |place: &Place| {
        let mut lost = services.client.locks.lost_exclusive();
        services.client.pending.holders.with(|all| lost.extend(all.lost().map(|hold| hold.ino)));
        lost.into_iter().any(|ino| place_of(services, ino).as_ref() == Some(place))
    };
    let target = |subject: &Subject| match subject {
        Subject::Opened(place) if is_locked(place) => None,
        Subject::Inode(ino) | Subject::Locked(ino, _) => Some(*ino),
        Subject::Name((dir, _)) | Subject::Opened((dir, _)) => Some(*dir),
    };
    subjects.iter().filter_map(target).collect()
}

/// Fails while any program relies on a lost exclusive lock that covers one of `subjects`.
fn check_files(services: &Services, subjects: &[Subject]) -> Result<()> {
    for ino in services.client.locks.lost_exclusive() {
        let locked = place_of(services, ino);
        // The next holder may have replaced the file.
        let is_locked =
            |other| other == ino || locked.is_some() && place_of(services, other) == locked;
        let is_covered = |subject: &Subject| match (subject, &locked) {
            (Subject::Inode(other), _) if is_locked(*other) => true,
            (Subject::Locked(other, owner), _) if is_locked(*other) => {
                !services.client.locks.supersedes_lost(ino, (*other, *owner))
            }
            (Subject::Inode(other) | Subject::Locked(other, _), Some(it)) => {
                place_of(services, *other).is_some_and(|place| is_same_database(&place, it))
            }
            (Subject::Name(place), Some(it)) => place == it || is_same_database(place, it),
            (Subject::Opened(place), Some(it)) => is_same_database(place, it),
            (_, None) => false,
        };
        if subjects.iter().any(is_covered) && services.client.locks.confirm_lost(ino) {
            return Err(refusal(services, ino));
        }
    }
    Ok(())
}

/// Like [`check`], at the start of a call that may follow the close of the locked file.
pub(crate) async fn admit(services: &Services, subjects: &[Subject]) -> Result<()> {
    let targets = targets(services, subjects);
    lock_holders::wait_for_close(&services.client, &targets).await;
    lock_holders::check(&services.client, &targets)?;
    admit_files(services, subjects).await
}

async fn admit_files(services: &Services, subjects: &[Subject]) -> Result<()> {
    let Err(error) = check_files(services, subjects) else { return Ok(()) };
    let is_released = || check_files(services, subjects).ok();
    let released = wait::until(&services.client.locks.released, is_released);
    Box::pin(tokio::time::timeout(CLOSING, released)).await.or(Err(error))
}

/// Like [`check`], at the start of a change through a handle. A later loss fails the handle itself.
pub(crate) fn check_write(services: &Services, handle: &Handle) -> Result<()> {
    check_writer(services, handle)?;
    check_files(services, &[subject_of(handle)])
}

/// Like [`admit`], for a change through a handle.
pub(crate) async fn admit_write(services: &Services, handle: &Handle) -> Result<()> {
    handle.check()?;
    if check_writer(services, handle).is_err() {
        lock_holders::wait_for_close(&services.client, &[handle.file.ino]).await;
        check_writer(services, handle)?;
    }
    admit_files(services, &[subject_of(handle)]).await
}

/// Like [`admit_write`]. A mapped page has the stores of all programs, whichever handle writes it.
pub(crate) async fn admit_at(
    services: &Services,
    handle: &Handle,
    at: WritePosition,
) -> Result<()> {
    let WritePosition::Pages { .. } = at else { return admit_write(services, handle).await };
    let ino = handle.file.ino;
    check_files(services, &[Subject::Inode(ino)])?;
    if services.client.locks.is_closing(ino) { Err(refusal(services, ino)) } else { Ok(()) }
}

/// Has the kernel write mapped stores back while a lost lock of this owner still refuses them.
pub(crate) async fn refuse_stores(services: &Services, ino: Ino, lock: &RecordLock) {
    if services.client.locks.has_lost(ino, lock)
        && let Some(file) = services.files.find(ino)
    {
        services.page_cache.invalidate_range(&file, Range::ALL);
        file.wait_for_invalidations().await;
    }
}

fn subject_of(handle: &Handle) -> Subject {
    let (ino, owner) = (handle.file.ino, *handle.lock_owner.lock());
    owner.map_or(Subject::Inode(ino), |owner| Subject::Locked(ino, owner))
}

/// Like [`admit`], and returns a guard that repeats the check unless the mount has no locks.
pub(crate) async fn guard(
    services: &Arc<Services>,
    subjects: impl FnOnce() -> Vec<Subject>,
) -> Result<Option<Guard>> {
    if services.client.locks.is_empty() {
        return Ok(None);
    }
    let (services, subjects) = (Arc::clone(services), subjects());
    // A killed program releases its locks while its change is still being sent.
    let locked = subjects.iter().flat_map(|subject| locked_files(&services, subject));
    let losses = Vec::from_iter(
        locked.filter_map(|ino| Some((services.files.find(ino)?, services.files.lock_losses(ino)))),
    );
    admit(&services, &subjects).await?;
    Ok(Some(Guard::new(move || {
        match losses.iter().find(|(file, before)| services.files.lock_losses(file.ino) != *before) {
            Some((file, _)) => Err(refusal(&services, file.ino)),
            None => check_files(&services, &subjects),
        }
    })))
}

/// Whether a change of this name may rely on an exclusive lock. It must then wait for the server,
/// because no guard can fail a call that has returned.
pub(crate) fn may_rely_on_lock(services: &Services, dir: Ino, name: &Name) -> bool {
    let locks = &services.client.locks;
    let is_locked = |target| match target {
        Some(Target::Present(ino)) => locks.has_exclusive(ino),
        Some(Target::Absent) => false,
        None => true,
    };
    !locks.is_empty() && cached_targets(services, dir, name).any(is_locked)
}

/// The files whose exclusive locks are known to cover a subject.
fn locked_files(services: &Services, subject: &Subject) -> Vec<Ino> {
    let present = |target| if let Target::Present(ino) = target { Some(ino) } else { None };
    let mut files = match subject {
        Subject::Inode(ino) | Subject::Locked(ino, _) => vec![*ino],
        Subject::Name((dir, name)) | Subject::Opened((dir, name)) => {
            cached_targets(services, *dir, name).flatten().filter_map(present).collect()
        }
    };
    files.retain(|ino| services.client.locks.has_exclusive(*ino));
    files
}

/// What a name and that of its database lead to, as far as they are cached.
fn cached_targets(
    services: &Services,
    dir: Ino,
    name: &Name,
) -> impl Iterator<Item = Option<Target>> {
    let names = [name.clone()].into_iter().chain(Name::new(sqlite::database_name(name.as_bytes())));
    names.map(move |name| services.client.metadata.name(dir, &name))
}

fn refusal(services: &Services, ino: Ino) -> FsError {
    let path = services.client.metadata.named(ino);
    FsError::new(
        Code::Io,
        format!("a program has lost its lock on {path}, and must close the file"),
    )
}
