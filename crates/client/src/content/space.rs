//! Frees cache space by evicting clean data, and by committing unsaved data early so that it
//! becomes evictable.

use crate::cache::{Cache, RoomOutcome};
use crate::content::commit::Committer;
use crate::content::services::Services;
use crate::content::version::cache_full;
use crate::interrupt;
use dfs_core::loss::Reason;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// Maximum rounds of committing and evicting.
const ROUNDS: usize = 3;
/// Space to free for a journal record after the disk was full.
pub(crate) const JOURNAL_ROOM: u64 = 64 * 1024;

component! {
    /// Frees cache space. It waits for commits, so callers must not hold a file's gate.
    pub(crate) struct CacheSpace {
        services: Arc<Services>,
        committer: Arc<Committer>,
    }
}

impl CacheSpace {
    /// Makes room for `bytes` more in the cache, waiting for commits if nothing else can.
    ///
    /// Errors: `NoSpace` if there is no room and commits make none; `Interrupted`; those of the
    /// cache's file system.
    pub(crate) async fn make_room(&self, bytes: u64) -> Result<()> {
        self.free_by_commits(|cache| cache.make_room(bytes)).await
    }

    /// As [`make_room`](Self::make_room), for fetched bytes. Any failure of the cache is
    /// `NoSpace`, which makes readers bypass it.
    pub(crate) async fn make_room_to_fetch(&self, bytes: u64) -> Result<()> {
        let freed = match self.services.cache.health().failure {
            Some(failure) => Err(failure),
            None => self.make_room(bytes).await,
        };
        freed.map_err(|error| match error.code {
            Code::Interrupted => error,
            _ => FsError::new(Code::NoSpace, error.message),
        })
    }

    /// As [`make_room`](Self::make_room), after the cache's file system refused a write with
    /// `NoSpace`.
    pub(crate) async fn force_room(&self, bytes: u64) -> Result<()> {
        self.free_by_commits(|cache| cache.force_room(bytes)).await
    }

    async fn free_by_commits(&self, evict: impl Fn(&Cache) -> Result<RoomOutcome>) -> Result<()> {
        let mut refused = cache_full();
        for _ in 0..ROUNDS {
            let outcome = evict(&self.services.cache)?;
            if outcome.ok {
                return Ok(());
            }
            let mut committed = false;
            for file in outcome.flush.iter().filter_map(|ino| self.services.files.find(*ino)) {
                match self.committer.commit(&file).await {
                    Ok(()) => committed = true,
                    Err(e) if e.code == Code::Interrupted => return Err(e),
                    // One user's refused data must not keep the others from writing.
                    Err(e) if e.code == Code::QuotaExceeded && !committed => {
                        let reason = Reason::CacheFull(e.to_string());
                        Box::pin(self.committer.recover_and_release(&file, reason)).await;
                        interrupt::wait(file.wait_until(|state| !state.losses.is_moving())).await?;
                        committed = true;
                    }
                    // The bytes stay unsaved, and their own handles report the error.
                    Err(e) => {
                        let text = format!(
                            "{}, and inode {} cannot be saved: {e}",
                            cache_full().message,
                            file.ino
                        );
                        refused = FsError::new(Code::NoSpace, text);
                    }
                }
            }
            if !committed {
                break;
            }
        }
        if evict(&self.services.cache)?.ok { Ok(()) } else { Err(refused) }
    }
}
