//! Operations on the mount point itself, such as `df` or `ls -l` of its parent. While the server of
//! a hard mount is unreachable they get the last known state, so that they do not hang.
//!
//! The kernel also checks permissions against that state. So a user who cannot read the cache anyway
//! gets it only once the kernel's names have expired, and the lookups that follow check again.

use super::{Entry, Vfs};
use crate::config::RetryPolicy;
use crate::handover::Kind;
use crate::metadata::Xattrs;
use dfs_core::access::{Credentials, READ, permits};
use dfs_core::attr::Attr;
use dfs_core::xattr::{Namespace, namespace};
use dfs_core::{BootTime, Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Wait after which the server may be considered unreachable.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// The time in which the calls that have waited through an outage get past the root.
const RECHECK_TIME: Duration = Duration::from_secs(10);
/// The time that a request may have spent in the kernel's queue.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// Timeout for the initial fetch, after which the mount starts anyway.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The last known attributes and extended attributes of the root.
#[derive(Debug, Default)]
pub(super) struct RootCache(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    attr: Option<Attr>,
    xattrs: Option<Arc<Xattrs>>,
    /// The possibly outdated attributes that another user got, until a lookup has compared them.
    shown: Option<Attr>,
    /// Set when those turn out to have had other permissions.
    recheck_until: BootTime,
    /// The latest possibly outdated attributes that the kernel got for any user, and when.
    last_stale: Option<(Attr, BootTime)>,
}

impl Vfs {
    /// Fetches the root's state, so that it is available when the server is unreachable.
    pub async fn refresh_root(&self) {
        let look = async {
            self.statfs().await?;
            self.getattr_outside().await?;
            let xattrs = self.client.xattrs(self.root).await?;
            self.record_root_xattrs(xattrs);
            Ok::<_, FsError>(())
        };
        match timeout(FIRST_FETCH_TIMEOUT, look).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot fetch the root's attributes"),
            Err(_) => tracing::warn!("fetching the root's attributes timed out"),
        }
    }

    /// Attributes of the root, for root or the user who has mounted.
    pub async fn getattr_outside(&self) -> Result<Entry> {
        self.root_attr_or(|state| state.attr.clone()).await
    }

    /// Attributes of the root, for any other user. `is_checked_later` says whether the system call
    /// gains nothing from the kernel's permission check alone. Errors: also `Stale`, after which the
    /// kernel repeats the system call.
    pub async fn getattr_outside_for_others(
        &self,
        is_checked_later: impl Fn() -> bool,
    ) -> Result<Entry> {
        let may_show = || self.client.session.is_silent_for_a_term() && is_checked_later();
        let known = |state: &mut State| {
            let attr = state.attr.clone().filter(|_| may_show())?;
            Some(state.shown.insert(attr).clone())
        };
        let began = self.client.clock.now();
        let entry = self.root_attr_or(known).await?;
        // The kernel ignores a reply that another one has overtaken, and checks against that.
        let misleads = |(stale, at): &(Attr, BootTime)| {
            *at + QUEUE_TIME >= began && !has_same_permissions(stale, &entry.attr)
        };
        match self.root_cache.0.lock().last_stale.as_ref().is_some_and(misleads) {
            true => Err(FsError::new(Code::Stale, "the permissions of the root have changed")),
            false => Ok(entry),
        }
    }

    async fn root_attr_or(&self, known: impl Fn(&mut State) -> Option<Attr>) -> Result<Entry> {
        let fresh = async {
            let entry = self.getattr(self.root, None).await?;
            self.record_if_root(&entry.attr);
            Ok(entry)
        };
        let known = || {
            let mut state = self.root_cache.0.lock();
            let attr = known(&mut state)?;
            state.last_stale = Some((attr.clone(), self.client.clock.now()));
            Some(Entry { attr, ttl: Duration::ZERO })
        };
        self.or_known(fresh, known).await
    }

    /// Keeps current attributes for an outage, if they are those of the root.
    pub(super) fn record_if_root(&self, attr: &Attr) {
        if attr.ino == self.root {
            let mut state = self.root_cache.0.lock();
            if state.attr.replace(attr.clone()).as_ref() != Some(attr) {
                self.share(&state);
            }
        }
    }

    fn record_root_xattrs(&self, xattrs: Arc<Xattrs>) {
        let mut state = self.root_cache.0.lock();
        if state.xattrs.replace(Arc::clone(&xattrs)) != Some(xattrs) {
            self.share(&state);
        }
    }

    fn share(&self, state: &State) {
        self.client.table().put(Kind::MountPoint.only(), || {
            let xattr = |(name, value): &(Vec<u8>, Vec<u8>)| v1::Xattr {
                name: name.clone().into(),
                value: value.clone().into(),
            };
            let xattrs = state.xattrs.iter().flat_map(|all| all.iter().map(xattr)).collect();
            let attr = state.attr.as_ref().map(convert::attr_to);
            v1::XattrsRep { attr, xattrs, ..Default::default() }
        });
    }

    /// Restores the state of an earlier daemon, which may have shown it to anyone.
    pub(super) fn restore_mount_point(&self) {
        let Some(entry) = self.client.table().get::<v1::XattrsRep>(Kind::MountPoint.only()) else {
            return;
        };
        let xattrs = entry.xattrs.iter().map(|it| (it.name.to_vec(), it.value.to_vec())).collect();
        let mut state = self.root_cache.0.lock();
        state.attr = convert::need_attr(entry.attr).ok();
        state.last_stale = state.attr.clone().map(|attr| (attr, self.client.clock.now()));
        (state.shown, state.xattrs) = (state.attr.clone(), Some(Arc::new(xattrs)));
    }

    /// Whether the kernel may have let a caller into `dir` by outdated permissions.
    pub(super) fn needs_recheck(&self, dir: Ino) -> bool {
        dir == self.root && {
            let state = self.root_cache.0.lock();
            state.shown.is_some() || self.client.clock.now() < state.recheck_until
        }
    }

    /// Repeats the kernel's check for another user who opens the root, if that may have used outdated
    /// permissions. Errors: `AccessDenied`; unless it `waits`, `WouldBlock` without a server.
    pub async fn recheck_root(
        &self,
        creds: impl Future<Output = Result<Credentials>>,
        waits: bool,
    ) -> Result<()> {
        if !self.needs_recheck(self.root) {
            return Ok(());
        }
        let check = async { self.access(&creds.await?, self.root, READ).await.map(|()| true) };
        match self.or_known(check, || (!waits).then_some(false)).await? {
            true => Ok(()),
            false => Err(FsError::new(Code::WouldBlock, "the permissions of the root are unknown")),
        }
    }

    /// Like [`access`](Vfs::access) for the root, by its last known mode during an outage.
    #[doc(hidden)]
    pub async fn access_outside(&self, creds: &Credentials, mask: u32) -> Result<()> {
        let known = || {
            let attr = self.root_cache.0.lock().attr.clone()?;
            permits(creds, &attr, None, mask).then_some(())
        };
        self.or_known(self.access(creds, self.root, mask), known).await
    }

    /// Ends the rechecks, immediately unless the permissions have changed during the outage.
    pub(super) async fn compare_root(&self) -> Result<()> {
        self.client.session.gate().await?;
        let Some(shown) = self.root_cache.0.lock().shown.clone() else { return Ok(()) };
        let is_changed = !has_same_permissions(&self.client.attr(self.root).await?, &shown);
        let mut state = self.root_cache.0.lock();
        state.shown = None;
        if is_changed {
            state.recheck_until = self.client.clock.now() + RECHECK_TIME;
        }
        Ok(())
    }

    /// The value of one extended attribute of the root. Errors: those of
    /// [`getxattr`](Vfs::getxattr).
    pub async fn getxattr_outside(&self, name: &[u8]) -> Result<Vec<u8>> {
        let fresh = async {
            let value = self.getxattr(self.root, name).await;
            self.record_root_xattrs(self.client.xattrs(self.root).await?);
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
    /// It needs no [`admit`](Vfs::admit).
    pub(super) async fn or_known<T>(
        &self,
        fresh: impl Future<Output = Result<T>>,
        known: impl Fn() -> Option<T>,
    ) -> Result<T> {
        let given_up = async {
            loop {
                sleep(STALE_AFTER).await;
                if self.client.config.patience == RetryPolicy::Hard
                    && self.is_outage()
                    && let Some(known) = known()
                {
                    return known;
                }
            }
        };
        let mut fresh = Box::pin(fresh);
        let admitted = async {
            self.admit().await?;
            fresh.as_mut().await
        };
        tokio::select! {
            biased;
            answer = admitted => answer,
            known = given_up => Ok(known),
        }
    }
}

fn has_same_permissions(one: &Attr, other: &Attr) -> bool {
    // Only the change time shows a new ACL.
    let permissions = |it: &Attr| (it.mode, it.uid, it.gid, it.has_xattrs.then_some(it.ctime));
    permissions(one) == permissions(other)
}
