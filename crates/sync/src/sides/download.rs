//! Downloads a file into the work directory. The local file, and the data of an interrupted
//! download, supply the blocks that they have.

use super::content;
use super::remote::{Remote, remote_state};
use crate::error::StepError;
use crate::host::Host;
use crate::local::fs::Root;
use crate::local::workdir::{RESUMABLE, TEMPORARY, UniqueNumbers};
use dfs_core::Code;
use dfs_core::attr::Attr;
use dfs_core::sync::{EntryContent, RemoteState, State, SyncedAttrs};
use dfs_paths::client::{Content, DELTA_MIN};
use dfs_paths::progress::Progress;
use dfs_paths::transfer::{PIECES_AHEAD, forward};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;

/// A temporary file in the work directory. It is removed on drop unless it was renamed or stays.
pub struct TempFile {
    /// Its location.
    pub path: PathBuf,
    /// The next download of the same path finds it.
    is_resumable: bool,
    stays: bool,
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.stays {
            // Normally the file has already been renamed.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Writes the temporary files of downloads.
pub struct Downloader {
    pub(super) root: Arc<Root>,
    pub(super) remote: Arc<Remote>,
    pub(super) host: Arc<dyn Host>,
    pub(super) numbers: Arc<UniqueNumbers>,
}

impl Downloader {
    /// A name that was never used.
    pub fn temp_file(&self) -> TempFile {
        let path = self.root.work_path(&format!("{TEMPORARY}{}", self.numbers.next()));
        TempFile { path, is_resumable: false, stays: false }
    }

    /// The name for a download of `path`, which must be the only one in flight.
    pub fn temp_file_for(&self, path: &[u8], there: &RemoteState) -> TempFile {
        if !matches!(there.state.thing, EntryContent::File { size: DELTA_MIN.., .. }) {
            return self.temp_file();
        }
        let name = format!("{RESUMABLE}{:032x}", content::checksum(&path.to_vec().into()));
        TempFile { path: self.root.work_path(&name), is_resumable: true, stays: false }
    }

    /// The local file at a path, if there is one to take blocks from.
    pub fn base(&self, path: &[u8]) -> Option<File> {
        let location = self.root.locate(path).ok()??;
        location.meta().ok()?.filter(|meta| meta.is_file() && meta.len() >= DELTA_MIN)?;
        location.open().ok()
    }

    /// Downloads a file to `to`. Returns its state and its attributes on the server.
    pub async fn receive(
        &self,
        path: &[u8],
        to: &mut TempFile,
        mode: impl Fn(SyncedAttrs) -> u32,
    ) -> Result<(RemoteState, Attr), StepError> {
        // The data also stays if the step is cancelled.
        to.stays = to.is_resumable;
        let earlier = to.is_resumable.then(|| File::open(&to.path).ok()).flatten();
        let (place, mut bases) = (self.remote.place(path), Vec::from_iter(earlier));
        bases.extend(self.base(path));
        let received = loop {
            let had_bases = !bases.is_empty();
            let content =
                self.remote.transfers().content_like(&place, std::mem::take(&mut bases)).await;
            let received = match content {
                Ok(content) => Box::pin(self.write_out(content, &to.path, &mode)).await,
                Err(error) => Ok(Err(error)),
            };
            match received {
                // The file keeps changing. Without a base, the server holds one version.
                Ok(Err(error)) if error.code == Code::StaleVersion && had_bases => {}
                received => break received.and_then(|received| Ok(received?)),
            }
        };
        to.stays &= matches!(received, Err(StepError::Unreachable | StepError::Wait(_)));
        received
    }

    /// The inner error is the server's.
    async fn write_out(
        &self,
        mut content: Content,
        to: &Path,
        mode: impl Fn(SyncedAttrs) -> u32,
    ) -> Result<dfs_core::Result<(RemoteState, Attr)>, StepError> {
        let there = remote_state(&content.entry)?;
        let EntryContent::File { size, .. } = there.state.thing else {
            return Err(StepError::Changed);
        };
        let kept = SyncedAttrs { mode: mode(there.state.kept), ..there.state.kept };
        // Earlier data that is still needed is open. If it cannot go, the writer fails.
        let _ = std::fs::remove_file(to);
        let (to, (pieces, arrived)) = (to.to_owned(), mpsc::channel(PIECES_AHEAD));
        let writing = self.host.blocking(async move { content::write(&to, kept, arrived).await });
        let received = forward(&mut content, pieces, &Progress::none()).await;
        let written = writing.await?;
        if let Err(error) = received {
            return Ok(Err(error));
        }
        let complete = written.filter(|(_, stamp)| stamp.size == size);
        let (checksum, _) = complete.ok_or(StepError::Changed)?;
        let file = EntryContent::File { size, checksum: Some(checksum) };
        let state = State { thing: file, kept: there.state.kept };
        Ok(Ok((RemoteState { state, ..there }, content.entry.attr)))
    }
}
