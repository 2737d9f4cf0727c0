//! Copies many new small files with a few round trips and flushes.
//!
//! A batch handles only the plainest cases: a small file that one side has and that has no history,
//! and a file that is unchanged. It never replaces or removes anything. Every other path, and every
//! path that meets an error, is left to `step`.

use crate::error::StepError;
use crate::local::fs::{Stamp, rename_new};
use crate::local::ignore::FILE;
use crate::sides::download::TempFile;
use crate::sides::permissions::local_source;
use crate::sides::remote::remote_state;
use crate::sides::{QUIET, Sides, content, is_quiet};
use crate::state::journal::Record;
use bytes::Bytes;
use dfs_core::Code;
use dfs_core::attr::{Attr, Kind};
use dfs_core::limits::{BATCH_BYTES, INLINE_MAX};
use dfs_core::new_inode::Original;
use dfs_core::planted::{Fault, planted};
use dfs_core::sync::{EntryContent, Inodes, RemoteState, SyncedAttrs};
use dfs_paths::client::{Entry, NewFile};
use dfs_paths::{local, xattrs};
use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

type Path = Vec<u8>;

/// What a batch can do for its paths.
#[derive(Default)]
struct Plan {
    unchanged: Vec<Path>,
    uploads: Vec<(Path, Metadata)>,
    downloads: Vec<Entry>,
}

impl Sides {
    /// Synchronizes those of `paths` that it can, and adds them to `done`.
    pub async fn sync_batch(
        self: &Arc<Self>,
        paths: &[Path],
        done: &mut HashSet<Path>,
    ) -> Result<(), StepError> {
        let places: Vec<_> = paths.iter().map(|path| self.remote.place(path)).collect();
        let (found, mut plan) =
            (self.remote.transfers().fetch_files(&places, false).await?, Plan::default());
        for (path, found) in paths.iter().zip(found) {
            let there = match found {
                Ok((attr, _)) => Some(Entry { path: path.clone(), attr }),
                Err(error) if error.code == Code::NotFound => None,
                Err(_) => continue,
            };
            self.classify(path, there, &mut plan);
        }
        done.extend(plan.unchanged);
        for uploads in by_size(plan.uploads, |(_, meta)| meta.len()) {
            Box::pin(self.upload_all(uploads, done)).await?;
        }
        for downloads in by_size(plan.downloads, |entry| entry.attr.size) {
            Box::pin(self.download_all(downloads, done)).await?;
        }
        Ok(())
    }

    fn classify(&self, path: &[u8], there: Option<Entry>, plan: &mut Plan) {
        if path == FILE.as_bytes() || self.ignore.error.is_some() || self.ignore.has(path, false) {
            return;
        }
        let Ok(Some(location)) = self.root.locate(path) else { return };
        let Ok(here) = location.meta() else { return };
        // An inode that the journal knows may have been renamed.
        let is_new = |here, there| {
            let journal = self.journal.lock();
            let former = journal.paths_of(Inodes { here, there });
            journal.get(path).is_none() && former.is_ok_and(|paths| paths.is_empty())
        };
        let has_original = || !matches!(self.journal.lock().original(path), Ok(None));
        match (here, there) {
            (Some(meta), Some(entry))
                if meta.is_file()
                    && self.is_unchanged_locally(path, &meta)
                    && self.is_unchanged_remotely(&entry) =>
            {
                plan.unchanged.push(entry.path);
            }
            (Some(meta), None)
                if meta.is_file()
                    && meta.len() <= INLINE_MAX
                    && self.direction.may_change(false)
                    && is_new(Some(meta.ino()), None)
                    && !has_original()
                    && local_source(&location)
                        .is_ok_and(|(source, _)| source.is_unrestricted()) =>
            {
                self.permissions.report_local_omissions(path, &location);
                plan.uploads.push((path.to_vec(), meta));
            }
            (None, Some(entry))
                if is_plain(&entry.attr)
                    && self.direction.may_change(true)
                    && is_new(None, Some(entry.attr.ino.0)) =>
            {
                plan.downloads.push(entry);
            }
            _ => {}
        }
    }

    async fn upload_all(
        self: &Arc<Self>,
        files: Vec<(Path, Metadata)>,
        done: &mut HashSet<Path>,
    ) -> Result<(), StepError> {
        if files.iter().any(|(_, meta)| is_quiet(&Stamp::of(meta)).is_err()) {
            tokio::time::sleep(QUIET).await;
        }
        let sides = self.clone();
        let reading = self.host.blocking(async move {
            // The server must never have newer data than this disk after a power loss.
            sides.root.sync_file_system()?;
            let read = |(path, meta): (Path, Metadata)| {
                let mut file = sides.read_new(&path, &meta)?;
                let (attrs, checksum) = (file.attrs, content::checksum(&file.data));
                file.attrs.mode = local::requested_mode(attrs.mode);
                Some(((path, Stamp::of(&meta), attrs, checksum), file))
            };
            Ok::<(Vec<_>, Vec<_>), StepError>(files.into_iter().filter_map(read).unzip())
        });
        let (read, files) = reading.await?;
        self.guard.check_local()?;
        let (results, mut records) =
            (self.remote.transfers().store_files(files).await?, Vec::new());
        for ((path, stamp, attrs, checksum), result) in read.into_iter().zip(results) {
            let Ok((attr, _)) = result else { continue };
            let entry = Entry { path, attr };
            let mut record = Record { stored: with_checksum(&entry, checksum)?, stamp };
            let needs_limit = self.permissions.may_need_local_limit(&entry.path, &entry.attr);
            if record.stored.state.kept == attrs && !entry.attr.has_xattrs && !needs_limit {
                done.insert(entry.path.clone());
            }
            let mode = &mut record.stored.state.kept.mode;
            *mode =
                self.permissions.mode_to_record(&entry.path, attrs.mode, (attrs.mode, *mode))?;
            records.push((entry.path, record));
        }
        Ok(self.journal.lock().set_all(records)?)
    }

