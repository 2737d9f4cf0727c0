//! The losses of one file: its unsaved data, its record locks and its version.

use crate::limits::LOST_LOCKS_MAX;
use crate::{Ino, Seq};
use std::fmt;

/// What was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Unsaved data, or the journal that later writes need.
    Data,
    /// The record locks.
    Locks,
    /// The lease of a file that was locked until its close, and another client has changed it.
    Lease,
}

/// What a handle or a commit is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads or locks the file.
    Read,
    /// Writes at its end, which does not depend on what the program has read.
    Append,
    /// Writes at an offset, or changes the size.
    Write,
    /// Commits the unsaved data.
    Commit,
}

/// The answer of [`FileLosses::admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No loss is in the way.
    Proceed,
    /// The call fails.
    Fail(Cause),
    /// The unsaved data must move to the recovery area.
    Recover,
}

/// Why unsaved data moves to the recovery area.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reason {
    /// Another client has changed or locked the file.
    #[default]
    Conflict,
    /// The file no longer exists.
    FileGone,
    /// The server refuses the mount.
    MountRefused,
    /// The server has lost the version that the data is based on.
    BaseLost,
    /// The data is corrupt.
    Corrupt,
    /// The data predates a reboot.
    MachineStopped,
    /// It is a truncation that no data has followed.
    Unwritten,
    /// The SQLite journal that can roll it back was refused.
    JournalRefused,
    /// It was written under a lock on another file, and that lock is lost.
    LockLost,
    /// The create of the file was refused, with this error.
    CreateRefused(String),
    /// The same, because another client has created that name. The create was not exclusive.
    NameTaken(String),
    /// The commit was cancelled, with this error.
    Cancelled(String),
    /// The cache needs the space, and the commit fails with this error.
    CacheFull(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut without_lease = |text| write!(out, "the write lease was lost, and {text}");
        match self {
            Reason::Conflict => without_lease("the file was locked or changed by others"),
            Reason::FileGone => without_lease("the file is gone"),
            Reason::MountRefused => without_lease("the server refuses this mount"),
            Reason::BaseLost => without_lease("the server has lost changes to the file"),
            Reason::Corrupt => {
                out.write_str("unsaved bytes in the cache do not match their checksum")
            }
            Reason::MachineStopped => {
                out.write_str("the machine stopped before the work was committed")
            }
            Reason::Unwritten => out.write_str("the program ended before it wrote the new content"),
            Reason::JournalRefused => out.write_str("the file's journal could not be saved"),
            Reason::LockLost => out.write_str("the program that wrote it has lost a lock"),
            Reason::CreateRefused(error) | Reason::NameTaken(error) => {
                write!(out, "the server refused to create the file: {error}")
            }
            Reason::Cancelled(error) => out.write_str(error),
            Reason::CacheFull(error) => write!(out, "the cache was full, and {error}"),
        }
    }
}

/// A lost lock under which data was written. The server accepts that data only if no other client
/// holds the lock, or has changed anything in its directory or below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostLock {
    /// The locked file.
    pub ino: Ino,
    /// Its directory.
    pub dir: Ino,
    /// The lapse of the session in which it was lost.
    pub lapse: Seq,
}

/// An input of [`FileLosses::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The record locks were lost.
    LocksLost,
    /// The open handles must not write any more, although no data is unsaved.
    WritersStopped,
    /// A locked file has lost its lease: at this version, or with unsaved data.
    LeaseLost(Option<u64>),
    /// A new lease was granted at this version.
    LeaseGranted(u64),
    /// The server has lost this version.
    VersionLost(u64),
    /// The unsaved data may be lost for this reason. The first reason stays.
    Endangered(Reason),
    /// The unsaved data must not be committed.
    Rejected(Reason),
    /// The unsaved data was written under a lost lock. `None`: the server cannot check that lock.
    WrittenUnder(Option<LostLock>),
    /// No data is unsaved.
    Clean,
    /// The unsaved data starts to move to the recovery area.
    MoveBegan,
    /// The server has that data after all, which retracts the loss.
    FoundOnServer,
    /// The recovery area has the data.
    Moved,
    /// An attempt to move it has ended, with or without success.
    AttemptEnded,
}

#[derive(Clone, Copy, Debug)]
struct Loss {
    cause: Cause,
    position: u64,
    is_retractable: bool,
}

