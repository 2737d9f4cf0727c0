//! Opening a session (PROTOCOL 2.1, rules 1 and 2).

use super::Identity;
use super::mount_id::MountId;
use crate::clock::Clock;
use crate::config::Address;
use crate::transport::{self, session_client};
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::limits::{PROTOCOL_MAX, PROTOCOL_MIN};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result, negotiate};
use dfs_proto::call::Reply;
use dfs_proto::v1::session_client::SessionClient;
use dfs_proto::{convert, status, v1};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// Timeout for establishing a session.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Features of the server without which this client cannot work.
const REQUIRED: &[&str] = &[];
/// Retry delay for a server that is starting.
const PAUSE: Duration = Duration::from_millis(100);

/// The server's wall time at a reading of the steady clock.
pub(super) fn time_of(steady_nanos: i128, wall_offset_nanos: i64) -> Timestamp {
    let nanos = steady_nanos + i128::from(wall_offset_nanos);
    let (seconds, nanos) = (nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000));
    Timestamp { seconds: seconds as i64, nanos: nanos as u32 }
}

/// A session as the server granted it.
#[derive(Clone, Debug)]
pub(super) struct SessionGrant {
    pub(super) identity: Identity,
    /// The server had the session already.
    pub(super) is_resumed: bool,
    pub(super) file_system: u64,
    pub(super) root: Ino,
    pub(super) acts_as: Option<Credentials>,
    pub(super) term: Duration,
    pub(super) leader_epoch: u32,
    pub(super) limits: v1::Limits,
    pub(super) next_op: u64,
    pub(super) wall_offset_nanos: i64,
    pub(super) lost: Vec<v1::Lost>,
}

/// Opens the first session. Fails after 5 seconds if the server is unreachable.
pub(super) async fn first(
    server: &Address,
    mount: &MountId,
    description: &str,
    clock: &dyn Clock,
) -> Result<SessionGrant> {
    let mut client = session_client(server)?;
    if let Address::Tcp(hosts) = server {
        // A failure is found again, and reported, by the attempts below.
        let _ = transport::resolve(hosts).await;
    }
    let mut last = None;
    let attempts = async {
        loop {
            match once(&mut client, mount, description, clock).await {
                Err(e) if matches!(e.code, Code::Unavailable | Code::Grace(_) | Code::Retry(_)) => {
                    last = Some(e);
                    sleep(PAUSE).await;
                }
                other => return other,
            }
        }
    };
    match timeout(REPLY_TIMEOUT, attempts).await {
        Ok(Err(e)) if e.code == Code::NotLeader => {
            let text = format!(
                "server {server} is not the leader, mount the leader instead: {}",
                e.message
            );
            Err(FsError::new(Code::NotLeader, text))
        }
        Ok(Err(e)) if e.code == Code::NotPermitted => {
            Err(FsError::new(Code::NotPermitted, format!("server {server}: {}", e.message)))
        }
        Ok(granted) => granted,
        Err(_) => {
            let why = last.map_or_else(|| "no answer".to_string(), |e| e.message);
            Err(FsError::new(Code::Unavailable, format!("cannot reach server {server}: {why}")))
        }
    }
}

/// Makes one attempt.
pub(super) async fn once(
    client: &mut SessionClient<Channel>,
    mount: &MountId,
    description: &str,
    clock: &dyn Clock,
) -> Result<SessionGrant> {
    let request = v1::EstablishReq {
        uuid: Bytes::copy_from_slice(&mount.uuid),
        verifier: Bytes::copy_from_slice(&mount.verifier),
        min_protocol: PROTOCOL_MIN,
        max_protocol: PROTOCOL_MAX,
        features: features(),
        description: description.to_string(),
        required: REQUIRED.iter().map(|name| name.to_string()).collect(),
    };
    let sent_at = clock.steady_nanos();
    let reply = timeout(REPLY_TIMEOUT, client.establish(request)).await;
    let reply = reply.map_err(|_| FsError::new(Code::Unavailable, "no answer to establish"))?;
    let reply = reply.map_err(|s| status::to_error(&s))?.into_inner();
    let rep =
        reply.into_result().map_err(|e| if e.code == Code::TooOld { too_old(e) } else { e })?;
    negotiate::protocol(rep.protocol, rep.protocol).map_err(too_old)?;
    // An older server ignores the list of required features.
    negotiate::demand(REQUIRED, &rep.features).map_err(too_old)?;
    let wall_offset_nanos = offset(None, rep.server_time, sent_at, clock.steady_nanos())?;
    Ok(SessionGrant {
        identity: Identity { sid: rep.sid, epoch: rep.epoch },
        is_resumed: rep.resumed,
        file_system: rep.file_system_id,
        root: Ino(rep.root),
        acts_as: rep.acts_as.as_ref().map(convert::credentials_from),
        term: Duration::from_millis(rep.term_ms.into()),
        leader_epoch: rep.leader_epoch,
        limits: rep.limits.unwrap_or_default(),
        next_op: rep.next_op_id,
        wall_offset_nanos,
        lost: rep.lost,
    })
}

/// The features that this client announces.
pub(super) fn features() -> Vec<String> {
    negotiate::FEATURES.iter().map(|name| name.to_string()).collect()
}

fn too_old(why: FsError) -> FsError {
    let ours = negotiate::numbers(PROTOCOL_MIN, PROTOCOL_MAX);
    let text =
        format!("this client (protocol {ours}) and the server are incompatible: {}", why.message);
    FsError::new(Code::TooOld, text)
}

/// Estimates the server's clock minus ours, in nanoseconds; the server read its clock between our
/// two readings. The `known` offset is kept if it is consistent with that, and otherwise moved as
/// little as possible. A slow exchange therefore cannot make the next file look older than the
/// previous one.
pub(super) fn offset(
    known: Option<i64>,
    theirs: Option<v1::Timestamp>,
    sent_at: i128,
    answered: i128,
) -> Result<i64> {
    let theirs = convert::time_from(theirs)?.as_nanos();
    let (least, most) = (theirs - answered, theirs - sent_at);
    let offset = match known {
        // Not if our clock was set back in between.
        Some(known) if least <= most => i128::from(known).clamp(least, most),
        _ => theirs - (sent_at + answered) / 2,
    };
    Ok(offset.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_slow_renewal_keeps_the_clock_offset() {
        let theirs = |nanos| Some(v1::Timestamp { seconds: 1, nanos });
        let second = 1_000_000_000;
        // Both clocks are the same; the first exchange took 200 ns, half of it there.
        let first = offset(None, theirs(100), second, second + 200).unwrap();
        assert_eq!(first, 0);
        // The server read its clock at the start or the end of the exchange: no new information.
        let early = offset(Some(first), theirs(500), second + 500, second + 90_000).unwrap();
        let late = offset(Some(first), theirs(99_000), second + 9_000, second + 99_000).unwrap();
        assert_eq!((early, late), (0, 0));
        // The offset moves only as far as necessary.
        let ahead = offset(Some(first), theirs(800), second + 300, second + 500).unwrap();
        let behind = offset(Some(first), theirs(300), second + 600, second + 800).unwrap();
        assert_eq!((ahead, behind), (300, -300));
        // Our clock was set back while we waited.
        assert_eq!(offset(Some(first), theirs(500), second + 700, second + 300).unwrap(), 0);
    }
}
