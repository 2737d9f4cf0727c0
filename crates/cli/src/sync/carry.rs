//! Bringing what one side has to the other.

use super::content;
use super::journal::Record;
use super::place::{Spot, Stamp};
use super::settle::{FILLABLE, Settled};
use super::sides::{Local, Sides, stored};
use super::trouble::Trouble;
use super::workdir::TEMPORARY;
use crate::client::{Entry, Header, Piece};
use crate::transfer::PIECES_AHEAD;
use crate::xattrs;
use dfs_core::Code;
use dfs_core::planted::{Fault, planted};
use dfs_core::sync::{Kept, State, Stored, Thing};
use dfs_core::time::Timestamp;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// A file in our folder that goes unless it got a name.
struct Arriving(PathBuf);

impl Drop for Arriving {
    fn drop(&mut self) {
        // It has its name, as a rule.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Sides {
    /// Puts here what is at the server, in place of what `here` says.
    pub async fn fetch(
        &self,
        path: &[u8],
        here: Option<Local>,
        there: Stored,
        known: Option<&Record>,
    ) -> Result<Settled, Trouble> {
        let expected = here.map(|here| (here.stamp, here.state.kept));
        let Some(spot) = self.root.spot(path)? else {
            self.make_above_here(path).await?;
            return Err(Trouble::Changed);
        };
        spot.check_writable()?;
        let arriving = self.arriving();
        let stamp = expected.as_ref().map(|(stamp, _)| stamp);
        let (Stored { state, version, ino }, has_xattrs) = match there.state.thing {
            Thing::Directory => {
                self.make_dir_here(path, &spot, &there)?;
                return Ok(Settled::Again { last: true });
            }
            Thing::Link(target) => {
                std::os::unix::fs::symlink(OsStr::from_bytes(&target), &arriving.0)?;
                let state = State { thing: Thing::Link(target), kept: Kept::default() };
                (Stored { state, version: 0, ino: there.ino }, false)
            }
            Thing::File { .. } => {
                let (before, here) = (known.map(|known| known.stored.state.kept), &expected);
                let kept = |there| match here {
                    Some((_, here)) => Kept::merged(before, *here, there).mode,
                    None => there.mode,
                };
                self.receive(path, &arriving.0, kept).await?
            }
        };
        // The directory may have been moved out of the tree during the download.
        let spot = self.root.spot(path)?.ok_or(Trouble::Changed)?;
        self.guard_local()?;
        let is_file = matches!(state.thing, Thing::File { .. });
        // Those that it has here stay until both sides are compared.
        let xattrs = match expected {
            Some(_) if is_file => xattrs::read(&spot.at())?,
            _ => Vec::new(),
        };
        if !xattrs.is_empty() {
            xattrs::write(&arriving.0, &xattrs)?;
        }
        let new = arriving.0.symlink_metadata()?;
        let (new, new_mode) = (Stamp::of(&new), new.mode() & 0o777);
        self.put_in(&arriving.0, &spot, path, stamp)?;
        // Its new name has changed its ctime; if anything else has changed, too, it is read again.
        let placed = spot.meta()?.map(|meta| Stamp::of(&meta));
        let mut stamp = placed.filter(|placed| placed.is_same_content(&new)).unwrap_or(new);
        self.flush_name(spot).await?;
        let before = known.map(|known| known.stored.state.kept);
        let mode = before.map_or(state.kept.mode, |before| before.mode);
        // What is new here has none yet.
        let agreed = before.filter(|_| expected.is_some()).map_or(0, |before| before.xattrs);
        let has_xattrs = has_xattrs || agreed != 0 || !xattrs.is_empty();
        if has_xattrs {
            stamp.ctime = Timestamp::default();
        }
        let again = is_file && (mode != state.kept.mode || new_mode != mode || has_xattrs);
        let state = State { kept: Kept { mode, xattrs: agreed, ..state.kept }, ..state };
        let record = Record { stored: Stored { state, version, ino }, stamp };
        self.journal().set(path, Some(record))?;
        Ok(if again { Settled::Again { last: false } } else { Settled::InStep })
    }

    /// Makes a new name durable. If the journal recorded it first, a power loss would look like a
    /// deletion or an edit by the user.
    async fn flush_name(&self, spot: Spot) -> std::io::Result<()> {
        if planted(Fault::SyncDownloadUnflushed) {
            return Ok(());
        }
        self.host.blocking(async move { spot.sync() }).await
    }

    fn arriving(&self) -> Arriving {
        Arriving(self.root.own(&format!("{TEMPORARY}{}", self.number())))
    }

    /// Adds the server's version of a file to the kept files.
    async fn keep_remote_version(&self, path: &[u8]) -> Result<(), Trouble> {
        let arriving = self.arriving();
        self.receive(path, &arriving.0, |kept| kept.mode).await?;
        let stamp = Stamp::of(&arriving.0.symlink_metadata()?);
        let id = self.retention().add(&arriving.0, path, "overwritten", stamp)?;
        self.log
            .event(path, &format!("the server's version is newer than the upload; kept as @{id}"));
        Ok(())
    }

    /// Writes a file of the server to `to`. What it is, with the attributes at the server, and whether there
    /// may be extended ones.
    async fn receive(
        &self,
        path: &[u8],
        to: &Path,
        mode: impl Fn(Kept) -> u32,
    ) -> Result<(Stored, bool), Trouble> {
        let mut content = self.client.content(&self.place(path)).await?;
        let there = stored(&content.entry)?;
        let Thing::File { size, .. } = there.state.thing else { return Err(Trouble::Changed) };
        let kept = Kept { mode: mode(there.state.kept), ..there.state.kept };
        let (pieces, arrived) = mpsc::channel(PIECES_AHEAD);
        let to = to.to_owned();
        let writing = self.host.blocking(async move { content::write(&to, kept, arrived).await });
        let received = loop {
            let piece = match content.piece().await {
                Ok(piece) => piece,
                Err(error) => break Err(error),
            };
            let is_last = piece == Piece::End;
            // Whoever writes says himself why he has stopped.
            if pieces.send(piece).await.is_err() || is_last {
                break Ok(());
            }
        };
        drop(pieces);
        let written = writing.await?;
        received?;
        let (checksum, stamp) = written.ok_or(Trouble::Changed)?;
        if stamp.size != size {
            return Err(Trouble::Changed);
        }
        let thing = Thing::File { size, checksum: Some(checksum) };
        let state = State { thing, kept: there.state.kept };
        Ok((Stored { state, ..there }, content.entry.attr.has_xattrs))
    }

    /// Puts at the server what is here, in place of what `there` says.
    pub async fn store(
        &self,
        path: &[u8],
        here: Local,
        there: Option<Stored>,
        known: Option<&Record>,
    ) -> Result<Settled, Trouble> {
        let place = self.place(path);
        let made = match &here.state.thing {
            // An unreadable subdirectory is reported under its own name.
            Thing::Directory if self.has_only_ignored(path).unwrap_or(false) => {
                return Ok(Settled::InStep);
            }
            Thing::Directory => {
                here.spot.sync()?;
                // It gets its own mode after its entries.
                self.client.make_one(&place, here.state.kept.mode | FILLABLE).await
            }
            Thing::Link(target) => {
                here.spot.sync()?;
                if let Some(there) = there {
                    self.client.remove(&place, &there).await?;
                }
                self.client.make_link(&place, target).await
            }
            Thing::File { .. } => return self.store_file(path, here, there, known).await,
        };
        match made {
            Ok(made) => {
                let made = stored(&made)?;
                self.agree(path, &here, &made, made.state.kept)?;
                let is_done = made.state.kept == here.state.kept;
                Ok(if is_done { Settled::InStep } else { Settled::Again { last: true } })
            }
            Err(error) => self.not_made(path, error).await,
        }
    }

    async fn store_file(
        &self,
        path: &[u8],
        here: Local,
        there: Option<Stored>,
        known: Option<&Record>,
    ) -> Result<Settled, Trouble> {
        let Local { spot, state, stamp } = here;
        // An older time suggests a file from a backup, and the server may have the only newer copy.
        if there.as_ref().is_some_and(|there| state.kept.mtime < there.state.kept.mtime) {
            self.keep_remote_version(path).await?;
        }
        let (version, is_new) = (there.as_ref().map_or(0, |there| there.version), there.is_none());
        let empty = there.filter(|there| there.version == 0).map(|there| there.ino);
        let kept = state.kept;
        let if_version = Some(version).filter(|_| !planted(Fault::SyncUploadUnconditional));
        let header = Header { mode: kept.mode, mtime: kept.mtime, if_version, empty };
        let (pieces, read) = mpsc::channel(PIECES_AHEAD);
        let reading = self.host.blocking(async move {
            let sum = content::read(&spot, &stamp, Some(pieces)).await;
            (sum, spot)
        });
        let sent = self.client.store(&self.place(path), header, read).await;
        let (sum, spot) = reading.await;
        // What went wrong here is why the server did not get all.
        let checksum = sum?;
        let entry = match sent {
            Ok(entry) => entry,
            Err(error) => return self.not_made(path, error).await,
        };
        if !self.has_name(path, &entry).await? {
            return Err(Trouble::Changed);
        }
        let made = stored(&entry)?;
        let thing = Thing::File { size: stamp.size, checksum: Some(checksum) };
        // The mode of a file that was there is as it was, and is compared with what was agreed; so are its
        // extended attributes. One that is new has none.
        let before = known.map(|known| known.stored.state.kept);
        let mode = before.map_or(made.state.kept.mode, |before| before.mode);
        let xattrs = before.filter(|_| !is_new).map_or(0, |before| before.xattrs);
        let has_xattrs = xattrs != 0 || kept.xattrs != 0 || entry.attr.has_xattrs;
        let here = Local { spot, state: State { thing, kept }, stamp };
        self.agree(path, &here, &made, Kept { mode, xattrs, ..made.state.kept })?;
        match mode == kept.mode && made.state.kept == kept && !has_xattrs {
            true => Ok(Settled::InStep),
            false => Ok(Settled::Again { last: false }),
        }
    }

    /// Whether the file that was stored still has its name: somebody may have removed or replaced that while
    /// the content was under way, and it would be gone with it.
    async fn has_name(&self, path: &[u8], stored: &Entry) -> Result<bool, Trouble> {
        let found = self.client.look(&self.place(path)).await?;
        let same = |found: Entry| {
            let (found, stored) = (&found.attr, &stored.attr);
            // Its content may be a newer one already.
            found.ino == stored.ino && found.content_ver >= stored.content_ver
        };
        Ok(found.is_some_and(same))
    }

    /// Something could not be made at the server, as its directory is missing, for instance.
    async fn not_made(&self, path: &[u8], error: dfs_core::FsError) -> Result<Settled, Trouble> {
        match error.code {
            Code::NotFound => {
                self.make_above_there(path).await?;
                Ok(Settled::Again { last: false })
            }
            Code::NotDirectory => Err(Trouble::Blocked),
            _ => Err(error.into()),
        }
    }
}
