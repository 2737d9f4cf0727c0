//! Copies an entry from one side to the other: downloads and uploads.

use super::Outcome;
use crate::error::StepError;
use crate::local::fs::{Location, OWNER_ACCESS, Stamp, is_absent};
use crate::sides::permissions::Creation;
use crate::sides::remote::remote_state;
use crate::sides::{LocalEntry, Sides, content};
use crate::state::journal::{Record, Skipped};
use dfs_core::Code;
use dfs_core::planted::{Fault, planted};
use dfs_core::sync::{EntryContent, RemoteState, State, SyncedAttrs, above};
use dfs_core::time::Timestamp;
use dfs_paths::client::{Announcement, Entry, Header, Retries};
use dfs_paths::copy_source::CopySource;
use dfs_paths::path::split;
use dfs_paths::transfer::PIECES_AHEAD;
use dfs_paths::{copy_access, xattrs};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use tokio::sync::mpsc;

/// Gives a download the extended attributes of the local file, until both sides have been compared.
/// Returns whether there are any.
fn keep_xattrs(old: &Location, new: &std::path::Path) -> std::io::Result<bool> {
    let xattrs = xattrs::read(&old.at())?;
    if !xattrs.is_empty() {
        xattrs::write(new, &xattrs)?;
    }
    Ok(!xattrs.is_empty())
}

impl Sides {
    /// Downloads the server's entry, replacing the local entry `here`.
    pub async fn fetch(
        &self,
        path: &[u8],
        here: Option<LocalEntry>,
        there: RemoteState,
        known: Option<&Record>,
    ) -> Result<Outcome, StepError> {
        let before = known.map(|known| known.stored.state.kept);
        let expected = here.as_ref().map(|here| here.stamp);
        // The local mode, if it has a change that the server lacks.
        let pending = |there: SyncedAttrs| {
            let merged = |here: &LocalEntry| SyncedAttrs::merged(before, here.state.kept, there);
            here.as_ref().filter(|here| merged(here).mode != there.mode).map(|here| here.mode)
        };
        let Some(location) = self.root.locate(path)? else {
            self.create_local_ancestors(path).await?;
            return Err(StepError::Changed);
        };
        location.check_writable()?;
        if expected.is_none() {
            self.permissions.report_remote_acl(path)?;
        }
        let mut partial = self.downloader.temp_file_for(path, &there);
        let (RemoteState { state, version, ino }, attr) = match there.state.thing {
            EntryContent::Directory => {
                self.create_local_dir(path, &location, &there).await?;
                return Ok(Outcome::Again { last: true });
            }
            EntryContent::Link(target) => {
                std::os::unix::fs::symlink(OsStr::from_bytes(&target), &partial.path)?;
                let state =
                    State { thing: EntryContent::Link(target), kept: SyncedAttrs::default() };
                (RemoteState { state, version: 0, ino: there.ino }, None)
            }
            EntryContent::File { .. } => {
                let mode = |there| pending(there).unwrap_or(there.mode);
                let received = Box::pin(self.downloader.receive(path, &mut partial, mode)).await?;
                (received.0, Some(received.1))
            }
        };
        let is_pending = pending(state.kept).is_some();
        let source = match attr.as_ref().filter(|_| !is_pending) {
            Some(attr) => {
                self.permissions.source(self.remote.client.permissions_of(attr).await?)?
            }
            None => CopySource::default(),
        };
        // The directory may have been moved out of the tree during the download.
        let location = self.root.locate(path)?.ok_or(StepError::Changed)?;
        self.guard.check_local()?;
        let is_file = matches!(state.thing, EntryContent::File { .. });
        let has_local_xattrs =
            is_file && expected.is_some() && keep_xattrs(&location, &partial.path)?;
        copy_access::prepare_for(&partial.path, &source, &location.at())?;
        let new = partial.path.symlink_metadata()?;
        let (new, new_mode) = (Stamp::of(&new), new.mode() & 0o777);
        self.replacer.install_file(&partial.path, &location, path, expected.as_ref())?;
        // The rename changed the ctime. If anything else changed too, the file is read again.
        let placed = location.meta()?.map(|meta| Stamp::of(&meta));
        let mut stamp = placed.filter(|placed| placed.is_same_content(&new)).unwrap_or(new);
        self.flush_name(location).await?;
        // A new local file has no extended attributes yet.
        let agreed = before.filter(|_| expected.is_some()).map_or(0, |before| before.xattrs);
        let has_xattrs = attr.is_some_and(|it| it.has_xattrs) || agreed != 0 || has_local_xattrs;
        if has_xattrs {
            stamp.ctime = Timestamp::default();
        }
        let mode = match is_pending {
            true => self.journal.lock().skipped(path).mode,
            false => Some(new_mode).filter(|mode| is_file && *mode != state.kept.mode),
        };
        let state = State { kept: SyncedAttrs { xattrs: agreed, ..state.kept }, ..state };
        let record = Record { stored: RemoteState { state, version, ino }, stamp };
        self.journal.lock().set_skipped(path, Skipped { mode, mtime: None })?;
        self.journal.lock().set(path, Some(record))?;
        let again = is_file && (is_pending || has_xattrs);
        Ok(if again { Outcome::Again { last: false } } else { Outcome::Synchronized })
    }

