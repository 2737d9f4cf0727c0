//! Fetches what a sequential reader will want next, as far as the tokens already cover it.
//!
//! It locks no range, so it delays neither a recall nor a write. Instead, its data is dropped if the
//! tokens or the contents have changed since it began.

use super::Tokens;
use super::acquire::Access;
use super::file::{State, TokenFile};
use crate::content::task::{joined, slot_or_error};
use crate::interrupt;
use dfs_core::Result;
use dfs_core::extent::{self, Extent, Source};
use dfs_core::limits::{READ_MAX, TOKEN_CACHE_MAX};
use dfs_core::range::Range;
use std::pin::pin;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The longest read-ahead of one file, in bytes.
const AHEAD_MAX: u64 = TOKEN_CACHE_MAX / 4;

/// A range that is being fetched.
struct Claim {
    file: Arc<TokenFile>,
    range: Range,
    /// The [`version`] at its start.
    version: (u64, u64),
}

/// Changes whenever data that was requested earlier may be outdated.
fn version(state: &State) -> (u64, u64) {
    (state.generation, state.cache.changes())
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.file.state().fetching.remove(self.range);
        self.file.fetched.notify_waiters();
    }
}

impl TokenFile {
    /// Waits until no part of `range` is being fetched ahead.
    pub(super) async fn wait_for_read_ahead(&self, range: Range) -> Result<()> {
        loop {
            let mut fetched = pin!(self.fetched.notified());
            fetched.as_mut().enable();
            if !self.state().fetching.overlaps(range) {
                return Ok(());
            }
            interrupt::wait(fetched).await?;
        }
    }
}

impl Tokens {
    /// Records a read, and starts to fetch what follows it.
    pub(super) fn read_ahead(self: &Arc<Self>, access: Access<'_>) {
        let claims = self.claim(access);
        if claims.is_empty() {
            return;
        }
        let (tokens, file) = (Arc::clone(self), Arc::clone(access.file));
        let (creds, mode, range) = (access.creds.clone(), access.mode, access.range);
        self.client.runtime.spawn(async move {
            let access = Access { file: &file, creds: &creds, mode, range };
            if let Err(error) = tokens.fetch_claims(access, claims).await {
                // The reader retries and gets the error itself.
                tracing::debug!(ino = %file.ino, %error, "cannot read ahead");
            }
        });
    }

    fn claim(&self, Access { file, mode, range: read, .. }: Access<'_>) -> Vec<Claim> {
        let mut state = file.state();
        let run = state.sequence.ahead(read.start, read.end);
        // The extents take a round trip of their own, so it grows twice as fast as in other modes.
        let distance = (2 * run).min(2 * self.client.rpc.read_ahead_max()).min(AHEAD_MAX);
        // While half of it is still there, one larger request later is cheaper.
        let half = Range::of_len(read.end, distance / 2);
        let is_ahead = |(range, at): (Range, _)| range.covers(half) && at == version(&state);
        if distance == 0
            || state.wanted.is_some_and(is_ahead)
            || state.is_doubtful
            || state.cache.permits(mode, read).is_none()
        {
            return Vec::new();
        }
        state.wanted = Some((Range::of_len(read.start, read.len() + distance), version(&state)));
        let missing = state.cache.uncached(Range::of_len(read.end, distance));
        let missing = Vec::from_iter(missing.iter().flat_map(|it| state.fetching.gaps(*it)));
        missing.iter().for_each(|range| state.fetching.insert(*range));
        let claim = |range| Claim { file: Arc::clone(file), range, version: version(&state) };
        missing.iter().flat_map(|range| range.cut(READ_MAX)).map(claim).collect()
    }

    async fn fetch_claims(self: &Arc<Self>, access: Access<'_>, claims: Vec<Claim>) -> Result<()> {
        let hull = Range::new(claims[0].range.start, claims[claims.len() - 1].range.end);
        let extents = self.extents(access, hull, None).await?;
        let (transfer, mut running) = (self.client.rpc.window.transfer(), JoinSet::new());
        let is_current = |claim: &Claim| version(&claim.file.state()) == claim.version;
        for claim in claims.into_iter().take_while(is_current).map(Arc::new) {
            for Extent { range, source } in extent::plan(&extents, claim.range) {
                match source {
                    Source::Hole => self.fill(&claim, range, &[vec![0; range.len() as usize]]),
                    Source::Inline(bytes) => self.fill(&claim, range, &[bytes]),
                    Source::Object(name, off) => {
                        let slot = slot_or_error(&transfer, range.len(), &mut running).await?;
                        let (tokens, claim) = (Arc::clone(self), Arc::clone(&claim));
                        let creds = access.creds.clone();
                        let read = async move {
                            let (rpc, ino) = (&tokens.client.rpc, claim.file.ino);
                            let read = rpc.read_object_pieces(&creds, ino, name, off, range.len());
                            tokens.fill(&claim, range, &slot.end(read.await)?);
                            Ok(())
                        };
                        running.spawn_on(read, &self.client.runtime);
                    }
                }
            }
        }
        while joined(running.join_next().await)?.is_some() {}
        Ok(())
    }

    /// Caches the consecutive pieces of `range`, unless they may be outdated.
    fn fill(&self, claim: &Claim, range: Range, pieces: &[impl AsRef<[u8]>]) {
        // A lapse that this check detects changes the generation.
        let is_live = self.client.session.lease_left().is_some();
        let (mut state, mut off) = (claim.file.state(), range.start);
        if is_live && version(&state) == claim.version {
            for piece in pieces.iter().map(AsRef::as_ref) {
                state.cache.fill(off, piece);
                off += piece.len() as u64;
            }
        }
        drop(state);
        self.evict();
    }
}
