//! The attempts at one RPC.

use super::Rpc;
use crate::backoff::Backoff;
use crate::config::RetryPolicy;
use crate::interrupt;
use crate::session::Identity;
use crate::transport::jitter;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Caller;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RPC_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));

/// What `Fenced` means in the reply to an attempt.
#[derive(Clone, Copy)]
pub(super) enum Guarding {
    /// The server refuses the change.
    None,
    /// A lapse has overtaken the attempt, so the change is checked and sent again.
    Always,
    /// Either, depending on whether the session has lapsed after this lapse.
    After(u64),
}

impl Guarding {
    /// `checked` is sent in place of `caller`, if there is one.
    pub(super) fn of(caller: &Caller, checked: Option<&Caller>) -> Guarding {
        match checked {
            _ if caller.guarded => Guarding::Always,
            Some(checked) => Guarding::After(checked.last_lapse),
            None => Guarding::None,
        }
    }
}

/// The attempts at one call: when to make the next one, and when to give up.
pub(super) struct Attempts<'a> {
    rpc: &'a Rpc,
    /// The deadline of a soft mount.
    deadline: Option<Instant>,
    /// The attempts that did not reach a leader.
    unanswered: u32,
    count: u32,
    /// Whether the attempts go to file stores, whose failure says nothing about the server.
    pub(super) is_at_stores: bool,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(rpc: &'a Rpc) -> Attempts<'a> {
        let deadline = match rpc.retry_policy {
            RetryPolicy::Hard => None,
            RetryPolicy::Soft(d) => Some(Instant::now() + d),
        };
        Attempts { rpc, deadline, unanswered: 0, count: 0, is_at_stores: false }
    }

    /// Waits for a live session and returns its identity. Every attempt starts here.
    pub(super) async fn ready(&mut self) -> Result<Identity> {
        interrupt::wait(self.rpc.session.gate_until(self.deadline)).await??;
        self.count += 1;
        if self.count > 1 {
            self.rpc.metrics.repeats.inc();
        }
        Ok(self.rpc.session.identity())
    }

    /// Like [`again`](Self::again), for a refusal by the server.
    pub(super) async fn refused(&mut self, sid: u64, error: FsError, how: Guarding) -> Result<()> {
        let is_overtaken = match how {
            _ if error.code != Code::Fenced => false,
            Guarding::None => false,
            Guarding::Always => true,
            Guarding::After(lapse) => {
                // The gate opens only when the client knows of the lapse.
                interrupt::wait(self.rpc.session.gate_until(self.deadline)).await??;
                self.rpc.session.last_lapse() != lapse
            }
        };
        self.again(sid, if is_overtaken { Code::Retry(Duration::ZERO).into() } else { error }).await
    }

    /// Like [`again`](Self::again), for an object. A server reports an outage of its file stores or
    /// its bucket by asking for a pause, and a killed process must not wait for that.
    pub(super) async fn transfer_again(&mut self, sid: u64, error: FsError) -> Result<()> {
        if matches!(error.code, Code::Retry(after) if !after.is_zero()) {
            self.rpc.set_progressing(false);
        }
        self.again(sid, error).await
    }

    /// An attempt in session `sid` failed. Returns when the next one is due, or fails for good
    /// (PROTOCOL appendix A).
    pub(super) async fn again(&mut self, sid: u64, error: FsError) -> Result<()> {
        let pause = match error.code {
            Code::SessionExpired => {
                self.rpc.session.expired(sid);
                return Ok(());
            }
            Code::Grace(after) | Code::Retry(after) => RPC_BACKOFF.requested(after),
            Code::Unavailable | Code::StaleLeader => {
                if self.is_at_stores {
                    self.rpc.set_progressing(error.code != Code::Unavailable);
                } else {
                    self.rpc.set_answering(error.code != Code::Unavailable);
                    if self.count == 3 {
                        tracing::warn!(%error, "the server does not answer, still trying");
                    }
                }
                self.unanswered += 1;
                RPC_BACKOFF.delay(self.unanswered - 1)
            }
            _ => return Err(error),
        };
        let pause = jitter(pause);
        if self.deadline.is_some_and(|at| Instant::now() + pause >= at) {
            return Err(FsError::new(
                Code::Io,
                format!("gave up after {} attempts: {error}", self.count),
            ));
        }
        interrupt::wait(sleep(pause)).await
    }
}
