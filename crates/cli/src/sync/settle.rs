//! Synchronizes one path: examines both sides, decides on a step, and executes it.

use super::examine::Examination;
use super::journal::Record;
use super::place::{Spot, Stamp, is_absent};
use super::sides::{Local, Sides};
use super::trouble::{Trouble, Why};
use crate::path::{TreePath, split};
use crate::xattrs::{self, Xattrs};
use dfs_core::attr::Kind;
use dfs_core::sync::{Follow, Kept, State, Step, Stored, Thing, above};
use dfs_core::time::Timestamp;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

/// The permissions that the owner needs to add and remove directory entries.
pub const FILLABLE: u32 = 0o700;

/// The outcome of a step.
#[derive(Debug, PartialEq, Eq)]
pub enum Settled {
    /// Both sides agree.
    InStep,
    /// A step was executed, and the path must be examined again.
    Again {
        /// Examine it only after its descendants.
        last: bool,
    },
    /// The path is to be deleted on one side, which needs approval.
    Remove {
        /// Whether to delete locally or on the server.
        here: bool,
        /// Whether it counts toward the mass deletion limit; directories do not.
        file: bool,
    },
    /// One side deleted the path and the other changed it, so it is to be restored. Rename
    /// detection runs first.
    ComesBack,
    /// The local entry became a conflict copy at this path, which must be examined too.
    Copied(Vec<u8>),
    /// The entry was renamed from this path, and the other side must follow.
    Renamed(Vec<u8>, Follow),
}

/// The context in which a step runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    /// All descendants are done.
    pub last: bool,
    /// The path may be deleted or restored.
    pub remove: bool,
}

/// Executes the next step for a path.
pub async fn settle(sides: &Arc<Sides>, path: &[u8], turn: Turn) -> Result<Settled, Trouble> {
    sides.with_access(&[path], || advance(sides, path, turn)).await
}

/// Runs the checks that a decision needs before it is executed.
async fn guard(sides: &Sides, found: &Examination, turn: Turn) -> Result<(), Trouble> {
    if found.step != Step::Nothing {
        sides.guard_local()?;
    }
    let follows_server = match found.step {
        Step::DeleteHere => turn.remove,
        Step::Fetch | Step::Keep(_) => found.known.is_some(),
        _ => false,
    };
    if follows_server {
        sides.guard_server().await?;
    }
    if follows_server && found.step == Step::DeleteHere {
        sides.guard_remote_rules().await?;
    }
    Ok(())
}