/// The losses of one file. It keeps at most two of each cause.
#[derive(Debug, Default)]
pub struct FileLosses {
    position: u64,
    losses: Vec<Loss>,
    is_rejected: bool,
    lost_locks: Vec<LostLock>,
    is_moving: bool,
    reason: Reason,
    lease_lost_at: Option<u64>,
    lost_version: Option<u64>,
}

impl FileLosses {
    /// The stamp of a handle or a commit that begins now. Only later losses concern it.
    pub fn stamp(&self) -> u64 {
        self.position
    }

    /// Decides about an access by a handle or a commit with this `stamp`.
    pub fn admit(&self, stamp: u64, access: Access) -> Verdict {
        let causes: &[Cause] = match access {
            Access::Read => &[Cause::Locks],
            Access::Append => &[Cause::Locks, Cause::Data],
            Access::Write => &[Cause::Locks, Cause::Data, Cause::Lease],
            Access::Commit if self.is_rejected => return Verdict::Recover,
            Access::Commit => &[Cause::Data],
        };
        let cause = causes.iter().find(|cause| self.latest(**cause) > stamp);
        cause.map_or(Verdict::Proceed, |cause| Verdict::Fail(*cause))
    }

    /// The position of the latest loss with this cause, or 0.
    pub fn latest(&self, cause: Cause) -> u64 {
        self.losses.iter().rfind(|loss| loss.cause == cause).map_or(0, |loss| loss.position)
    }

    /// Whether the unsaved data must not be committed.
    pub fn is_rejected(&self) -> bool {
        self.admit(self.position, Access::Commit) == Verdict::Recover
    }

    /// The lost locks that each commit of the unsaved data must name.
    pub fn lost_locks(&self) -> &[LostLock] {
        &self.lost_locks
    }

    /// Whether the first attempt to move the data to the recovery area is running.
    pub fn is_moving(&self) -> bool {
        self.is_moving
    }

    /// The reason for the recovery area.
    pub fn reason(&self) -> &Reason {
        &self.reason
    }

    /// Whether the unsaved data is intact, and another client has merely changed, replaced or
    /// created the file first. Data under a lost lock must not reach the server, even as a copy.
    pub fn is_ordinary_conflict(&self) -> bool {
        matches!(self.reason, Reason::Conflict | Reason::FileGone | Reason::NameTaken(_))
            && self.latest(Cause::Locks) == 0
            && self.lost_locks.is_empty()
    }

    /// Whether the server has lost this version.
    pub fn is_version_lost(&self, version: u64) -> bool {
        self.lost_version == Some(version)
    }

    /// Processes an event.
    pub fn step(&mut self, event: Event) {
        match event {
            Event::LocksLost => self.add(Cause::Locks, false),
            Event::WritersStopped => self.add(Cause::Data, false),
            Event::LeaseLost(version) => self.lease_lost_at = version,
            Event::LeaseGranted(version) => {
                if self.lease_lost_at.take().is_some_and(|lost_at| lost_at != version) {
                    self.add(Cause::Lease, false);
                }
            }
            Event::VersionLost(version) => self.lost_version = Some(version),
            Event::Endangered(reason) if self.reason == Reason::Conflict => self.reason = reason,
            Event::Endangered(_) => {}
            Event::Rejected(reason) => {
                self.is_rejected = true;
                self.step(Event::Endangered(reason));
            }
            Event::WrittenUnder(Some(lock)) if self.lost_locks.contains(&lock) => {}
            Event::WrittenUnder(Some(lock)) if self.lost_locks.len() < LOST_LOCKS_MAX => {
                self.lost_locks.push(lock);
                self.step(Event::Endangered(Reason::LockLost));
            }
            Event::WrittenUnder(_) => self.step(Event::Rejected(Reason::LockLost)),
            Event::Clean => {
                (self.is_rejected, self.reason) = (false, Reason::Conflict);
                self.lost_locks.clear();
            }
            Event::MoveBegan => {
                self.add(Cause::Data, true);
                (self.is_rejected, self.is_moving) = (false, true);
            }
            Event::FoundOnServer => {
                self.losses.retain(|loss| !loss.is_retractable);
                self.lost_locks.clear();
                self.reason = Reason::Conflict;
            }
            Event::Moved => {
                self.losses.iter_mut().for_each(|loss| loss.is_retractable = false);
                self.lost_locks.clear();
                self.reason = Reason::Conflict;
            }
            Event::AttemptEnded => self.is_moving = false,
        }
    }

