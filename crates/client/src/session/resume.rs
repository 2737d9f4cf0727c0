//! Resumes the session of a killed daemon: briefly, or for good on a mount that outlives its
//! daemon.

use super::control::close_session;
use super::establish::{self, SessionGrant};
use super::{Identity, MountId, Session};
use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::handover::Kind;
use crate::transport::session_client;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result, negotiate};
use dfs_proto::call::Reply;
use dfs_proto::{convert, status, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::StreamExt;

/// The pause before the server is tried again.
const RETRY: Duration = Duration::from_millis(100);
const RETRY_REFUSED: Duration = Duration::from_secs(5);

/// A session that the server still has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResumedSession {
    pub(crate) sid: u64,
    epoch: u64,
    pub(crate) server_time: Timestamp,
}

impl ResumedSession {
    /// Attaches just long enough to learn what the session has lost since `last_lapse`.
    pub(crate) async fn losses(&self, config: &Config, last_lapse: u64) -> Result<v1::Attached> {
        let mut features = establish::features();
        features.retain(|feature| !config.multiuser || feature != negotiate::ACCOUNT);
        let (sid, epoch) = (self.sid, self.epoch);
        let attach = v1::Attach { sid, epoch, features, last_lapse, ..v1::Attach::default() };
        let first = v1::FromClient { kind: Some(v1::from_client::Kind::Attach(attach)) };
        let outgoing = tokio_stream::once(first).chain(tokio_stream::pending());
        let opened = session_client(&config.server)?.control(outgoing).await;
        let mut incoming = opened.map_err(|s| status::to_error(&s))?.into_inner();
        match incoming.message().await.map_err(|s| status::to_error(&s))?.and_then(|it| it.kind) {
            Some(v1::from_server::Kind::Attached(attached)) => attached.into_result(),
            other => {
                Err(FsError::new(Code::Unavailable, format!("attach answered with {other:?}")))
            }
        }
    }
}

impl Session {
    /// The ID of the file system when the session was first opened; 0 if unknown.
    pub(crate) fn file_system(&self) -> u64 {
        self.file_system
    }

    pub(crate) fn verifier(&self) -> [u8; 16] {
        self.mount.verifier
    }

    /// Waits for a valid lease, and describes the session.
    pub(crate) async fn when_live(&self) -> Result<ResumedSession> {
        self.gate_until(None).await?;
        let Identity { sid, epoch } = self.identity();
        Ok(ResumedSession { sid, epoch, server_time: self.server_time() })
    }

    /// The session of a killed daemon, without a request. It needs
    /// [`reestablish`](Self::reestablish) before it runs.
    pub(crate) fn inherit(config: &Config, entry: &SessionEntry) -> Session {
        let granted = SessionGrant {
            identity: Identity { sid: entry.sid, epoch: 0 },
            is_resumed: true,
            file_system: entry.file_system,
            root: Ino::ROOT,
            acts_as: entry.acts_as.as_ref().map(convert::credentials_from),
            term: Duration::from_millis(entry.term_ms),
            leader_epoch: entry.leader_epoch,
            limits: entry.limits.unwrap_or_default(),
            next_op: 0,
            wall_offset_nanos: 0,
            lost: Vec::new(),
        };
        let session =
            Session::of(config, entry.mount(), &granted, Arc::new(SystemClock), Arc::default());
        session.state().attached.root_squash = entry.root_squash;
        session.state().attached.last_lapse = entry.last_lapse;
        entry.known.iter().for_each(|known| session.known.inherit(known, &entry.reused));
        session
    }

    /// Waits for the server, and continues where the killed daemon has stopped. Returns false if its
    /// session has ended. Errors: `TooOld`; `Invalid` for another file system.
    pub(crate) async fn reestablish(&self, entry: &SessionEntry, first_op: u64) -> Result<bool> {
        let granted = loop {
            match establish::first(&self.server, &self.mount, &self.description, &*self.clock).await
            {
                Err(error) if matches!(error.code, Code::Unavailable | Code::NotLeader) => {
                    tracing::warn!(%error, "waiting for the server to continue the mount");
                }
                Err(error) if error.code == Code::NotPermitted => self.answered(Some(&error)),
                // As in `renew_session`.
                Ok(granted) if granted.is_resumed && granted.identity.sid != entry.sid => {
                    let mut client = session_client(&self.server)?;
                    Box::pin(close_session(self, granted.identity, &mut client)).await;
                }
                granted => break granted?,
            }
            tokio::time::sleep(if self.is_refused() { RETRY_REFUSED } else { RETRY }).await;
        };
        let (ours, found) = (self.file_system, granted.file_system);
        let was_attached = entry.known.as_ref().is_some_and(|it| it.file_system_id == found);
        if ours != found && !was_attached {
            let text =
                format!("the mount has file system {ours:016x}, but the server has {found:016x}");
            return Err(FsError::new(Code::Invalid, text));
        }
        self.ops.reset(granted.identity.sid, granted.next_op);
        let mut state = self.state();
        state.restart(&granted, self.clock.now());
        if granted.identity.sid != entry.sid {
            return Ok(false);
        }
        (state.leader_epoch, state.reclaimed_epoch) = (entry.leader_epoch, entry.reclaimed_epoch);
        state.attached.last_lapse = entry.last_lapse;
        state.attached.starts = entry.known.iter().flat_map(|it| it.starts.clone()).collect();
        // A server in its grace period names no term.
        state.term = state.term.max(Duration::from_millis(entry.term_ms));
        self.ops.follow_predecessor(first_op);
        Ok(true)
    }

