//! A unary call with its retries.

use super::Rpc;
use super::attempts::{Attempts, Guarding};
use crate::config::RetryPolicy;
use crate::handover::Outcome;
use crate::interrupt;
use crate::pending::queue::Place;
use crate::session::Identity;
use crate::session::ops::Op;
use crate::transport::direct;
use crate::transport::{Call, Sent, Verb};
use dfs_core::access::Credentials;
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::{convert, status, v1};
use std::any::Any;
use std::future::pending;
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::Status;

/// A read is sent again after this time without a reply or progress.
const READ: Duration = Duration::from_secs(10);
/// The same for a change, which may wait for other clients to acknowledge invalidations, at worst
/// until their session expires (PROTOCOL I11).
const CHANGE: Duration = Duration::from_secs(30);
/// Age at which an attempt counts as waiting for an unreachable server and can be interrupted.
const INTERRUPTIBLE_AFTER: Duration = Duration::from_secs(2);
/// Minimum interval between liveness checks of the server.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);
/// Added to the server's own wait limit to get the client's timeout.
const SLACK: Duration = Duration::from_secs(10);
/// Maximum bytes that the call stream adds to a request.
const ENVELOPE: usize = 64;

impl Rpc {
    /// Sends a call, retrying until there is a reply. Errors: those of the reply; `Io` when a soft
    /// mount times out, or when the session expired during a change with an unknown outcome;
    /// `Interrupted` while it waits for an unreachable server, a lease or a lock. An interrupted
    /// change may still happen: [`Client::change`](crate::client::Client::change) completes those.
    ///
    /// The future is boxed, because most operations that might need a call never make one.
    pub fn call<'a, Q: Call>(
        &'a self,
        creds: &'a Credentials,
        request: Q,
    ) -> Pin<Box<impl Future<Output = Result<Q::Reply>> + use<'a, Q>>> {
        self.call_at(creds, request, None)
    }

    /// Like [`call`](Rpc::call). A `place` in the queue journals the call, orders it and may cancel
    /// it.
    pub(crate) fn call_at<'a, Q: Call>(
        &'a self,
        creds: &'a Credentials,
        request: Q,
        place: Option<&'a Place>,
    ) -> Pin<Box<impl Future<Output = Result<Q::Reply>> + use<'a, Q>>> {
        Box::pin(async move {
            let mut op = None;
            let kernel_request = place.map_or(0, |it| it.kernel_request(Q::VERB.is_system_call()));
            let outcome = self.retry_until_reply(creds, request, place, &mut op).await;
            if kernel_request != 0 {
                let reply = outcome.as_ref().map(|reply| reply as &dyn Any);
                self.session.table.update_outcome(kernel_request, Outcome::of(reply));
            }
            place.inspect(|place| place.end(outcome.as_ref().err()));
            drop(op);
            // Only the queue needs to know why the outcome is unknown.
            outcome.map_err(|error| match error.code {
                Code::SessionExpired => FsError::new(Code::Io, error.message),
                _ => error,
            })
        })
    }

    async fn retry_until_reply<'a, Q: Call>(
        &'a self,
        creds: &Credentials,
        mut request: Q,
        place: Option<&Place>,
        op: &mut Option<Op<'a>>,
    ) -> Result<Q::Reply> {
        let mut direct = place.and_then(|place| Some((place, place.direct()?)));
        let mut attempts = Attempts::new(self);
        // Whether an attempt may have taken effect without a reply.
        let mut doubtful = false;
        // Its guard delays the report of the file's close until this call has ended.
        let mut writer = None;
        loop {
            let identity = attempts.ready().await?;
            if Q::MUTATES && op.as_ref().is_none_or(|op| op.sid != identity.sid) {
                if doubtful {
                    let text = format!("{}: the session expired before the answer", Q::VERB.name());
                    return Err(FsError::new(Code::SessionExpired, text));
                }
                *op = Some(interrupt::wait(self.session.ops.begin()).await?);
            }
            let mut caller = self.caller(identity, op.as_ref(), creds);
            if let Some(op) = op {
                let mark = || self.session.outbox.writers.mark(&request, op.id);
                caller.writer = writer.get_or_insert_with(mark).0.clone();
            }
            let lapse = self.session.last_lapse();
            let checked = place.map_or(Ok(None), |it| it.state_precondition(&mut caller, lapse))?;
            let guarding = Guarding::of(&caller, checked.as_ref());
            request.set_caller(caller);
            self.stamp(&mut request);
            self.count(&request)?;
            let begun = Instant::now();
            let is_recorded = place.is_none_or(|place| place.record(|| request.packed()));
            checked.into_iter().for_each(|caller| request.set_caller(caller));
            let ahead = match direct.take().filter(|_| is_recorded) {
                Some((place, sent)) => self.send_direct(&request, place, &sent).await,
                None => None,
            };
            if let Some(place) = place.filter(|_| !matches!(ahead, Some(Ok(_)))) {
                interrupt::wait(place.wait_for_turn(|| self.poll_replies_now())).await??;
            }
            let answer = match ahead {
                Some(Ok(reply)) => Ok(Ok(reply)),
                failed => {
                    doubtful |= failed.is_some();
                    let grace = INTERRUPTIBLE_AFTER.saturating_sub(begun.elapsed());
                    self.attempt(request.clone(), grace).await
                }
            };
            let answer = match answer {
                Err(interrupted) if make_nonblocking(&mut request) => {
                    return self.repeat_briefly(request).await.ok_or(interrupted);
                }
                other => other?,
            };
            self.metrics.ended(Q::VERB, begun);
            match answer.inspect(|reply| self.metrics.received(reply)) {
                Ok(reply) => match reply.into_result() {
                    Ok(reply) => {
                        self.set_answering(true);
                        return Ok(reply);
                    }
                    Err(refusal) => attempts.refused(identity.sid, refusal, guarding).await?,
                },
                Err(failure) => {
                    doubtful = true;
                    attempts.again(identity.sid, failure).await?;
                }
            }
        }
    }

    /// Counts an attempt. Errors: those of [`check_size`].
    fn count<Q: Call>(&self, request: &Q) -> Result<()> {
        self.metrics.sent_bytes.add(check_size(request)? as u64);
        self.metrics.sent(Q::VERB);
        Ok(())
    }

    /// A grant may have raced with an interrupt. Repeating the operation without waiting finds out.
    async fn repeat_briefly<Q: Call>(&self, request: Q) -> Option<Q::Reply> {
        let answer = timeout(INTERRUPTIBLE_AFTER, request.send(&self.channels)).await;
        answer.ok()?.ok()?.into_result().ok()
    }

    /// Renews the time in a commit that has one, so that an outage does not look like a clock step.
    fn stamp<Q: Call>(&self, request: &mut Q) {
        let request: &mut dyn Any = request;
        if let Some(v1::CommitReq { sent_at: Some(at), .. }) = request.downcast_mut() {
            *at = convert::time_to(self.session.server_time());
        }
    }

    pub(super) fn caller(
        &self,
        identity: Identity,
        op: Option<&Op<'_>>,
        creds: &Credentials,
    ) -> v1::Caller {
        v1::Caller {
            sid: identity.sid,
            epoch: identity.epoch,
            op_id: op.map_or(0, |op| op.id),
            done_below: self.session.ops.done_below(),
            by_ticket: self.users.is_some(),
            ..convert::credentials_to(creds)
        }
    }

    /// Sends once over the direct connection, if this thread may, and awaits the reply.
    async fn send_direct<Q: Call>(
        &self,
        request: &Q,
        place: &Place,
        sent: &Sent,
    ) -> Option<Result<Q::Reply, Status>> {
        let after = place.predecessors(self.session.dependent_calls())?;
        let is_ordered = match after.len() {
            0 => true,
            1 => self.session.ordered_calls(),
            _ => self.session.calls_in_turn(),
        };
        if !self.is_answering() || !is_ordered {
            return None;
        }
        let Some(sending) = self.direct.send(|| request.packed(), sent, &Vec::from_iter(&after))
        else {
            // The connection may be full of calls whose replies have arrived.
            self.poll_replies_now();
            return None;
        };
        place.acknowledge_if_sent();
        let answer = match sending {
            Ok(answering) => timeout(INTERRUPTIBLE_AFTER, answering).await,
            Err(status) => Ok(Err(status)),
        };
        let answer = answer.unwrap_or_else(|_| Err(direct::timeout_error()));
        Some(answer.and_then(Q::unpacked))
    }

    /// Sends once; a signal ends calls older than `grace`. The outer error is an interrupt, the
    /// inner one a failure of the transport.
    async fn attempt<Q: Call>(
        &self,
        request: Q,
        grace: Duration,
    ) -> Result<Result<Q::Reply, FsError>> {
        let (patient, limit) = match Q::VERB {
            Verb::Acquire | Verb::Rescue => (Duration::ZERO, Some(self.lease_wait + SLACK)),
            // A lock is waited for without bound; pings notice a lost connection.
            Verb::Lock => (Duration::ZERO, None),
            // A new size takes the write lease inside the call.
            Verb::SetAttr => (INTERRUPTIBLE_AFTER, Some(self.lease_wait + SLACK)),
            _ if Q::MUTATES => (INTERRUPTIBLE_AFTER, Some(CHANGE)),
            _ => (INTERRUPTIBLE_AFTER, Some(READ)),
        };
        let (patient, begun) = (patient.min(grace), Instant::now());
        let other = match Q::VERB {
            Verb::Acquire | Verb::Rescue | Verb::Lock => {
                Some(Box::new(self.channels.for_long_call()?))
            }
            _ => is_bulk(&request).then(|| Box::new(self.channels.bulk())),
        };
        let channels = other.as_deref().unwrap_or(&self.channels);
        let send = request.send(channels);
        tokio::pin!(send);
        if !patient.is_zero()
            && let Ok(answer) = timeout(patient, &mut send).await
        {
            return Ok(answer.map_err(|s| status::to_error(&s)));
        }
        let rest = async {
            let answered = async {
                match limit {
                    None => Some(send.await),
                    Some(limit) => {
                        channels.link().timeout(limit.saturating_sub(patient), send).await.ok()
                    }
                }
            };
            tokio::select! {
                answer = answered => answer,
                () = self.soft_timeout(begun) => None,
            }
        };
        Ok(match interrupt::wait(rest).await? {
            Some(answer) => answer.map_err(|s| status::to_error(&s)),
            None => {
                let text = format!("no answer to {} in time", Q::VERB.name());
                Err(FsError::new(Code::Unavailable, text))
            }
        })
    }
}