async fn advance(sides: &Arc<Sides>, path: &[u8], turn: Turn) -> Result<Settled, Trouble> {
    let found = sides.examine(path).await?;
    guard(sides, &found, turn).await?;
    let Examination { here, there, known, origin, step, was_compared } = found;
    if let Some((from, follow)) = origin {
        return Ok(Settled::Renamed(from, follow));
    }
    if let (true, Step::DeleteThere, Some(known), Some(there)) =
        (was_compared, step, &known, &there)
    {
        // Only the time has changed. Record it, so that the deletion finds the expected state.
        sides.journal().set(path, Some(Record { stored: there.clone(), stamp: known.stamp }))?;
        return Ok(Settled::Again { last: false });
    }
    let is_dir = here.as_ref().is_some_and(|here| here.state.thing == Thing::Directory);
    // The mode of a directory is only reliable while no step below it is in flight.
    let changes_mode = matches!(step, Step::Keep(_)) || (step == Step::Agree && known.is_some());
    if is_dir && changes_mode && !turn.last {
        return Ok(Settled::Again { last: true });
    }
    if is_dir && matches!(step, Step::Nothing | Step::Agree) {
        sides.check_listable(path).await?;
    }
    let is_gone = here.is_none() || there.is_none();
    if known.is_some() && is_gone && matches!(step, Step::Fetch | Step::Store) && !turn.remove {
        return Ok(Settled::ComesBack);
    }
    match (step, here, there) {
        (Step::Nothing, Some(here), _) => {
            if let Some(known) = known.filter(|known| known.stamp != here.stamp) {
                sides.journal().set(path, Some(Record { stamp: here.stamp, ..known }))?;
            }
            Ok(Settled::InStep)
        }
        (Step::Nothing, None, _) => Ok(Settled::InStep),
        (Step::Agree, Some(here), Some(there)) => {
            sides.agree(path, &here, &there, there.state.kept)?;
            Ok(Settled::InStep)
        }
        (Step::Agree, ..) => {
            sides.journal().set(path, None)?;
            Ok(Settled::InStep)
        }
        (Step::Keep(kept), Some(here), Some(there)) => {
            sides.keep(path, here, there, known.as_ref(), kept).await
        }
        (Step::Fetch, here, Some(there)) => sides.fetch(path, here, there, known.as_ref()).await,
        // Other machines would stop at the invalid line, too.
        (Step::Store, ..) if sides.ignore.is_invalid_here => Ok(Settled::InStep),
        (Step::Store, Some(here), there) => sides.store(path, here, there, known.as_ref()).await,
        (Step::DeleteHere, Some(here), there) if turn.remove => {
            sides.delete_here(path, here, there.is_some()).await
        }
        (Step::DeleteThere, here, Some(there)) if turn.remove => {
            sides.delete_there(path, here, there).await
        }
        (Step::DeleteHere | Step::DeleteThere, ..) => {
            let file = known.is_some_and(|known| known.stored.state.thing != Thing::Directory);
            Ok(Settled::Remove { here: step == Step::DeleteHere, file })
        }
        (Step::Conflict, Some(here), _) => sides.conflict(path, &here),
        _ => Err(Trouble::Changed),
    }
}

impl Sides {
    /// Records the local entry as the synchronized state.
    pub fn agree(
        &self,
        path: &[u8],
        here: &Local,
        there: &Stored,
        kept: Kept,
    ) -> Result<(), Trouble> {
        let state = State { thing: here.state.thing.clone(), kept };
        let stored = Stored { state, ..*there };
        // Only the ctime reveals a change of extended attributes. Clear it to force a comparison.
        let same = here.state.kept.xattrs == kept.xattrs;
        let ctime = if same { here.stamp.ctime } else { Timestamp::default() };
        let record = Record { stored, stamp: Stamp { ctime, ..here.stamp } };
        Ok(self.journal().set(path, Some(record))?)
    }

    /// The server omits the entries of a directory that this user cannot list.
    async fn check_listable(&self, path: &[u8]) -> Result<(), Trouble> {
        let has_records = self.journal().below(path).next().is_some();
        match has_records || self.client.can_list(&self.place(path)).await? {
            true => Ok(()),
            false => Err(Trouble::Refused(Why::Rule("no permission to list it on the server"))),
        }
    }

    /// Gives both sides the same attributes. Their data is already equal.
    async fn keep(
        &self,
        path: &[u8],
        here: Local,
        there: Stored,
        known: Option<&Record>,
        kept: Kept,
    ) -> Result<Settled, Trouble> {
        // Record the state first, so that an interrupted step leads to the same decision again.
        let before = known.map_or(here.state.kept, |known| known.stored.state.kept);
        self.agree(path, &here, &there, before)?;
        let place = self.place(path);
        let xattrs = self.xattrs_to_give(&place, &here, &there, kept).await?;
        let mut has = there.state.kept;
        if has.xattrs != kept.xattrs {
            // The owner may have removed their own write permission.
            let writable = Kept { mode: has.mode | 0o200, ..has };
            self.client.change(&place, has, writable).await?;
            self.client.user_xattrs(&place, xattrs.as_deref()).await?;
            has = writable;
        }
        self.client.change(&place, has, kept).await?;
        let mut stamp = here.stamp;
        if here.state.kept != kept {
            let xattrs = xattrs.filter(|_| here.state.kept.xattrs != kept.xattrs);
            if !here.spot.keep(kept, xattrs.as_ref(), &here.stamp)? {
                return Err(Trouble::Changed);
            }
            // The new mtime would hide a concurrent write. Clear the ctime so that the file is read
            // again.
            let ctime = Timestamp::default();
            stamp = Stamp { ctime, mtime: kept.mtime, ..here.stamp };
        }
        self.agree(path, &Local { stamp, ..here }, &there, kept)?;
        Ok(Settled::Again { last: true })
    }

