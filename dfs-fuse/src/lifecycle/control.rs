//! The daemon's control socket (`proto/src/mount.rs`), open to root and the user of the mount.
//!
//! It has its own thread and runtime, so it responds even when the mount hangs. The socket exists
//! as long as the mount does.

use crate::driver::Diagnostics;
use crate::process::mountinfo;
use dfs_client::vfs::Vfs;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::mount::{Socket, from_bytes, to_bytes};
use dfs_proto::v1::mount_rep::Answer;
use dfs_proto::v1::mount_req::Ask;
use dfs_proto::v1::{MountRep, MountReq, MountStatusRep, WaitingCall, WaitingRep};
use nix::unistd::{Uid, geteuid};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

/// Timeout for reading a request, and for writing its reply.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed `accept`.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum request size in bytes. A request may list a million files.
const REQUEST_MAX: u64 = 32 * 1024 * 1024;
/// Maximum concurrent requests; further connections wait in the backlog.
const CONCURRENCY_MAX: usize = 16;
/// Maximum concurrent error replies to unauthorized peers, separate from `CONCURRENCY_MAX`.
const REFUSALS_CONCURRENCY_MAX: usize = 4;
/// Maximum bytes read from an unauthorized peer.
const REFUSED_MAX: u64 = 4096;

/// The state that the control socket reports on.
pub struct ControlServer {
    /// The client.
    pub vfs: Arc<Vfs>,
    /// The driver's diagnostics.
    pub insight: Diagnostics,
    /// Where it is mounted.
    pub mountpoint: PathBuf,
}

/// Closes the socket when dropped.
pub struct ListenerGuard {
    _end: oneshot::Sender<()>,
}

impl ControlServer {
    /// Starts listening. Fails if the mount is not in the mount table, or on a system error.
    pub fn listen(self) -> io::Result<ListenerGuard> {
        let device = mountinfo::find(&self.mountpoint).map(|mounted| mounted.device);
        self.listen_for(device.as_deref())
    }

    /// Like [`listen`](Self::listen), for the mount with this device number.
    pub(crate) fn listen_for(self, device: Option<&str>) -> io::Result<ListenerGuard> {
        let device = device.ok_or(io::ErrorKind::NotFound)?.to_owned();
        let socket = Socket { device, pid: std::process::id() };
        let listener =
            StdListener::bind_addr(&SocketAddr::from_abstract_name(socket.name().as_bytes())?)?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name("dfs-asked".to_owned());
        thread.spawn(move || {
            let serve = async {
                tokio::select! {
                    _ = ended => Ok(()),
                    failed = Arc::new(self).serve(listener) => failed,
                }
            };
            if let Err(error) = runtime.block_on(serve) {
                tracing::warn!(%error, "the control socket has failed");
            }
        })?;
        Ok(ListenerGuard { _end: end })
    }

