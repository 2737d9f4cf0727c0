//! One path: looks at both sides, decides, and carries the step out.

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

/// What whoever wants to fill or empty a directory needs.
pub const FILLABLE: u32 = 0o700;

/// How far a path is.
#[derive(Debug, PartialEq, Eq)]
pub enum Settled {
    /// Both sides agree.
    InStep,
    /// Something was done: look again, after all that is below it if `last`.
    Again {
        /// See there.
        last: bool,
    },
    /// Something is to be removed on one side, which needs a permission.
    Remove {
        /// Whether here, or at the server.
        here: bool,
        /// Whether it counts: it is no directory.
        file: bool,
    },
    /// It was removed on one side and is to come back there, as the other has changed it. If it was renamed, that
    /// comes first.
    ComesBack,
    /// What was here has another name now, which is to be looked at, too.
    Copied(Vec<u8>),
    /// It was at this path before, and the other side is to rename it, too.
    Renamed(Vec<u8>, Follow),
}

/// When a path is decided.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    /// All that is below it is done.
    pub last: bool,
    /// It may be removed, or come back.
    pub remove: bool,
}

/// Brings one path a step further.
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
        // Only its time has changed. That is noted, so that the removal finds what was agreed.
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
    /// Notes that both sides have what is here.
    pub fn agree(
        &self,
        path: &[u8],
        here: &Local,
        there: &Stored,
        kept: Kept,
    ) -> Result<(), Trouble> {
        let state = State { thing: here.state.thing.clone(), kept };
        let stored = Stored { state, ..*there };
        // Other extended attributes show in nothing but the ctime: without it they are compared again.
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

    /// Gives both sides the same attributes. Their content is the same.
    async fn keep(
        &self,
        path: &[u8],
        here: Local,
        there: Stored,
        known: Option<&Record>,
        kept: Kept,
    ) -> Result<Settled, Trouble> {
        // Before anything is changed: cut off, it is decided in the same way again.
        let before = known.map_or(here.state.kept, |known| known.stored.state.kept);
        self.agree(path, &here, &there, before)?;
        let place = self.place(path);
        let xattrs = self.xattrs_to_give(&place, &here, &there, kept).await?;
        let mut has = there.state.kept;
        if has.xattrs != kept.xattrs {
            // Its owner may have taken the permission to write from himself.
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
            // Somebody may have written in between, which the new time would hide: without its ctime the
            // file is read once more.
            let ctime = Timestamp::default();
            stamp = Stamp { ctime, mtime: kept.mtime, ..here.stamp };
        }
        self.agree(path, &Local { stamp, ..here }, &there, kept)?;
        Ok(Settled::Again { last: true })
    }

    /// The extended attributes that one side has and the other is to get. `Changed` if it has others by now.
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

    /// Removes what is here. `other`: the server has something else of that name.
    async fn delete_here(&self, path: &[u8], here: Local, other: bool) -> Result<Settled, Trouble> {
        // A tree that is away as a whole was not emptied.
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

    /// Removes what is at the server.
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

    /// A directory at the server that should go has something in it. What is synced goes or comes first, or
    /// stays if `here` is in its way; what is not brings the directory back here.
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

    /// Whether a path cannot be here because something above it is no directory.
    fn is_blocked_here(&self, path: &[u8]) -> Result<bool, Trouble> {
        for above in above(path) {
            let meta = self.root.meta(above)?;
            if !meta.as_ref().is_some_and(std::fs::Metadata::is_dir) {
                return Ok(meta.is_some());
            }
        }
        Ok(false)
    }

    /// The same at the server.
    pub async fn is_blocked_there(&self, path: &[u8]) -> Result<bool, Trouble> {
        for above in above(path) {
            let found = self.client.look(&self.place(above)).await?;
            if found.as_ref().is_none_or(|found| found.attr.kind != Kind::Directory) {
                return Ok(found.is_some());
            }
        }
        Ok(false)
    }

    /// Gives what is here another name, so that the server's has its place.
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

    /// Makes the directories above a path here, as they are at the server.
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

    /// Makes a directory that its owner can fill, and notes it at once: whoever sees it may rename it. Its mode
    /// is that of the server when it is filled.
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

    /// Makes the directories above a path at the server, as they are here. `Changed` if there were none to make.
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
