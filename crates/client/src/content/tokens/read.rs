//! Reads under tokens: from memory, or from the extents of the missing ranges.

use super::Tokens;
use super::acquire::{Access, Page};
use super::file::TokenFile;
use crate::content::task::joined;
use crate::interrupt;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::extent::{self, Extent, Source};
use dfs_core::grant::Mode;
use dfs_core::limits::{FILE_SIZE_MAX, TOKEN_CACHE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, Result};
use std::sync::Arc;
use tokio::task::{JoinError, JoinSet};

/// Longest access whose bytes are cached. A longer one would only evict other data.
pub(super) const CACHED_MAX: u64 = TOKEN_CACHE_MAX / 2;
/// Attempts at a read whose objects are gone, because compaction has replaced them.
const ATTEMPTS: u32 = 8;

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
    async fn fetch(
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
                    running.spawn_on(read, &self.client.runtime);
                }
            }
        }
        while let Some(ended) = interrupt::wait(running.join_next()).await? {
            receive(ended, buffer, off)?;
        }
        Ok(())
    }

    /// All extents of a range. `page` begins at or before it.
    pub(super) async fn extents(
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
}

/// Copies the bytes of an object read into the buffer, which begins at `off`.
fn receive(
    ended: Result<Result<(Range, Vec<Bytes>)>, JoinError>,
    buffer: &mut [u8],
    off: u64,
) -> Result<()> {
    let Some((range, pieces)) = joined(Some(ended))? else { return Ok(()) };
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