    fn add(&mut self, cause: Cause, is_retractable: bool) {
        // A loss covers the earlier ones, but its retraction uncovers the last of them.
        let earlier = self.latest(cause);
        self.losses.retain(|loss| loss.cause != cause);
        if is_retractable && earlier != 0 {
            self.losses.push(Loss { cause, position: earlier, is_retractable: false });
        }
        self.position += 1;
        self.losses.push(Loss { cause, position: self.position, is_retractable });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCESSES: [Access; 4] = [Access::Read, Access::Append, Access::Write, Access::Commit];

    fn after(events: impl IntoIterator<Item = Event>) -> FileLosses {
        let mut losses = FileLosses::default();
        events.into_iter().for_each(|event| losses.step(event));
        losses
    }

    fn admitted(losses: &FileLosses, stamp: u64) -> [bool; 4] {
        ACCESSES.map(|access| losses.admit(stamp, access) == Verdict::Proceed)
    }

    #[test]
    fn loss_stops_only_older_stamps_and_only_the_accesses_that_rely_on_it() {
        let expired = Event::LeaseLost(Some(3));
        for (events, expected) in [
            (vec![Event::LocksLost], [false, false, false, true]),
            (vec![Event::MoveBegan], [true, false, false, false]),
            (vec![expired.clone(), Event::LeaseGranted(4)], [true, true, false, true]),
            (vec![expired, Event::LeaseGranted(3), Event::LeaseGranted(4)], [true; 4]),
        ] {
            let losses = after(events.clone());
            assert_eq!(admitted(&losses, 0), expected, "{events:?}");
            assert_eq!(admitted(&losses, losses.stamp()), [true; 4], "{events:?}");
        }
    }

    #[test]
    fn retraction_restores_the_earlier_loss() {
        let mut losses = after([Event::MoveBegan, Event::Moved]);
        let between = losses.stamp();
        losses.step(Event::MoveBegan);
        assert_eq!(losses.admit(between, Access::Write), Verdict::Fail(Cause::Data));
        for _ in 0..2 {
            losses.step(Event::FoundOnServer);
            assert_eq!(losses.admit(between, Access::Write), Verdict::Proceed);
            assert_eq!(losses.admit(0, Access::Write), Verdict::Fail(Cause::Data));
        }
    }

    #[test]
    fn rejected_data_keeps_its_first_reason_until_it_has_moved() {
        let mut losses =
            after([Event::Rejected(Reason::LockLost), Event::Endangered(Reason::FileGone)]);
        assert_eq!(losses.admit(losses.stamp(), Access::Commit), Verdict::Recover);
        losses.step(Event::MoveBegan);
        assert!(losses.is_moving() && !losses.is_rejected());
        assert_eq!(losses.reason(), &Reason::LockLost);
        [Event::Moved, Event::AttemptEnded].into_iter().for_each(|event| losses.step(event));
        assert!(!losses.is_moving() && losses.reason() == &Reason::Conflict);
        assert!(!after([Event::Rejected(Reason::LockLost), Event::Clean]).is_rejected());
    }

    #[test]
    fn conflict_is_ordinary_only_without_a_lost_lock_or_damage() {
        let is_ordinary = |event| after([event, Event::MoveBegan]).is_ordinary_conflict();
        assert!(is_ordinary(Event::LeaseLost(None)));
        assert!(is_ordinary(Event::Endangered(Reason::FileGone)));
        let refused = Reason::CreateRefused(String::new());
        let others = [Reason::Corrupt, Reason::MachineStopped, refused].map(Event::Endangered);
        let under_locks = [Event::LocksLost, Event::WrittenUnder(None)];
        assert!(!others.into_iter().chain(under_locks).any(is_ordinary));
    }

    #[test]
    fn repeated_losses_take_bounded_space() {
        let round = [Event::LocksLost, Event::WritersStopped, Event::MoveBegan, Event::MoveBegan];
        assert_eq!(after(round.into_iter().cycle().take(1000)).losses.len(), 3);
    }
}