    /// Makes a new name durable. If the journal recorded it first, a power loss would look like a
    /// deletion or an edit by the user.
    async fn flush_name(&self, location: Location) -> std::io::Result<()> {
        if planted(Fault::SyncDownloadUnflushed) {
            return Ok(());
        }
        self.host.blocking(async move { location.sync() }).await
    }

    /// Adds the server's version of a file to the kept files.
    async fn keep_remote_version(&self, path: &[u8]) -> Result<(), StepError> {
        let mut partial = self.downloader.temp_file();
        Box::pin(self.downloader.receive(path, &mut partial, |kept| kept.mode)).await?;
        let stamp = Stamp::of(&partial.path.symlink_metadata()?);
        let id = self.replacer.keep(&partial.path, path, "overwritten", stamp)?;
        self.log
            .event(path, &format!("the server's version is newer than the upload; kept as @{id}"));
        Ok(())
    }

    /// Uploads the local entry, replacing the server's entry `there`.
    pub async fn store(
        &self,
        path: &[u8],
        here: LocalEntry,
        there: Option<RemoteState>,
        known: Option<&Record>,
    ) -> Result<Outcome, StepError> {
        let place = self.remote.place(path);
        if there.is_none() {
            self.permissions.report_local_omissions(path, &here.location);
        }
        let made = match &here.state.thing {
            // An unreadable subdirectory is reported under its own name.
            EntryContent::Directory if self.has_only_ignored(path).unwrap_or(false) => {
                return Ok(Outcome::Synchronized);
            }
            EntryContent::Directory => {
                here.location.sync()?;
                // It gets its own mode after its entries.
                Box::pin(self.permissions.create_remote_dir(path, here.state.kept.mode)).await?
            }
            EntryContent::Link(target) => {
                here.location.sync()?;
                if let Some(there) = there {
                    self.remote.client.remove(&place, &there).await?;
                }
                self.remote.client.make_link(&place, target).await
            }
            EntryContent::File { .. } => return self.store_file(path, here, there, known).await,
        };
        match made {
            Ok(made) => {
                let needs_limit = self.permissions.may_need_local_limit(path, &made.attr);
                let made = remote_state(&made)?;
                let mut agreed = made.state.kept;
                if made.state.thing == EntryContent::Directory {
                    let modes = (here.state.kept.mode | OWNER_ACCESS, agreed.mode);
                    agreed.mode = self.permissions.mode_to_record(path, here.mode, modes)?;
                }
                self.record_synchronized(path, &here, &made, agreed)?;
                let is_done = made.state.kept == here.state.kept && !needs_limit;
                Ok(if is_done { Outcome::Synchronized } else { Outcome::Again { last: true } })
            }
            Err(error) => self.create_failed(path, error).await,
        }
    }

