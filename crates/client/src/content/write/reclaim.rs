//! Frees cache space by evicting clean data, and by committing unsaved data early so that it
//! becomes evictable.

use crate::cache::{Cache, RoomOutcome};
use crate::content::Content;
use dfs_core::inode_state::Effect;
use dfs_core::{Code, FsError, Result};

/// Maximum rounds of committing and evicting.
const ROUNDS: usize = 3;
/// Space to free for a journal record after the disk was full.
pub(crate) const JOURNAL_ROOM: u64 = 64 * 1024;

impl Content {
    /// Makes room for `bytes` more in the cache, waiting for commits if nothing else can.
    ///
    /// Errors: `NoSpace` if there is no room and commits make none; `Interrupted`; those of the
    /// cache's file system.
    pub(crate) async fn make_room(&self, bytes: u64) -> Result<()> {
        self.by_commits(|cache| cache.make_room(bytes)).await
    }

    /// As [`make_room`](Content::make_room), for fetched bytes. Any failure of the cache is
    /// `NoSpace`, which makes readers bypass it.
    pub(crate) async fn make_room_to_fetch(&self, bytes: u64) -> Result<()> {
        let made = match self.cache.health().failure {
            Some(failure) => Err(failure),
            None => self.make_room(bytes).await,
        };
        made.map_err(|error| match error.code {
            Code::Interrupted => error,
            _ => FsError::new(Code::NoSpace, error.message),
        })
    }

    /// As [`make_room`](Content::make_room), after the cache's file system refused a write with
    /// `NoSpace`.
    pub(crate) async fn squeeze(&self, bytes: u64) -> Result<()> {
        self.by_commits(|cache| cache.squeeze(bytes)).await
    }

    /// Frees space for `bytes` without waiting. Necessary commits run in the background.
    ///
    /// Errors: `NoSpace` if there is no space and nothing to commit.
    pub(crate) fn room(&self, bytes: u64) -> Result<()> {
        let outcome = self.cache.make_room(bytes)?;
        for ino in &outcome.flush {
            if let Some(file) = self.find(*ino) {
                self.carry_out(&file, Effect::Commit);
            }
        }
        if outcome.ok || !outcome.flush.is_empty() { Ok(()) } else { Err(full()) }
    }

    async fn by_commits(&self, evict: impl Fn(&Cache) -> Result<RoomOutcome>) -> Result<()> {
        let mut refused = full();
        for _ in 0..ROUNDS {
            let outcome = evict(&self.cache)?;
            if outcome.ok {
                return Ok(());
            }
            let mut committed = false;
            for file in outcome.flush.iter().filter_map(|ino| self.find(*ino)) {
                match self.commit(&file).await {
                    Ok(()) => committed = true,
                    Err(e) if e.code == Code::Interrupted => return Err(e),
                    // The bytes stay unsaved, and their own handles report the error.
                    Err(e) => {
                        let text = format!(
                            "{}, and inode {} cannot be saved: {e}",
                            full().message,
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
        Err(refused)
    }
}

fn full() -> FsError {
    FsError::new(Code::NoSpace, "the cache is full")
}
