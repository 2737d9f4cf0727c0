//! Obtains the tokens for an access, and locks its range.

use super::file::TokenFile;
use super::range_lock::RangeGuard;
use super::{Tokens, repeatable};
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::extent::Extent;
use dfs_core::grant::Mode;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, GrantId, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

/// An intended read or write.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    pub(super) file: &'a Arc<TokenFile>,
    pub(super) creds: &'a Credentials,
    pub(super) mode: Mode,
    /// Not empty.
    pub(super) range: Range,
}

/// The right to perform an access. Recalls wait until it is dropped.
pub(super) struct Permit {
    _lock: RangeGuard,
    /// The generation of the file's tokens. The permit is void once that changes.
    pub(super) generation: u64,
    /// The size of the file, as far as it concerns the access.
    pub(super) size: u64,
    /// The extents that came with a new read token.
    pub(super) page: Option<Page>,
}

/// The server's size of a file, and its extents from a requested offset on.
pub(super) struct Page {
    size: u64,
    pub(super) extents: Vec<Extent>,
    /// Set if further extents of the requested range begin at or after this offset.
    pub(super) continues_at: Option<u64>,
}

impl Page {
    fn from_wire(reply: Option<v1::ContentRep>) -> Result<Page> {
        let manifest = reply.and_then(|reply| reply.manifest);
        let v1::Manifest { size, extents, more, .. } =
            manifest.ok_or_else(|| FsError::new(Code::Invalid, "reply without extents"))?;
        let extents = convert::extents_from(extents)?;
        let continues_at = extents.last().filter(|_| more).map(|last| last.range.end);
        Ok(Page { size, extents, continues_at })
    }
}

/// Marks a request for a token as in flight.
struct InFlight<'a>(&'a TokenFile);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.state().disowned = None;
        self.0.answered.notify_waiters();
    }
}

impl Tokens {
    /// Waits until the tokens cover an access. Errors: `Busy` after the configured wait;
    /// `Interrupted`; `NotSupported` if the server grants no tokens.
    pub(super) async fn permit(self: &Arc<Self>, access: Access<'_>) -> Result<Permit> {
        let Access { file, mode, range, .. } = access;
        loop {
            self.client.session.gate().await?;
            if !self.client.session.has_tokens() {
                return Err(FsError::new(Code::NotSupported, "the server grants no tokens"));
            }
            let (is_doubtful, required) = {
                let state = file.state();
                (state.is_doubtful, state.cache.permits(mode, range))
            };
            let permit = match required {
                _ if is_doubtful => self.flush(file).await.map(|()| None)?,
                Some(required) => {
                    let lock = interrupt::wait(file.ranges.lock(mode, required)).await?;
                    self.use_tokens(access, lock, required)
                }
                None => match repeatable(&self.client, Box::pin(self.request(access))).await {
                    Err(error) if error.code == Code::Fenced => None,
                    result => result?,
                },
            };
            if let Some(permit) = permit {
                return Ok(permit);
            }
        }
    }

    /// A permit, if the tokens cover the access and `locked` covers what it depends on.
    fn use_tokens(&self, access: Access<'_>, lock: RangeGuard, locked: Range) -> Option<Permit> {
        let mut state = access.file.state();
        let required = state.cache.permits(access.mode, access.range)?;
        if state.is_doubtful || !locked.covers(required) {
            return None;
        }
        lock.narrow(access.mode, required);
        state.used_at = self.client.clock.now();
        Some(Permit {
            _lock: lock,
            generation: state.generation,
            size: state.cache.size(),
            page: None,
        })
    }

    /// Requests one token. The access gets to use it before any recall.
    async fn request(self: &Arc<Self>, access: Access<'_>) -> Result<Option<Permit>> {
        let Access { file, creds, mode, range } = access;
        let _turn = interrupt::wait(file.requests.lock()).await?;
        // A commit with an unknown outcome must not follow the new token.
        self.release_abandoned(file).await?;
        let (generation, committed) = {
            let mut state = file.state();
            if state.cache.permits(mode, range).is_some() || !state.abandoned.is_empty() {
                return Ok(None);
            }
            state.disowned = Some(Default::default());
            (state.generation, state.committed)
        };
        let _in_flight = InFlight(file);
        let (id, granted, mut page) = self.acquire(access).await?;
        let lock = interrupt::wait(file.ranges.lock_all()).await?;
        if file.state().committed != committed {
            // The reply may predate a commit of another thread.
            page = self.page(file, creds, range).await?;
        }
        let surplus = {
            let mut state = file.state();
            state.newest = id;
            let is_disowned = state.disowned.as_ref().is_some_and(|all| all.contains(&id));
            if is_disowned || state.generation != generation || state.is_doubtful {
                self.release_later(file.ino, id, Range::ALL);
                return Ok(None);
            }
            state.cache.grant(id, mode, granted, page.size);
            state.cache.surplus()
        };
        if let Some(oldest) = surplus {
            self.return_token_later(file, oldest, Range::ALL);
        }
        let permit = self.use_tokens(access, lock, Range::ALL);
        Ok(permit.map(|permit| Permit { page: Some(page), ..permit }))
    }

    async fn acquire(self: &Arc<Self>, access: Access<'_>) -> Result<(GrantId, Range, Page)> {
        let Access { file, creds, mode, range } = access;
        let request = v1::AcquireReq {
            ino: file.ino.0,
            write: mode == Mode::Write,
            wait_ms: self.client.config.lease_wait.as_millis().min(u32::MAX.into()) as u32,
            opened: true,
            append: mode == Mode::Write && file.state().buffers,
            token: Some(convert::range_to(range)),
            ..v1::AcquireReq::default()
        };
        let before = file.state().version;
        let reply = interrupt::wait(self.client.call_about(&[file.ino], creds, request)).await??;
        let grant =
            reply.grant.ok_or_else(|| FsError::new(Code::Invalid, "reply without a grant"))?;
        if !grant.token {
            // An earlier release has replaced the server and has granted a lease. Its recall finds
            // the lease unused.
            return Err(FsError::new(Code::NotSupported, "the server grants no tokens"));
        }
        if let Some(attr) = reply.content.as_ref().and_then(|content| content.attr.as_ref()) {
            self.client.session.rollbacks.saw(file.ino, attr.content_ver);
            let mut state = file.state();
            // The reply may predate a commit of another thread.
            if state.version == before {
                state.version = attr.content_ver;
            }
        }
        Ok((GrantId(grant.id), convert::range_from(grant.range), Page::from_wire(reply.content)?))
    }

    /// Fetches the size and the first extents of a range that tokens cover.
    pub(super) async fn page(
        &self,
        file: &TokenFile,
        creds: &Credentials,
        range: Range,
    ) -> Result<Page> {
        let request = v1::GetContentReq {
            ino: file.ino.0,
            range: Some(convert::range_to(range)),
            opened: true,
            under_token: true,
            ..v1::GetContentReq::default()
        };
        Page::from_wire(Some(self.client.call_about(&[file.ino], creds, request).await?))
    }
}