    async fn store_file(
        &self,
        path: &[u8],
        here: LocalEntry,
        there: Option<RemoteState>,
        known: Option<&Record>,
    ) -> Result<Outcome, StepError> {
        let (kept, size) = (here.state.kept, here.stamp.size);
        // An older time suggests a file from a backup, and the server may have the only newer copy.
        if there.as_ref().is_some_and(|there| kept.mtime < there.state.kept.mtime) {
            self.keep_remote_version(path).await?;
        }
        let (version, is_new) = (there.as_ref().map_or(0, |there| there.version), there.is_none());
        let empty = there.filter(|there| there.version == 0).map(|there| there.ino);
        let if_version = Some(version).filter(|_| !planted(Fault::SyncUploadUnconditional));
        let creation = match is_new {
            true => Some(self.permissions.creation(path, kept.mode, false).await?),
            false => None,
        };
        let mode = creation.as_ref().map_or(kept.mode, Creation::initial_mode);
        let header = Header { size, mode, mtime: kept.mtime, if_version, empty };
        let (mut here, checksum, sent) = Box::pin(self.send(path, here, header)).await?;
        let mut entry = match sent {
            Ok(entry) => entry,
            Err(error) => return self.create_failed(path, error).await,
        };
        if !self.has_name(path, &entry).await? {
            return Err(StepError::Changed);
        }
        if let Some(creation) = creation {
            entry = Box::pin(self.permissions.complete_creation(path, creation, entry)).await?;
        }
        let made = remote_state(&entry)?;
        here.state.thing = EntryContent::File { size, checksum: Some(checksum) };
        // An existing file keeps its mode and extended attributes, which are then compared with the
        // last synchronized state. A new file has no extended attributes.
        let before = known.map(|known| known.stored.state.kept);
        let mode = match is_new {
            true => self.permissions.mode_to_record(
                path,
                here.mode,
                (kept.mode, made.state.kept.mode),
            )?,
            false => before.map_or(made.state.kept.mode, |before| before.mode),
        };
        let xattrs = before.filter(|_| !is_new).map_or(0, |before| before.xattrs);
        let has_xattrs = xattrs != 0 || kept.xattrs != 0 || entry.attr.has_xattrs;
        self.record_synchronized(
            path,
            &here,
            &made,
            SyncedAttrs { mode, xattrs, ..made.state.kept },
        )?;
        let needs_limit = self.permissions.may_need_local_limit(path, &entry.attr);
        match mode == kept.mode && made.state.kept == kept && !has_xattrs && !needs_limit {
            true => Ok(Outcome::Synchronized),
            false => Ok(Outcome::Again { last: false }),
        }
    }

    /// Uploads a file, and resumes for as long as that makes progress. Returns the file, its
    /// checksum and the server's reply.
    async fn send(
        &self,
        path: &[u8],
        here: LocalEntry,
        header: Header,
    ) -> Result<(LocalEntry, u128, dfs_core::Result<Entry>), StepError> {
        let retries = Retries::default();
        let measuring = self.host.blocking(async move {
            // Reading the file reports the error.
            (
                here.location.open().ok().map(|file| Announcement::new(file.into(), header.size)),
                here,
            )
        });
        let (announced, mut here) = measuring.await;
        loop {
            let (pieces, read) = mpsc::channel(PIECES_AHEAD);
            let reading = self.host.blocking(async move {
                (content::read(&here.location, here.expected(), Some(pieces)).await, here)
            });
            let sent = self
                .remote
                .transfers()
                .store_announced(
                    &self.remote.place(path),
                    header,
                    announced.clone(),
                    read,
                    &retries,
                )
                .await;
            let sum;
            (sum, here) = reading.await;
            // Report a local error first: it is the cause of an incomplete upload.
            let checksum = sum?;
            match sent {
                // A restored server may have reused the version that the upload is to replace.
                Err(error) if retries.has_begun() && retries.again(&error).await => {
                    self.guard.check_server().await?;
                }
                sent => return Ok((here, checksum, sent)),
            }
        }
    }