    /// The extended attributes to copy to the other side. Fails with `Changed` if they changed.
    async fn xattrs_to_give(
        &self,
        place: &TreePath,
        here: &Local,
        there: &Stored,
        kept: Kept,
    ) -> Result<Option<Xattrs>, Trouble> {
        let found =
            match (here.state.kept.xattrs == kept.xattrs, there.state.kept.xattrs == kept.xattrs) {
                (true, true) => return Ok(None),
                (true, false) => xattrs::read(&here.spot.at())?,
                _ => self.client.user_xattrs(place, None).await?,
            };
        if xattrs::checksum(&found) == kept.xattrs {
            Ok(Some(found))
        } else {
            Err(Trouble::Changed)
        }
    }

    /// Deletes the local entry. `other`: the server has a different entry with that name.
    async fn delete_here(&self, path: &[u8], here: Local, other: bool) -> Result<Settled, Trouble> {
        // If the whole remote directory is missing, its files were not deleted by a user.
        self.guard_remote_directory().await?;
        if here.state.thing != Thing::Directory {
            self.take_out(&here.spot, path, &here.stamp)?;
        } else if let Err(error) = std::fs::remove_dir(here.spot.at()) {
            let is_full = error.kind() == std::io::ErrorKind::DirectoryNotEmpty;
            return match is_full {
                true if other => self.conflict(path, &here),
                true if self.has_only_ignored(path)? => {
                    self.journal().set(path, None)?;
                    Ok(Settled::InStep)
                }
                true if self.is_blocked_there(path).await? => Err(Trouble::Blocked),
                true => Err(Trouble::NotEmpty),
                false => Err(error.into()),
            };
        } else {
            self.log.event(path, "directory deleted locally");
        }
        here.spot.sync()?;
        self.journal().set(path, None)?;
        Ok(Settled::Again { last: false })
    }

    /// Deletes the server's entry.
    async fn delete_there(
        &self,
        path: &[u8],
        here: Option<Local>,
        there: Stored,
    ) -> Result<Settled, Trouble> {
        if !self.root.is_there() {
            return Err(Trouble::Changed);
        }
        self.guard_deletion(path)?;
        if there.state.thing == Thing::Directory {
            let place = self.place(path);
            let entry = self.client.look(&place).await?.ok_or(Trouble::Changed)?;
            if entry.attr.size > 0 {
                return self.emptied_there(path, here).await;
            }
        }
        self.client.remove(&self.place(path), &there).await?;
        self.log.event(path, "deleted on the server");
        self.journal().set(path, None)?;
        Ok(Settled::Again { last: false })
    }

    /// Handles a non-empty server directory that is to be deleted. Synced entries are handled
    /// first, or stay if `here` is in their way. Ignored entries bring the directory back locally.
    async fn emptied_there(&self, path: &[u8], here: Option<Local>) -> Result<Settled, Trouble> {
        let filter = crate::client::Filter::default();
        let mut pages = self.client.pages(&self.place(path), filter);
        while let Some(page) = pages.next().await.map_err(|_| Trouble::NotEmpty)? {
            let is_synced = |entry: &crate::client::Entry| {
                let path = crate::path::join(path, &entry.path);
                !self.ignore.has(&path, entry.attr.kind == Kind::Directory)
            };
            if page.entries.iter().any(is_synced) {
                return match here {
                    Some(here) => self.conflict(path, &here),
                    None if self.is_blocked_here(path)? => Err(Trouble::Blocked),
                    None => Err(Trouble::NotEmpty),
                };
            }
        }
        self.journal().set(path, None)?;
        Ok(Settled::Again { last: false })
    }

