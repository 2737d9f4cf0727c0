//! Reads and writes under byte-range tokens, for files in strict mode (PROTOCOL 4.4).
//!
//! The rules are in `dfs_core::token`. An access locks its range against the other threads of this
//! client once its tokens are there. It never waits for a token with the lock held, so a recall,
//! which takes the lock too, cannot deadlock.
//!
//! A lapse, a server restart or a commit with an unknown outcome puts the tokens of a file in
//! doubt. They are then used only to commit unsaved data, which the server may refuse, and released.

mod acquire;
mod commit;
mod file;
mod mapped;
mod range_lock;
mod read;
mod recall;
mod refused;
mod write;

pub(crate) use file::TokenFile;
pub(crate) use write::{Write, lost};

use super::services::Services;
use crate::client::Client;
use crate::recovered::RecoveryArea;
use commit::TokenCommitter;
use dfs_core::attr::Attr;
use dfs_core::limits::TOKEN_CACHE_MAX;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use file::Usage;
use parking_lot::Mutex;
use refused::Refused;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The files that are open in strict mode.
pub(crate) struct Tokens {
    client: Arc<Client>,
    committer: TokenCommitter,
    /// Lock order: this, then the state of a file.
    files: Mutex<BTreeMap<Ino, Arc<TokenFile>>>,
    usage: Arc<Usage>,
    pub(crate) refused: Refused,
}

impl Tokens {
    pub(super) fn new(services: &Services, recovered: Arc<RecoveryArea>) -> Arc<Tokens> {
        Arc::new(Tokens {
            client: Arc::clone(&services.client),
            committer: TokenCommitter {
                client: Arc::clone(&services.client),
                cached_files: Arc::clone(&services.files),
            },
            files: Mutex::default(),
            usage: Arc::default(),
            refused: Refused::new(services, recovered),
        })
    }

    fn find(&self, ino: Ino) -> Option<Arc<TokenFile>> {
        self.files.lock().get(&ino).cloned()
    }

    fn all(&self) -> Vec<Arc<TokenFile>> {
        self.files.lock().values().cloned().collect()
    }

    /// Counts a new handle of a file. `buffers`: it writes with write-back.
    pub(crate) fn open(&self, ino: Ino, buffers: bool) -> Arc<TokenFile> {
        let mut table = self.files.lock();
        let file = table.entry(ino).or_insert_with(|| TokenFile::new(ino, &self.usage));
        let mut state = file.state();
        state.handles += 1;
        state.buffers |= buffers;
        drop(state);
        Arc::clone(file)
    }

    /// Counts a closed handle. After the last one, the tokens are released in the background.
    pub(crate) fn close(self: &Arc<Self>, file: &Arc<TokenFile>) {
        file.state().handles -= 1;
        self.retire_if_unused(file);
    }

    /// Forgets a file that has neither handles nor unsaved data, and releases its tokens.
    fn retire_if_unused(self: &Arc<Self>, file: &Arc<TokenFile>) {
        let mut table = self.files.lock();
        let mut state = file.state();
        if state.handles == 0 && !state.is_dirty() && state.commits == 0 {
            table
                .extract_if(file.ino..=file.ino, |_, known| Arc::ptr_eq(known, file))
                .for_each(drop);
            state.mapped = None;
            self.abandon(file, &mut state);
        }
    }

    /// Puts all tokens in doubt.
    pub(crate) fn doubt_all(self: &Arc<Self>) {
        for file in self.all() {
            self.doubt(&file);
        }
    }

    /// The tokens to reclaim from a restarted server: those of files with unsaved data.
    pub(crate) fn reclaim(self: &Arc<Self>) -> Vec<v1::ReclaimGrant> {
        self.doubt_all();
        let mut claims = Vec::new();
        for file in self.all() {
            let state = file.state();
            claims.extend(state.cache.write_parts().map(|(id, range)| v1::ReclaimGrant {
                ino: file.ino.0,
                grant: id.0,
                fence: id.0,
                write: true,
                range: Some(convert::range_to(range)),
                content_ver: state.version,
                token: true,
            }));
        }
        claims
    }

    /// Applies the size and time of unsaved writes to `attr`. Returns whether there are any.
    pub(crate) fn overlay(&self, attr: &mut Attr) -> bool {
        let Some(file) = self.find(attr.ino) else { return false };
        let state = file.state();
        let Some(unsaved) = &state.unsaved else { return false };
        attr.size = attr.size.max(state.cache.dirty().end());
        attr.mtime = attr.mtime.max(unsaved.written_at);
        attr.ctime = attr.ctime.max(unsaved.written_at);
        true
    }

    /// The files with unsaved writes.
    pub(crate) fn unsaved(&self) -> Vec<v1::UnsavedFile> {
        let describe = |file: Arc<TokenFile>| {
            let path = self.client.metadata.last_path(file.ino);
            let state = file.state();
            let unsaved = state.unsaved.as_ref()?;
            let runs = state.cache.dirty().runs();
            Some(v1::UnsavedFile {
                ino: file.ino.0,
                path: if path.starts_with(b"/") { path } else { Vec::new() }.into(),
                since_ms: self.client.clock.now().since(unsaved.since).as_millis() as u64,
                bytes: runs.iter().map(|(_, bytes)| bytes.len() as u64).sum(),
                why: unsaved.failure.as_ref().map(FsError::to_string).unwrap_or_default(),
            })
        };
        self.all().into_iter().filter_map(describe).collect()
    }

    /// Drops the cached data of the least recently used files while there is too much.
    fn evict(&self) {
        if self.usage.cached() <= TOKEN_CACHE_MAX {
            return;
        }
        let mut files = self.all();
        files.sort_by_cached_key(|file| file.state().used_at);
        // What was fetched ahead of a reader goes last.
        let passes =
            [true, false].into_iter().flat_map(|it| files.iter().map(move |file| (file, it)));
        for (file, spares) in passes.take_while(|_| self.usage.cached() > TOKEN_CACHE_MAX / 2) {
            let mut state = file.state();
            let kept = state.wanted.filter(|_| spares).map_or(Range::new(0, 0), |it| it.0);
            state.cache.evict_except(kept);
        }
    }
}

/// Runs a step that may be repeated. If the session expires during it, its error is `Fenced`,
/// after which an access starts again with new tokens.
async fn repeatable<T>(client: &Client, step: impl Future<Output = Result<T>>) -> Result<T> {
    let session = client.session.identity();
    step.await.map_err(|error| match error.code {
        Code::Io if client.session.identity() != session => {
            FsError::new(Code::Fenced, error.message)
        }
        _ => error,
    })
}
