//! Returns tokens: on a recall, and when they are in doubt or no longer needed.

use super::file::{State, TokenFile};
use super::{Tokens, repeatable};
use crate::client::BoxFuture;
use crate::content::file::pages::DROP_PAGES_MAX;
use crate::content::remote::system;
use dfs_core::limits::RECALL_HARD;
use dfs_core::planted::{Fault, planted};
use dfs_core::range::Range;
use dfs_core::{Code, GrantId, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// Longest wait for the reply that a recall has overtaken. The reply may have been lost, and its
/// retransmitted request may be queued behind the cause of the recall.
const OVERTAKEN_MAX: Duration = Duration::from_secs(1);
/// Delay before a failed flush or release is repeated.
const RETRY: Duration = Duration::from_secs(1);

impl Tokens {
    /// Returns a recalled part of a token in the background.
    pub(crate) fn recall(self: &Arc<Self>, ino: Ino, id: GrantId, wanted: Range) {
        match self.find(ino) {
            Some(file) => self.return_token_later(&file, id, wanted),
            None => self.release_later(ino, id, Range::ALL),
        }
    }

    pub(super) fn return_token_later(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        id: GrantId,
        wanted: Range,
    ) {
        let (tokens, file) = (Arc::clone(self), Arc::clone(file));
        dfs_threads::spawn_on(&self.client.runtime, async move {
            let range = match has_token(&file, id).await {
                true => tokens.surrender(&file, id, wanted).await,
                false => Range::ALL,
            };
            tokens.drop_pages(&file, range).await;
            tokens.release_until_confirmed(file.ino, id, range).await;
        });
    }

    /// Drops the kernel's pages of a range. The wait is bounded, because a read may hold one of
    /// them while it waits for the client that has caused the recall.
    async fn drop_pages(&self, file: &Arc<TokenFile>, range: Range) {
        if file.state().has_pages {
            let (done, mut dropped) = oneshot::channel();
            self.client.kernel.forget_pages(file.ino, range, Box::new(|| _ = done.send(())));
            if timeout(DROP_PAGES_MAX, &mut dropped).await.is_err() {
                file.state().late_drops += 1;
                let file = Arc::clone(file);
                dfs_threads::spawn_on(&self.client.runtime, async move {
                    let _ = dropped.await;
                    file.state().late_drops -= 1;
                });
            }
        }
    }

    /// One drop of all pages for each file of which the kernel may have some.
    pub(crate) fn drop_all_pages(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        let drop_all = |file| -> BoxFuture<'static, ()> {
            let tokens = Arc::clone(self);
            Box::pin(async move { tokens.drop_pages(&file, Range::ALL).await })
        };
        self.all().into_iter().filter(|file| file.state().has_pages).map(drop_all).collect()
    }

    /// Commits the unsaved data and stops using `wanted`. Returns the range to release.
    async fn surrender(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        id: GrantId,
        wanted: Range,
    ) -> Range {
        let give_up_at = Instant::now() + RECALL_HARD;
        loop {
            let lock = file.ranges.lock_all().await;
            let flushed = match planted(Fault::TokenLeftDirty) {
                true => Ok(()),
                false => self.flush_locked(file).await,
            };
            match flushed {
                Ok(()) => {
                    let mut state = file.state();
                    state.surrenders += 1;
                    return state.cache.surrender(id, wanted);
                }
                Err(error) if Instant::now() >= give_up_at => {
                    self.preserve(file, &error).await;
                    return Range::ALL;
                }
                Err(_) => drop(lock),
            }
            sleep(RETRY).await;
        }
    }

    /// Stops using the tokens of a file, except to commit its unsaved data.
    pub(super) fn doubt(self: &Arc<Self>, file: &Arc<TokenFile>) {
        let mut state = file.state();
        if !state.is_dirty() {
            return self.abandon(file, &mut state);
        }
        state.cache.evict();
        state.generation += 1;
        state.is_doubtful = true;
    }

    /// Drops all tokens and data of a file, and releases the tokens in the background.
    pub(super) fn abandon(self: &Arc<Self>, file: &Arc<TokenFile>, state: &mut State) {
        state.generation += 1;
        (state.is_doubtful, state.unsaved) = (false, None);
        for id in state.cache.clear() {
            state.abandoned.insert(id);
            // The token may have been revoked.
            state.late_drops += 1;
            let (tokens, file) = (Arc::clone(self), Arc::clone(file));
            dfs_threads::spawn_on(&self.client.runtime, async move {
                tokens.drop_pages(&file, Range::ALL).await;
                file.state().late_drops -= 1;
                tokens.release_until_confirmed(file.ino, id, Range::ALL).await;
                file.state().abandoned.remove(&id);
            });
        }
    }

    /// Returns when the server has confirmed the release of the abandoned tokens.
    pub(super) async fn release_abandoned(&self, file: &TokenFile) -> Result<()> {
        let abandoned = file.state().abandoned.clone();
        for id in abandoned {
            self.release(file.ino, id, Range::ALL).await?;
            file.state().abandoned.remove(&id);
        }
        Ok(())
    }

    pub(super) fn release_later(self: &Arc<Self>, ino: Ino, id: GrantId, range: Range) {
        let tokens = Arc::clone(self);
        dfs_threads::spawn_on(&self.client.runtime, async move {
            tokens.release_until_confirmed(ino, id, range).await
        });
    }

    /// Outlasts the timeout of a soft mount, because the server revokes no token of a live session.
    async fn release_until_confirmed(&self, ino: Ino, id: GrantId, range: Range) {
        while let Err(error) = self.release(ino, id, range).await {
            tracing::debug!(%ino, token = %id, %error, "cannot release a token");
            if error.code != Code::Io {
                return;
            }
            sleep(RETRY).await;
        }
    }

    async fn release(&self, ino: Ino, id: GrantId, range: Range) -> Result<()> {
        let part = (range != Range::ALL).then(|| convert::range_to(range));
        let request =
            v1::ReleaseReq { ino: ino.0, grant: id.0, fence: id.0, part, ..Default::default() };
        match repeatable(&self.client, self.client.rpc.call(&system(), request)).await {
            Err(error) if error.code != Code::Fenced => Err(error),
            _ => Ok(()),
        }
    }
}

/// Whether a recalled token is in use here. If not, it never will be.
async fn has_token(file: &TokenFile, id: GrantId) -> bool {
    let answered = file.answered.notified();
    let may_arrive = {
        let state = file.state();
        state.disowned.is_some() && id > state.newest
    };
    if may_arrive {
        let _ = timeout(OVERTAKEN_MAX, answered).await;
    }
    let mut state = file.state();
    let has_token = state.cache.has(id);
    if let Some(disowned) = state.disowned.as_mut().filter(|_| !has_token) {
        disowned.insert(id);
    }
    has_token
}