    /// Updates the entry for a successor. Call it after the losses of a change were reported.
    pub(crate) fn save(&self) {
        self.table.put(Kind::Session.only(), || {
            let state = self.state();
            SessionEntry {
                uuid: self.mount.uuid.into(),
                verifier: self.mount.verifier.into(),
                file_system: self.file_system,
                sid: state.identity.sid,
                leader_epoch: state.leader_epoch,
                reclaimed_epoch: state.reclaimed_epoch,
                term_ms: state.term.as_millis() as u64,
                acts_as: state.acts_as.as_ref().map(convert::credentials_to),
                root_squash: state.attached.root_squash,
                limits: Some(state.limits),
                known: self.known.summary(),
                reused: self.known.reused(),
                last_lapse: state.attached.last_lapse,
            }
        });
    }
}

/// The session in the handover table.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SessionEntry {
    #[prost(bytes = "vec", tag = "1")]
    uuid: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    verifier: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub(crate) file_system: u64,
    #[prost(uint64, tag = "4")]
    sid: u64,
    #[prost(uint32, tag = "5")]
    leader_epoch: u32,
    #[prost(uint32, tag = "6")]
    reclaimed_epoch: u32,
    #[prost(uint64, tag = "7")]
    pub(crate) term_ms: u64,
    #[prost(message, optional, tag = "8")]
    acts_as: Option<v1::Caller>,
    #[prost(bool, tag = "9")]
    root_squash: bool,
    #[prost(message, optional, tag = "10")]
    limits: Option<v1::Limits>,
    #[prost(message, optional, tag = "11")]
    known: Option<v1::KnownInodes>,
    #[prost(message, repeated, tag = "12")]
    reused: Vec<v1::Range>,
    #[prost(uint64, tag = "13")]
    last_lapse: u64,
}

impl SessionEntry {
    pub(crate) fn mount(&self) -> MountId {
        let id = |bytes: &[u8]| bytes.try_into().unwrap_or_default();
        MountId { uuid: id(&self.uuid), verifier: id(&self.verifier) }
    }
}

/// Renews the session of the daemon `mount`; `None` if it has ended. Errors: as for
/// [`Session::establish`]; `Busy` unless the server has `file_system`.
pub(crate) async fn resume(
    config: &Config,
    mount: &MountId,
    file_system: u64,
) -> Result<Option<ResumedSession>> {
    let granted =
        establish::first(&config.server, mount, &config.description, &SystemClock).await?;
    if file_system != 0 && granted.file_system != 0 && granted.file_system != file_system {
        let (cache, found) = (config.cache_dir.display(), granted.file_system);
        let text = format!(
            "the cache {cache} has unconfirmed changes for the file system {file_system:016x}, but \
             the server has {found:016x}: mount the former first, or choose another cache; to \
             discard the changes, remove {cache}/operations"
        );
        return Err(FsError::new(Code::Busy, text));
    }
    let Identity { sid, epoch } = granted.identity;
    if granted.term.is_zero() {
        // The server has restarted, and a killed daemon has nothing to reclaim.
        let caller = Some(v1::Caller { sid, epoch, ..v1::Caller::default() });
        let done = v1::ReclaimDoneReq { caller, leader_epoch: granted.leader_epoch };
        // After a failure, the next request is told to retry.
        let _ = session_client(&config.server)?.reclaim_done(done).await;
    }
    let server_time = super::time_of(SystemClock.steady_nanos(), granted.wall_offset_nanos);
    Ok(granted.is_resumed.then_some(ResumedSession { sid, epoch, server_time }))
}