    /// Whether the uploaded file is still linked at `path`. If another client removed or replaced
    /// it during the upload, the data is gone with it.
    async fn has_name(&self, path: &[u8], stored: &Entry) -> Result<bool, StepError> {
        let found = self.remote.lookup(path).await?;
        let same = |found: Entry| {
            let (found, stored) = (&found.attr, &stored.attr);
            // It may already have a newer version.
            found.ino == stored.ino && found.content_ver >= stored.content_ver
        };
        Ok(found.is_some_and(same))
    }

    /// Handles a failure to create an entry on the server, such as a missing parent directory.
    async fn create_failed(
        &self,
        path: &[u8],
        error: dfs_core::FsError,
    ) -> Result<Outcome, StepError> {
        match error.code {
            Code::NotFound => {
                self.create_remote_ancestors(path).await?;
                Ok(Outcome::Again { last: false })
            }
            Code::NotDirectory => Err(StepError::Blocked),
            _ => Err(error.into()),
        }
    }

    /// Creates the missing local ancestors of a path, with the server's attributes.
    pub async fn create_local_ancestors(&self, path: &[u8]) -> Result<(), StepError> {
        for above in above(path) {
            let Some(location) = self.root.locate(above)? else { return Err(StepError::Changed) };
            match location.meta()? {
                Some(meta) if meta.is_dir() => continue,
                Some(_) => return Err(StepError::Blocked),
                None => {}
            }
            let there = self.permissions.read_remote(above).await?.ok_or(StepError::Changed)?;
            self.create_local_dir(above, &location, &there).await?;
        }
        Ok(())
    }

    /// Creates a local directory that its owner can fill, and records it immediately, because a
    /// user may rename it at any time. It gets the server's mode once it is filled.
    async fn create_local_dir(
        &self,
        path: &[u8],
        location: &Location,
        there: &RemoteState,
    ) -> Result<(), StepError> {
        let source = self.permissions.remote_source(path, there).await?;
        std::fs::create_dir(location.at())?;
        let kept =
            SyncedAttrs { mode: there.state.kept.mode | OWNER_ACCESS, ..SyncedAttrs::default() };
        let state = State { thing: EntryContent::Directory, kept };
        let stored = RemoteState { state, ..*there };
        let mode = kept.mode & source.permitted_locally(&location.at())?;
        copy_access::set_copied_mode(&location.at(), mode)?;
        self.permissions.note_local_mode(path, mode, kept.mode)?;
        location.open()?.sync_all()?;
        location.sync()?;
        Ok(self.journal.lock().set(path, Some(Record { stored, stamp: Stamp::default() }))?)
    }

    /// Creates the missing ancestors of a path on the server. Fails with `Changed` if none is
    /// missing.
    pub async fn create_remote_ancestors(&self, path: &[u8]) -> Result<(), StepError> {
        self.remote.check_is_present().await?;
        let parent = split(path).0;
        if parent.is_empty() || self.remote.lookup(parent).await?.is_some() {
            return Err(StepError::Changed);
        }
        for above in above(path) {
            let here = self.root.locate(above)?.map(|location| location.meta()).transpose();
            let here =
                here.or_else(|error| if is_absent(&error) { Ok(None) } else { Err(error) })?;
            let mode = here.flatten().ok_or(StepError::Changed)?.mode() & 0o777;
            let made = match Box::pin(self.permissions.create_remote_dir(above, mode)).await? {
                Err(error) if error.code == Code::Exists => continue,
                made => remote_state(&made?)?,
            };
            let modes = (mode | OWNER_ACCESS, made.state.kept.mode);
            if modes.0 != modes.1 {
                let mut record = Record { stored: made, stamp: Stamp::default() };
                record.stored.state.kept.mode =
                    self.permissions.mode_to_record(above, mode, modes)?;
                self.journal.lock().set(above, Some(record))?;
            }
        }
        Ok(())
    }
}