    async fn serve(self: Arc<Self>, listener: StdListener) -> io::Result<()> {
        let listener = UnixListener::from_std(listener)?;
        let permits = Arc::new(Semaphore::new(CONCURRENCY_MAX));
        let refusals = Arc::new(Semaphore::new(REFUSALS_CONCURRENCY_MAX));
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // For example, too many open files.
                    tracing::warn!(%error, "cannot accept a control connection");
                    sleep(PAUSE).await;
                    continue;
                }
            };
            let user = self.vfs.only_user().map_or_else(geteuid, Uid::from_raw);
            let authorized = authorize(Uid::from_raw(stream.peer_cred()?.uid()), user);
            let permit = match &authorized {
                Ok(()) => permits.clone().acquire_owned().await.map_err(io::Error::other)?,
                Err(_) => match refusals.clone().try_acquire_owned() {
                    Ok(permit) => permit,
                    Err(_) => continue,
                },
            };
            let control = self.clone();
            dfs_threads::spawn(async move {
                if let Err(error) = control.serve_connection(stream, authorized).await {
                    tracing::debug!(%error, "control connection closed early");
                }
                drop(permit);
            });
        }
    }

    async fn serve_connection(
        &self,
        mut stream: UnixStream,
        authorized: Result<()>,
    ) -> io::Result<()> {
        let mut request = Vec::new();
        let most = if authorized.is_ok() { REQUEST_MAX } else { REFUSED_MAX };
        let mut limited = (&mut stream).take(most);
        timeout(IO_TIMEOUT, limited.read_to_end(&mut request)).await??;
        let answer = match authorized {
            Ok(()) => self.handle(&request).await,
            Err(error) => Err(error),
        };
        let reply = match answer {
            Ok(answer) => MountRep { answer: Some(answer), ..MountRep::default() },
            Err(error) => MountRep::refuse(&error),
        };
        timeout(IO_TIMEOUT, stream.write_all(&to_bytes(&reply))).await??;
        stream.shutdown().await
    }

    async fn handle(&self, request: &[u8]) -> Result<Answer> {
        let unknown =
            || FsError::new(Code::NotSupported, "this dfs-fuse does not support the request");
        let vfs = self.vfs.clone();
        let ask = from_bytes::<MountReq>(request)?.ask.ok_or_else(unknown)?;
        if !matches!(ask, Ask::Status(_) | Ask::Dirsync(_) | Ask::Waiting(_) | Ask::CacheList(_)) {
            let text = "a new daemon is waiting for the server: try again later";
            let serving = timeout(IO_TIMEOUT, vfs.until_serving()).await;
            serving.map_err(|_| FsError::new(Code::Unavailable, text))?;
        }
        Ok(match ask {
            Ask::Status(_) => Answer::Status(self.status()),
            Ask::Dirsync(_) => {
                vfs.set_dirsync();
                Answer::Status(self.status())
            }
            Ask::Waiting(_) => Answer::Waiting(self.waiting()),
            Ask::CacheList(_) => Answer::CacheList(vfs.cache_list()),
            Ask::CachePin(pins) => Answer::CachePin(vfs.cache_pin(&pins)?),
            Ask::CacheDrop(files) => Answer::CacheDrop(vfs.cache_drop(&files)?),
            Ask::CacheCheck(part) => Answer::CacheCheck(vfs.cache_check(part).await?),
            Ask::ProbeStores(_) => {
                let probing = async move { vfs.probe_stores().await };
                let probed = dfs_threads::spawn_on(&self.vfs.client().runtime, probing).await;
                Answer::ProbeStores(probed.map_err(|e| FsError::new(Code::Io, e.to_string()))??)
            }
            Ask::CacheFetch(part) => {
                // Calls to the server belong to the client's runtime.
                let fetching = dfs_threads::spawn_on(&self.vfs.client().runtime, async move {
                    vfs.cache_fetch(part).await
                });
                Answer::CacheFetch(
                    fetching.await.map_err(|e| FsError::new(Code::Io, e.to_string()))??,
                )
            }
        })
    }

    fn status(&self) -> MountStatusRep {
        let report = self.vfs.report();
        let without = Some(report.without_passthrough.clone()).filter(|why| !why.is_empty());
        let limited = "except for snapshots and old trees; live files need ro,passthrough=on";
        let limited = self.vfs.is_passthrough_limited_to_history().then(|| limited.to_owned());
        let without = without.or(self.insight.without_passthrough()).or(limited);
        MountStatusRep {
            pid: std::process::id(),
            mountpoint: self.mountpoint.as_os_str().as_bytes().to_vec().into(),
            without_passthrough: without.unwrap_or_default(),
            ..report
        }
    }

    fn waiting(&self) -> WaitingRep {
        let call = |waiting: crate::requests::waitlist::WaitingRequest| WaitingCall {
            tid: waiting.tid,
            op: waiting.op.to_owned(),
            ino: waiting.ino.0,
            path: self.vfs.last_path(waiting.ino).unwrap_or_default().into(),
            since_ms: waiting.since.elapsed().as_millis() as u64,
        };
        let calls = self.insight.waiting().into_iter().map(call).collect();
        let session = self.vfs.client().session.identity().sid;
        let store_waits = self.vfs.store_waits();
        WaitingRep { calls, silent_ms: self.vfs.silent_ms(), session, store_waits }
    }
}

/// Whether `uid` may query a daemon that runs as `ours`.
fn authorize(uid: Uid, ours: Uid) -> Result<()> {
    match uid.is_root() || uid == ours {
        true => Ok(()),
        false => {
            let text = "only root and the user who mounted may query this mount";
            Err(FsError::new(Code::AccessDenied, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_mounting_user_may_query() {
        let [root, ann, bob] = [0, 1000, 1001].map(Uid::from_raw);
        for (uid, ours, may) in [
            (root, root, true),
            (root, ann, true),
            (ann, ann, true),
            (bob, ann, false),
            (ann, root, false),
        ] {
            assert_eq!(authorize(uid, ours).is_ok(), may, "{uid} of {ours}");
        }
    }
}
