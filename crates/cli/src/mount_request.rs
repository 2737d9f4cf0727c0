//! Requests to mount daemons (`proto/src/mount.rs`). Each has a timeout.

use dfs_core::{Code, FsError, errno};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::mounts::Mount;
use dfs_paths::text;
use dfs_proto::call::Reply;
use dfs_proto::mount::{REPLY_MAX, SOCKETS, Socket, from_bytes, listening, to_bytes};
use dfs_proto::v1::mount_rep::Answer;
use dfs_proto::v1::mount_req::Ask;
use dfs_proto::v1::*;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// Timeout for simple requests. A healthy daemon replies within milliseconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a request to the name server, followed by one to each file store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for requests that process megabytes, perhaps over a slow link or on a busy disk.
const WORK_TIMEOUT: Duration = Duration::from_secs(60);

/// A request to a mount daemon.
pub trait DaemonRequest: Clone + Send + 'static {
    const TIMEOUT: Duration;
    /// The reply type.
    type Reply: Send + 'static;
    /// Converts the request to its wire form.
    fn into_wire(self) -> Ask;
    /// Extracts the reply, if it has the expected type.
    fn from_wire(answer: Answer) -> Option<Self::Reply>;
}

macro_rules! requests {
    ($($kind:ident: $request:ident -> $answer:ident within $within:ident,)*) => {$(
        impl DaemonRequest for $request {
            const TIMEOUT: Duration = $within;
            type Reply = $answer;
            fn into_wire(self) -> Ask {
                Ask::$kind(self)
            }
            fn from_wire(answer: Answer) -> Option<$answer> {
                match answer {
                    Answer::$kind(answer) => Some(answer),
                    _ => None,
                }
            }
        }
    )*};
}

requests! {
    Status: MountStatusReq -> MountStatusRep within REPLY_TIMEOUT,
    Waiting: WaitingReq -> WaitingRep within REPLY_TIMEOUT,
    ProbeStores: ProbeStoresReq -> ProbeStoresRep within PROBE_TIMEOUT,
    CacheList: CacheListReq -> CacheListRep within REPLY_TIMEOUT,
    CachePin: CachePinReq -> CachePinRep within REPLY_TIMEOUT,
    CacheFetch: CacheFetchReq -> CacheFetchRep within WORK_TIMEOUT,
    CacheDrop: CacheDropReq -> CacheDropRep within WORK_TIMEOUT,
    CacheCheck: CacheCheckReq -> CacheCheckRep within WORK_TIMEOUT,
}

/// Sends a request to all of these mounts concurrently.
pub async fn request_all<Q: DaemonRequest>(
    mounts: Vec<Mount>,
    request: Q,
) -> Vec<(Mount, Result<Q::Reply>)> {
    let spawn = |mount: Mount| {
        let request = request.clone();
        dfs_threads::spawn(async move { (mount.clone(), request_mount(&mount, request).await) })
    };
    let asked: Vec<_> = mounts.into_iter().map(spawn).collect();
    let mut answers = Vec::new();
    for answer in asked {
        answers.push(dfs_paths::failure::joined(answer.await));
    }
    answers
}

/// Sends a request to the daemon of a mount.
pub async fn request_mount<Q: DaemonRequest>(mount: &Mount, request: Q) -> Result<Q::Reply> {
    try_request(mount, request).await?.map_err(|error| refusal(mount, &error))
}

/// The failure for an error that the daemon of a mount has returned.
pub fn refusal(mount: &Mount, error: &FsError) -> Failure {
    match error.message.as_str() {
        "" => Failure::new(text::shown(&mount.at), errno::text(error.code)),
        message => Failure::new(text::shown(&mount.at), text::safe(message.as_bytes())),
    }
}

/// Like [`request_mount`], but leaves an error of the daemon to the caller.
pub async fn try_request<Q: DaemonRequest>(
    mount: &Mount,
    request: Q,
) -> Result<dfs_core::Result<Q::Reply>> {
    let failure = |what: &str| Failure::new(text::shown(&mount.at), what);
    let table = std::fs::read_to_string(SOCKETS).unwrap_or_default();
    // The daemon of an earlier mount with this device number may still be saving its changes.
    let sockets = listening(&table).into_iter().filter(|socket| socket.device == mount.device);
    let socket = sockets.max_by_key(|socket| (start_time(socket.pid), socket.pid));
    let Some(socket) = socket else {
        return Err(failure("its daemon cannot be reached").hint(
            "if the daemon has exited, unmount and mount again; otherwise it is older than this dfs, or in another network namespace",
        ));
    };
    match timeout(Q::TIMEOUT, round_trip(&socket, mount, request)).await {
        Ok(answered) => Ok(answered),
        Err(_) => {
            let what = format!("its daemon, process {}, does not answer", socket.pid);
            let hint =
                "it is stopped or overloaded; `umount -f` aborts the calls that are blocked on it";
            Err(failure(&what).hint(hint))
        }
    }
}

/// When a process has started, in clock ticks since boot (field 22 in proc_pid_stat(5)).
fn start_time(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(19)?.parse().ok()
}

async fn round_trip<Q: DaemonRequest>(
    socket: &Socket,
    mount: &Mount,
    request: Q,
) -> dfs_core::Result<Q::Reply> {
    let lost = |error: io::Error| FsError::new(Code::Io, format!("its daemon is gone: {error}"));
    let mut stream = UnixStream::connect(format!("\0{}", socket.name())).await.map_err(lost)?;
    // Any user can bind an abstract socket name, so check the peer.
    let peer = stream.peer_cred().map_err(lost)?.uid();
    if peer != 0 && peer != mount.uid {
        let text = format!("its socket belongs to user {peer}, who did not mount it");
        return Err(FsError::new(Code::AccessDenied, text));
    }
    let request = MountReq { ask: Some(request.into_wire()) };
    stream.write_all(&to_bytes(&request)).await.map_err(lost)?;
    stream.shutdown().await.map_err(lost)?;
    let mut answer = Vec::new();
    stream.take(REPLY_MAX).read_to_end(&mut answer).await.map_err(lost)?;
    let answer = from_bytes::<MountRep>(&answer)?.into_result()?.answer;
    let unknown = || FsError::new(Code::NotSupported, "its daemon sent an unexpected reply");
    answer.and_then(Q::from_wire).ok_or_else(unknown)
}