impl Rpc {
    /// Returns when a soft mount's timeout since `begun` has passed and lease renewals are overdue
    /// too. A live server may legitimately hold the call while it waits for other clients.
    async fn soft_timeout(&self, begun: Instant) {
        let RetryPolicy::Soft(limit) = self.retry_policy else { return pending().await };
        sleep(limit.saturating_sub(begun.elapsed())).await;
        while let Some(left) = INTERRUPTIBLE_AFTER.checked_sub(self.session.overdue_for()) {
            sleep(left.max(LIVENESS_INTERVAL)).await;
        }
    }
}

/// Whether a request or its reply has so much file data that it would delay other calls.
fn is_bulk(request: &dyn Any) -> bool {
    let commit = request.downcast_ref::<v1::CommitReq>();
    request.is::<v1::GetContentsReq>() || commit.is_some_and(|it| it.pack_crc.is_some())
}

/// Refuses a request that exceeds the message limit. The transport reports that like a lost
/// connection, so the request would be retried forever. Returns its size.
fn check_size<Q: Call>(request: &Q) -> Result<usize> {
    let len = request.encoded_len();
    if len + ENVELOPE <= MESSAGE_MAX {
        return Ok(len);
    }
    let text =
        format!("{}: the request has {len} bytes, the limit is {MESSAGE_MAX}", Q::VERB.name());
    Err(FsError::new(Code::Invalid, text))
}

/// Turns a request that waits at the server into one that does not. False: it never waits.
fn make_nonblocking<Q: Call>(request: &mut Q) -> bool {
    let request: &mut dyn Any = request;
    if let Some(lock) = request.downcast_mut::<v1::LockReq>() {
        lock.wait = false;
        true
    } else if let Some(acquire) = request.downcast_mut::<v1::AcquireReq>() {
        acquire.nonblock = true;
        true
    } else {
        false
    }
}
