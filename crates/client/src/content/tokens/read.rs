//! Reads under tokens: from memory, or from the extents of the missing ranges.
//!
//! Read-ahead fetches what a sequential reader will want next, as far as the tokens already cover
//! it. It locks no range, so it delays neither a recall nor a write. Instead, its data is dropped
//! if the tokens or the contents have changed since it began.

use super::Tokens;
use super::acquire::{Access, Page};
use super::file::{State, TokenFile};
use crate::content::task::{joined, slot_or_error, try_join_all};
use crate::interrupt;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::extent::{self, Extent, Source};
use dfs_core::grant::Mode;
use dfs_core::limits::{FILE_SIZE_MAX, READ_MAX, TOKEN_CACHE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, Result};
use std::sync::Arc;
use tokio::task::{JoinError, JoinSet};

/// Longest access whose bytes are cached. A longer one would only evict other data.
pub(super) const CACHED_MAX: u64 = TOKEN_CACHE_MAX / 2;
/// Attempts at a read whose objects are gone, because compaction has replaced them.
const ATTEMPTS: u32 = 8;

/// The longest read-ahead of one file, in bytes.
const AHEAD_MAX: u64 = TOKEN_CACHE_MAX / 4;

impl Tokens {
    /// Reads atomically at `off`. Returns the number of bytes, which is less than the length of
    /// `buffer` only at the end of the file, and `None` if `off` is past the end.
    ///
    /// Errors: those of [`permit`](Tokens::permit); `Io` if the data cannot be fetched.
    pub(crate) async fn read(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        creds: &Credentials,
        off: u64,
        buffer: &mut [u8],
    ) -> Result<Option<usize>> {
        let range = Range::of_len(off.min(FILE_SIZE_MAX), buffer.len().max(1) as u64);
        let (access, mut attempts) = (Access { file, creds, mode: Mode::Read, range }, 0);
        self.read_ahead(access);
        file.wait_for_read_ahead(range).await?;
        loop {
            let mut permit = self.permit(access).await?;
            let len = permit.size.saturating_sub(off).min(buffer.len() as u64);
            let buffer = &mut buffer[..len as usize];
            let missing = file.state().cache.read(off, buffer);
            let fetched = match missing.is_empty() {
                true => Ok(()),
                false => Box::pin(self.fetch(access, &missing, permit.page.take(), buffer)).await,
            };
            // A lapse that this check detects changes the generation.
            let is_live = self.client.session.lease_left().is_some();
            let mut state = file.state();
            let is_valid = is_live && state.generation == permit.generation;
            match fetched {
                Err(error) if error.code == Code::NotFound && attempts < ATTEMPTS => attempts += 1,
                Err(error) => return Err(error),
                Ok(()) if !is_valid => {}
                Ok(()) => {
                    state.cache.touch(range);
                    for gap in missing.into_iter().filter(|_| len <= CACHED_MAX) {
                        state.cache.fill(gap.start, part(buffer, off, gap));
                    }
                    drop(state);
                    self.evict();
                    return Ok((off <= permit.size).then_some(len as usize));
                }
            }
        }
    }

    /// Fills the `missing` ranges of the buffer of an access.
    pub(super) async fn fetch(
        &self,
        access: Access<'_>,
        missing: &[Range],
        page: Option<Page>,
        buffer: &mut [u8],
    ) -> Result<()> {
        let Access { file, creds, range: Range { start: off, .. }, .. } = access;
        let hull = Range::new(missing[0].start, missing[missing.len() - 1].end);
        let extents = self.extents(access, hull, page).await?;
        let pieces: Vec<Extent> =
            missing.iter().flat_map(|gap| extent::plan(&extents, *gap)).collect();
        let (transfer, mut running) = (self.client.rpc.window.transfer(), JoinSet::new());
        for Extent { range, source } in pieces {
            match source {
                Source::Hole => part(buffer, off, range).fill(0),
                Source::Inline(bytes) => part(buffer, off, range).copy_from_slice(&bytes),
                Source::Object(name, from) => {
                    let ended = |ended| receive(ended, buffer, off);
                    let slot = transfer.slot_beside(range.len(), &mut running, ended);
                    let slot = interrupt::wait(slot).await??;
                    let (client, creds, ino) = (Arc::clone(&self.client), creds.clone(), file.ino);
                    let read = async move {
                        let read =
                            client.rpc.read_object_pieces(&creds, ino, name, from, range.len());
                        Ok((range, slot.end(read.await)?))
                    };
                    running.spawn_on(dfs_threads::boxed(read), &self.client.runtime);
                }
            }
        }
        while let Some(ended) = interrupt::wait(running.join_next()).await? {
            receive(ended, buffer, off)?;
        }
        Ok(())
    }

    /// All extents of a range. `page` begins at or before it.
    async fn extents(
        &self,
        access: Access<'_>,
        range: Range,
        mut page: Option<Page>,
    ) -> Result<Vec<Extent>> {
        let (mut extents, mut rest) = (Vec::new(), range);
        while !rest.is_empty() {
            let page = match page.take() {
                Some(page) => page,
                None => self.page(access.file, access.creds, rest).await?,
            };
            extents.extend(page.extents);
            rest.start = page.continues_at.map_or(rest.end, |at| at.clamp(rest.start, rest.end));
        }
        Ok(extents)
    }

    /// Records a read, and starts to fetch what follows it.
    fn read_ahead(self: &Arc<Self>, access: Access<'_>) {
        let claims = self.claim(access);
        if claims.is_empty() {
            return;
        }
        let (tokens, file) = (Arc::clone(self), Arc::clone(access.file));
        let (creds, mode, range) = (access.creds.clone(), access.mode, access.range);
        dfs_threads::spawn_on(&self.client.runtime, async move {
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
                        running.spawn_on(dfs_threads::boxed(read), &self.client.runtime);
                    }
                }
            }
        }
        try_join_all(running).await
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

/// A range that is being fetched.
struct Claim {
    file: Arc<TokenFile>,
    range: Range,
    /// The [`version`] at its start.
    version: (u64, u64),
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.file.state().fetching.remove(self.range);
        self.file.fetched.notify_waiters();
    }
}

/// Changes whenever data that was requested earlier may be outdated.
fn version(state: &State) -> (u64, u64) {
    (state.generation, state.cache.changes())
}

/// Copies the bytes of an object read into the buffer, which begins at `off`.
fn receive(
    ended: Result<Result<(Range, Vec<Bytes>)>, JoinError>,
    buffer: &mut [u8],
    off: u64,
) -> Result<()> {
    let (range, pieces) = joined(ended)?;
    let mut rest = part(buffer, off, range);
    for piece in pieces {
        let (filled, after) = rest.split_at_mut(piece.len().min(rest.len()));
        filled.copy_from_slice(&piece[..filled.len()]);
        rest = after;
    }
    Ok(())
}

/// The part for `range` of a buffer that begins at `off`.
fn part(buffer: &mut [u8], off: u64, range: Range) -> &mut [u8] {
    &mut buffer[(range.start - off) as usize..(range.end - off) as usize]
}