    fn read_new(&self, path: &[u8], meta: &Metadata) -> Option<NewFile> {
        let (location, stamp) = (self.root.locate(path).ok()??, Stamp::of(meta));
        xattrs::read(&location.at()).ok().filter(Vec::is_empty)?;
        let data = content::read_small(&location, stamp).ok()?;
        let attrs = SyncedAttrs::of(Kind::File, meta.mode(), stamp.mtime, 0);
        Some(NewFile { path: self.remote.place(path), attrs, data })
    }

    async fn download_all(
        self: &Arc<Self>,
        entries: Vec<Entry>,
        done: &mut HashSet<Path>,
    ) -> Result<(), StepError> {
        let places: Vec<_> = entries.iter().map(|entry| self.remote.place(&entry.path)).collect();
        let (results, sides) =
            (self.remote.transfers().fetch_files(&places, true).await?, self.clone());
        let writing = self.host.blocking(async move {
            let write = |(seen, result): (Entry, dfs_core::Result<(Attr, Bytes)>)| {
                let (attr, data) = result.ok()?;
                let is_same = attr.ino == seen.attr.ino && attr.size == data.len() as u64;
                let entry = (is_same && is_plain(&attr)).then_some(Entry { attr, ..seen })?;
                sides.write_new(entry, &data)
            };
            let written: Vec<_> = entries.into_iter().zip(results).filter_map(write).collect();
            sides.root.sync_file_system().map(|()| written)
        });
        let written = writing.await?;
        self.guard.check_local()?;
        let install = |(temp, entry, record)| self.install_new(&temp, entry, record);
        let records: Vec<_> = written.into_iter().filter_map(install).collect();
        // If the journal had the names first, a power loss would look like their deletion.
        if !planted(Fault::SyncDownloadUnflushed) {
            let root = self.root.clone();
            self.host.blocking(async move { root.sync_file_system() }).await?;
        }
        done.extend(records.iter().map(|(path, _)| path.clone()));
        Ok(self.journal.lock().set_all(records)?)
    }

    fn write_new(&self, entry: Entry, data: &Bytes) -> Option<(TempFile, Entry, Record)> {
        let (temp, stored) =
            (self.downloader.temp_file(), with_checksum(&entry, content::checksum(data)).ok()?);
        let stamp = content::write_small(&temp.path, stored.state.kept, data).ok()?;
        Some((temp, entry, Record { stored, stamp }))
    }

    fn install_new(&self, temp: &TempFile, entry: Entry, new: Record) -> Option<(Path, Record)> {
        let (source, path) = (self.permissions.source(Original::of(&entry.attr)).ok()?, entry.path);
        let location = self.root.locate(&path).ok()??;
        dfs_paths::copy_access::prepare_for(&temp.path, &source, &location.at()).ok()?;
        let mode = temp.path.metadata().ok()?.mode() & 0o777;
        rename_new(&temp.path, &location.at()).ok()?;
        self.permissions.note_local_mode(&path, mode, new.stored.state.kept.mode).ok()?;
        // The rename changed the ctime. If anything else changed too, the file is read again.
        let placed = location.meta().ok().flatten().map(|meta| Stamp::of(&meta));
        let stamp = placed.filter(|placed| placed.is_same_content(&new.stamp)).unwrap_or(new.stamp);
        Some((path, Record { stamp, ..new }))
    }
}

/// Whether it is a small file without extended attributes.
fn is_plain(attr: &Attr) -> bool {
    attr.kind == Kind::File && attr.size <= INLINE_MAX && !attr.has_xattrs
}

fn with_checksum(entry: &Entry, checksum: u128) -> Result<RemoteState, StepError> {
    let mut there = remote_state(entry)?;
    there.state.thing = EntryContent::File { size: entry.attr.size, checksum: Some(checksum) };
    Ok(there)
}

/// Splits files into groups whose data fits into one call.
fn by_size<T>(files: Vec<T>, size: impl Fn(&T) -> u64) -> Vec<Vec<T>> {
    let (mut groups, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for file in files {
        bytes += size(&file);
        match groups.last_mut().filter(|_| bytes <= BATCH_BYTES) {
            Some(group) => group.push(file),
            None => {
                bytes = size(&file);
                groups.push(vec![file]);
            }
        }
    }
    groups
}
