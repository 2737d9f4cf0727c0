//! Cache administration requests, by inode.

use super::Vfs;
use crate::cache::Cached;
use dfs_core::access::READ;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::{
    CacheCheckRep, CacheCheckReq, CacheDropRep, CacheDropReq, CacheFetchRep, CacheFetchReq,
    CacheListRep, CachePinRep, CachePinReq, CachedFile,
};

/// Bytes verified per request.
const CHECK_STEP: u64 = 256 * 1024 * 1024;

impl Vfs {
    /// Calls `listener` whenever the cache directory was lost and has been recreated.
    pub fn on_cache_recreated(&self, listener: impl Fn() + Send + 'static) {
        self.content.services.cache.on_recreated(listener);
    }

    /// Lists the cached files.
    pub fn cache_list(&self) -> CacheListRep {
        let file = |file: Cached| CachedFile {
            ino: file.ino.0,
            path: self.last_path(file.ino).unwrap_or_default().into(),
            size: file.size,
            bytes: file.bytes,
            unsaved_bytes: file.unsaved_bytes,
            pinned: file.pinned,
        };
        CacheListRep { files: self.content.services.cache.list().into_iter().map(file).collect() }
    }

    /// Pins and unpins files. Errors: those of [`change_pins`](crate::cache::Cache::change_pins).
    pub fn cache_pin(&self, pins: &CachePinReq) -> Result<CachePinRep> {
        let cache = &self.content.services.cache;
        let inos: Vec<Ino> = pins.unpin.iter().copied().map(Ino).collect();
        let files: Vec<(Ino, u64)> = pins.pin.iter().map(|pin| (Ino(pin.ino), pin.size)).collect();
        cache.change_pins(&files, &inos)?;
        Ok(CachePinRep {})
    }

    /// Evicts the clean data of files. Errors: those of the cache's file system.
    pub fn cache_drop(&self, files: &CacheDropReq) -> Result<CacheDropRep> {
        let mut bytes = 0;
        for ino in &files.inos {
            bytes += self.content.services.cache.evict_clean(Ino(*ino))?;
        }
        Ok(CacheDropRep { bytes })
    }

    /// Caches a part of a file. Errors: `Unavailable` if the server is unreachable; `AccessDenied`
    /// if the user of the cache may not read it; those of reading.
    pub async fn cache_fetch(&self, part: CacheFetchReq) -> Result<CacheFetchRep> {
        let away = || FsError::new(Code::Unavailable, "the server does not answer");
        if self.is_unreachable() {
            return Err(away());
        }
        let fetch = async {
            if let Some(user) = self.client.cache_user() {
                self.access(&user, Ino(part.ino), READ).await?;
            }
            self.content.reader.warm(Ino(part.ino), part.from).await
        };
        tokio::select! {
            next = fetch => Ok(CacheFetchRep { next: next? }),
            () = self.client.rpc.silence() => Err(away()),
        }
    }

    /// Verifies a part of a file's clean data. Errors: those of the cache's file system.
    pub async fn cache_check(&self, part: CacheCheckReq) -> Result<CacheCheckRep> {
        let Some(file) = self.content.services.cache.get(Ino(part.ino))? else {
            return Ok(CacheCheckRep::default());
        };
        let size = file.size();
        let range = Range::of_len(part.from, CHECK_STEP);
        let checked = self.client.spawn_blocking(async move { file.check(range) }).await;
        let (bytes, damaged_bytes) =
            checked.map_err(|e| FsError::new(Code::Io, e.to_string()))??;
        let next = (range.end < size).then_some(range.end);
        Ok(CacheCheckRep { bytes, damaged_bytes, next })
    }
}
