//! Commits bytes under write tokens: inline, or as one object per stripe, written in parallel.

use super::file::TokenFile;
use super::repeatable;
use crate::client::{Client, change, lock_holders};
use crate::content::file::table::FileTable;
use crate::content::remote::system;
use crate::content::task::{slot_or_error, try_join_all};
use crate::metadata::Key;
use crate::pending::queue::Guard;
use dfs_core::access::Credentials;
use dfs_core::extent::{self, Extent, ObjectName, Source};
use dfs_core::limits::{INLINE_MAX, STRIPE_UNIT};
use dfs_core::loss::Reason;
use dfs_core::range::Range;
use dfs_core::stores::Stripes;
use dfs_core::token::Run;
use dfs_core::{Code, FsError, GrantId, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;

/// Sends the commits of files in strict mode.
pub(super) struct TokenCommitter {
    pub(super) client: Arc<Client>,
    /// Tells whether other handles read a file through the whole-file cache.
    pub(super) cached_files: Arc<FileTable>,
}

impl TokenCommitter {
    /// Commits sorted runs atomically. Errors: `Fenced` if the tokens are lost and nothing was
    /// committed. After any other error the outcome is unknown.
    pub(super) async fn commit(
        &self,
        file: &TokenFile,
        creds: &Credentials,
        tokens: Vec<GrantId>,
        runs: Vec<Run>,
        durable: bool,
    ) -> Result<()> {
        file.state().commits += 1;
        let committed = self.send(file, creds, tokens, runs, durable).await;
        let mut state = file.state();
        state.commits -= 1;
        state.committed += 1;
        let version = committed?;
        state.version = state.version.max(version);
        self.client.session.rollbacks.saw(file.ino, version);
        Ok(())
    }

    /// Returns the new version.
    async fn send(
        &self,
        file: &TokenFile,
        creds: &Credentials,
        tokens: Vec<GrantId>,
        runs: Vec<Run>,
        durable: bool,
    ) -> Result<u64> {
        let (ino, lock_guard) = (file.ino, self.lock_guard(file));
        let lost = || FsError::new(Code::Fenced, format!("the tokens of inode {ino} are lost"));
        let first =
            *tokens.first().filter(|_| self.client.session.has_tokens()).ok_or_else(lost)?;
        let pieces = cut_at_stripes(runs);
        let len: u64 = pieces.iter().map(Extent::inline_len).sum();
        let (upload_ver, extents) = match len <= INLINE_MAX {
            true => (0, pieces),
            false => {
                repeatable(&self.client, Box::pin(self.upload(file, first, &pieces, len))).await?
            }
        };
        let written_at = file.state().unsaved.as_ref().map(|unsaved| unsaved.written_at);
        let request = v1::CommitRangesReq {
            caller: None,
            ino: ino.0,
            tokens: tokens.iter().map(|token| token.0).collect(),
            upload_ver,
            crc: convert::inline_crc(&extents),
            extents: extents.iter().map(convert::extent_to).collect(),
            durable,
            written_at: written_at.map(convert::time_to),
            invalidate_caller: self.cached_files.is_read_here(ino),
        };
        let apply = move |client: &Client, _: &v1::CommitRep| {
            client.wrote_in_strict_mode(ino, durable);
            Ok(())
        };
        let place = self.client.pending.queue.push_waiting_update(creds.uid, Some(ino));
        place.under_lock(lock_guard);
        let touched = vec![Key::Attr(ino)];
        Ok(change::run(&self.client, creds, touched, request, place, apply).await?.content_ver)
    }

    /// Fails once a program that has the file open for writing has lost a lock.
    fn lock_guard(&self, file: &TokenFile) -> Option<Guard> {
        let (rejections, position) =
            (Arc::clone(&file.rejections), self.client.pending.queue.position());
        let before = rejections.load(Ordering::SeqCst);
        let check = move || match rejections.load(Ordering::SeqCst) == before {
            true => Ok(()),
            false => Err(FsError::new(Code::Io, Reason::LockLost.to_string())),
        };
        lock_holders::is_under_lock(&self.client, position, &[file.ino]).then(|| Guard::new(check))
    }

    /// Writes inline pieces as objects. Returns the version of the upload, and their extents.
    async fn upload(
        &self,
        file: &TokenFile,
        token: GrantId,
        pieces: &[Extent],
        size_hint_bytes: u64,
    ) -> Result<(u64, Vec<Extent>)> {
        let (ino, grant, fence) = (file.ino, token.0, token.0);
        let request =
            v1::NewUploadReq { ino: ino.0, grant, fence, size_hint_bytes, ..Default::default() };
        let creds = system();
        let (begun, stripes) =
            tokio::try_join!(self.client.call_about(&[], &creds, request), self.stripes(file))?;
        let born = begun.ver;
        self.client.rpc.begun_upload(ObjectName { ino, born, n: 0 }, begun.capability);
        let (mut extents, mut running) = (Vec::new(), JoinSet::new());
        let stripe_of = |piece: &Extent| piece.range.start / STRIPE_UNIT;
        let by_stripe: Vec<_> = pieces.chunk_by(|a, b| stripe_of(a) == stripe_of(b)).collect();
        let transfer = self.client.rpc.window.transfer();
        for (count, stripe) in (0..).zip(by_stripe) {
            let len = stripe.iter().map(Extent::inline_len).sum();
            let slot = slot_or_error(&transfer, len, &mut running).await?;
            let n = stripes.map_or(count, |stripes| stripes.number(count, stripe[0].range.start));
            let name = ObjectName { ino, born, n };
            let (bytes, packed) = extent::pack(name, stripe);
            extents.extend(packed);
            let client = Arc::clone(&self.client);
            let write =
                async move { slot.end(client.rpc.create_object(&system(), name, bytes).await) };
            running.spawn_on(dfs_threads::boxed(write), &self.client.runtime);
        }
        try_join_all(running).await?;
        Ok((born, extents))
    }

    /// The striping of a file; `None` without file stores. It is read once while the file is open.
    async fn stripes(&self, file: &TokenFile) -> Result<Option<Stripes>> {
        let known = file.state().stripes;
        if known.is_some() {
            return Ok(known);
        }
        let Some(default) = self.client.rpc.stripes().await else { return Ok(None) };
        let stripes = Some(default.of_file(&*self.client.xattrs(file.ino).await?));
        file.state().stripes = stripes;
        Ok(stripes)
    }
}

/// Inline extents for the runs, each inside one stripe.
fn cut_at_stripes(runs: Vec<Run>) -> Vec<Extent> {
    let mut pieces = Vec::new();
    for (off, bytes) in runs {
        let range = Range::of_len(off, bytes.len() as u64);
        let whole = Extent { range, source: Source::Inline(bytes) };
        pieces.extend(extent::split_at_stripes(&whole, STRIPE_UNIT).map(|(_, piece)| piece));
    }
    pieces
}
