//! Operations on the mount point itself, such as `df` or `ls -l` of its parent. While the server of
//! a hard mount is unreachable they get the last known state, so that they do not hang.

use super::{Entry, Vfs};
use crate::config::RetryPolicy;
use crate::metadata::Xattrs;
use dfs_core::access::Credentials;
use dfs_core::xattr::{Namespace, namespace};
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Wait after which the server may be considered unreachable.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// Timeout for the initial fetch, after which the mount starts anyway.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The last known attributes and extended attributes of the root.
#[derive(Debug, Default)]
pub(super) struct RootCache(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    entry: Option<Entry>,
    xattrs: Option<Arc<Xattrs>>,
}

impl Vfs {
    /// Fetches the root's state, so that it is available when the server is unreachable.
    pub async fn refresh_root(&self) {
        let look = async {
            self.statfs().await?;
            self.getattr_outside().await?;
            let xattrs = self.client.xattrs(self.root).await?;
            self.root_cache.0.lock().xattrs = Some(xattrs);
            Ok::<_, FsError>(())
        };
        match timeout(FIRST_FETCH_TIMEOUT, look).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot fetch the root's attributes"),
            Err(_) => tracing::warn!("fetching the root's attributes timed out"),
        }
    }

    /// Attributes of the root.
    pub async fn getattr_outside(&self) -> Result<Entry> {
        let known = || {
            let entry = self.root_cache.0.lock().entry.clone();
            entry.map(|entry| Entry { ttl: Duration::ZERO, ..entry })
        };
        let entry = self.or_known(self.getattr(self.root, None), known).await?;
        self.root_cache.0.lock().entry = Some(entry.clone());
        Ok(entry)
    }

    /// The value of one extended attribute of the root. Errors: those of
    /// [`getxattr`](Vfs::getxattr).
    pub async fn getxattr_outside(&self, name: &[u8]) -> Result<Vec<u8>> {
        let fresh = async {
            let value = self.getxattr(self.root, name).await;
            self.root_cache.0.lock().xattrs = Some(self.client.xattrs(self.root).await?);
            match value {
                Err(error) if error.code != Code::NoData => Err(error),
                value => Ok(value.ok()),
            }
        };
        let known = || {
            let all = self.root_cache.0.lock().xattrs.clone()?;
            // The kernel caches ACLs until they are invalidated.
            self.client.kernel.forget_attr(self.root);
            Some(all.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone()))
        };
        self.or_known(fresh, known).await?.ok_or_else(|| FsError::from(Code::NoData))
    }

    /// Names of extended attributes of the root. Errors: those of [`listxattr`](Vfs::listxattr).
    pub async fn listxattr_outside(&self, creds: &Credentials) -> Result<Vec<Vec<u8>>> {
        let known = || {
            let all = self.root_cache.0.lock().xattrs.clone()?;
            let names = all.iter().map(|(name, _)| name.clone());
            Some(names.filter(|name| !matches!(namespace(name), Ok(Namespace::Trusted))).collect())
        };
        self.or_known(self.listxattr(creds, self.root), known).await
    }

    /// Returns when the session is live or, for the root, when the server is unreachable. The
    /// handle then has no listing, and its first read waits.
    pub(super) async fn gate_of(&self, dir: Ino) -> Result<()> {
        match dir == self.root {
            true => self.or_known(self.client.session.gate(), || Some(())).await,
            false => self.client.session.gate().await,
        }
    }

    /// The server's result, or `known` if the server is unreachable. Soft mounts time out instead.
    pub(super) async fn or_known<T>(
        &self,
        fresh: impl Future<Output = Result<T>>,
        known: impl Fn() -> Option<T>,
    ) -> Result<T> {
        let given_up = async {
            loop {
                sleep(STALE_AFTER).await;
                if self.client.config.patience == RetryPolicy::Hard
                    && self.client.is_unreachable()
                    && let Some(known) = known()
                {
                    return known;
                }
            }
        };
        tokio::select! {
            biased;
            answer = fresh => answer,
            known = given_up => Ok(known),
        }
    }
}