    /// Whether a local ancestor of the path is not a directory.
    fn is_blocked_here(&self, path: &[u8]) -> Result<bool, Trouble> {
        for above in above(path) {
            let meta = self.root.meta(above)?;
            if !meta.as_ref().is_some_and(std::fs::Metadata::is_dir) {
                return Ok(meta.is_some());
            }
        }
        Ok(false)
    }

    /// Whether an ancestor of the path on the server is not a directory.
    pub async fn is_blocked_there(&self, path: &[u8]) -> Result<bool, Trouble> {
        for above in above(path) {
            let found = self.client.look(&self.place(above)).await?;
            if found.as_ref().is_none_or(|found| found.attr.kind != Kind::Directory) {
                return Ok(found.is_some());
            }
        }
        Ok(false)
    }

    /// Renames the local entry to a conflict copy, to make room for the server's.
    fn conflict(&self, path: &[u8], here: &Local) -> Result<Settled, Trouble> {
        let copy = self.rename_to_copy(&here.spot.at(), path)?;
        Ok(Settled::Copied(copy))
    }

    /// Whether a local directory has entries, and each is ignored, special, or such a directory.
    pub fn has_only_ignored(&self, path: &[u8]) -> Result<bool, Trouble> {
        use std::os::unix::ffi::OsStrExt;
        let mut left = vec![path.to_vec()];
        while let Some(path) = left.pop() {
            let (dir, mut is_empty) = (self.root.dir(&path)?, true);
            for entry in super::place::reached(&dir, ".".as_ref()).read_dir()? {
                let entry = entry?;
                is_empty = false;
                let path = crate::path::join(&path, entry.file_name().as_bytes());
                match entry.file_type()? {
                    kind if self.ignore.has(&path, kind.is_dir()) => {}
                    kind if kind.is_dir() => left.push(path),
                    kind if kind.is_file() || kind.is_symlink() => return Ok(false),
                    _ => {}
                }
            }
            if is_empty {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Creates the missing local ancestors of a path, with the server's attributes.
    pub async fn make_above_here(&self, path: &[u8]) -> Result<(), Trouble> {
        for above in above(path) {
            let Some(spot) = self.root.spot(above)? else { return Err(Trouble::Changed) };
            match spot.meta()? {
                Some(meta) if meta.is_dir() => continue,
                Some(_) => return Err(Trouble::Blocked),
                None => {}
            }
            let there = self.there(above).await?.ok_or(Trouble::Changed)?;
            self.make_dir_here(above, &spot, &there)?;
        }
        Ok(())
    }

    /// Creates a local directory that its owner can fill, and records it immediately, because a
    /// user may rename it at any time. It gets the server's mode once it is filled.
    pub fn make_dir_here(&self, path: &[u8], spot: &Spot, there: &Stored) -> Result<(), Trouble> {
        std::fs::create_dir(spot.at())?;
        let kept = Kept { mode: there.state.kept.mode | FILLABLE, ..Kept::default() };
        let state = State { thing: Thing::Directory, kept };
        let stored = Stored { state, ..*there };
        std::fs::set_permissions(spot.at(), Permissions::from_mode(kept.mode))?;
        spot.open()?.sync_all()?;
        spot.sync()?;
        Ok(self.journal().set(path, Some(Record { stored, stamp: Stamp::default() }))?)
    }

    /// Creates the missing ancestors of a path on the server. Fails with `Changed` if none is
    /// missing.
    pub async fn make_above_there(&self, path: &[u8]) -> Result<(), Trouble> {
        self.guard_remote_directory().await?;
        let parent = split(path).0;
        if parent.is_empty() || self.client.look(&self.place(parent)).await?.is_some() {
            return Err(Trouble::Changed);
        }
        for above in above(path) {
            let here = self.root.spot(above)?.map(|spot| spot.meta()).transpose();
            let here =
                here.or_else(|error| if is_absent(&error) { Ok(None) } else { Err(error) })?;
            let mode = here.flatten().ok_or(Trouble::Changed)?.permissions().mode() & 0o777;
            match self.client.make_one(&self.place(above), mode | FILLABLE).await {
                Err(error) if error.code != dfs_core::Code::Exists => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }
}
