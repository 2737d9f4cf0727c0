//! Copies an entry from one side to the other: downloads and uploads.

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

/// A temporary file in the work directory. It is removed on drop unless it was renamed.
struct Arriving(PathBuf);

impl Drop for Arriving {
    fn drop(&mut self) {
        // Normally the file has already been renamed.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Sides {
    /// Downloads the server's entry, replacing the local entry `here`.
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
        // Keep the local extended attributes until both sides have been compared.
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
        // The rename changed the ctime. If anything else changed too, the file is read again.
        let placed = spot.meta()?.map(|meta| Stamp::of(&meta));
        let mut stamp = placed.filter(|placed| placed.is_same_content(&new)).unwrap_or(new);
        self.flush_name(spot).await?;
        let before = known.map(|known| known.stored.state.kept);
        let mode = before.map_or(state.kept.mode, |before| before.mode);
        // A new local file has no extended attributes yet.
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

    /// Downloads a file to `to`. Returns its state on the server, and whether it may have extended
    /// attributes.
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
            // A writer that has stopped reports its own error.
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

    /// Uploads the local entry, replacing the server's entry `there`.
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
        // Report a local error first: it is the cause of an incomplete upload.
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
        // An existing file keeps its mode and extended attributes, which are then compared with the
        // last synchronized state. A new file has no extended attributes.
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

    /// Whether the uploaded file is still linked at `path`. If another client removed or replaced
    /// it during the upload, the data is gone with it.
    async fn has_name(&self, path: &[u8], stored: &Entry) -> Result<bool, Trouble> {
        let found = self.client.look(&self.place(path)).await?;
        let same = |found: Entry| {
            let (found, stored) = (&found.attr, &stored.attr);
            // It may already have a newer version.
            found.ino == stored.ino && found.content_ver >= stored.content_ver
        };
        Ok(found.is_some_and(same))
    }

    /// Handles a failure to create an entry on the server, such as a missing parent directory.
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
