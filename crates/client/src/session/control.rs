//! The control thread: sends renewals, receives invalidations and recovers from a broken stream
//! (PROTOCOL 2).
//!
//! It has its own connection and runtime, so that neither bulk data nor a busy program can delay a
//! renewal. Nothing it calls may wait for other requests of this client.

use super::establish::{self, offset};
use super::{Identity, Session};
use crate::backoff::Backoff;
use crate::transport::{self, Verb, jitter, session_client};
use dfs_core::planted::{Fault, planted};
use dfs_core::range::RangeSet;
use dfs_core::{BootTime, Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::v1::from_client::Kind as Say;
use dfs_proto::v1::from_server::Kind as Hear;
use dfs_proto::v1::session_client::SessionClient;
use dfs_proto::{convert, status, v1};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Where the server says that objects are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectsAt {
    /// On the name server, or proxied by it.
    NameServer,
    /// On file stores.
    Stores,
    /// On file stores that require a capability.
    GuardedStores,
}

/// Messages handed to the connection and not yet sent; more wait in the outbox.
const OUTGOING: usize = 64;
/// Timeout for one call of the session service.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for closing the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum and maximum reconnect delay.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum retry delay while the server refuses this client.
const PAUSE_REFUSED: Duration = Duration::from_secs(30);

/// Why a stream ended.
enum StreamEnd {
    /// It broke, or the server stops.
    Broken(FsError),
    /// The server does not know the session any more.
    Expired,
}

impl From<FsError> for StreamEnd {
    fn from(e: FsError) -> StreamEnd {
        match e.code {
            Code::SessionExpired => StreamEnd::Expired,
            _ => StreamEnd::Broken(e),
        }
    }
}

/// Starts the thread. Its owner is the session, which waits for it in `close`.
pub(super) fn spawn(session: Arc<Session>) -> Result<()> {
    let threads = session.threads;
    session.begin_beats();
    let body = async move {
        Box::pin(run_session(&session)).await;
        // A waiter may restart in the same cache directory, so release the session first.
        let closed = session.closed.clone();
        drop(session);
        closed.send_replace(true);
    };
    let thread = threads.serve_connected("dfs-control", body);
    thread.map(drop).map_err(|e| FsError::new(Code::Io, format!("control thread: {e}")))
}

/// Everything the thread does, until the session closes.
async fn run_session(session: &Session) {
    let mut client = match session_client(&session.server) {
        Ok(client) => client,
        Err(e) => return tracing::error!("{e}"),
    };
    let mut closing = session.closing.subscribe();
    let closing = async { closing.wait_for(|closing| *closing).await.map(drop) };
    tokio::select! {
        () = keep_stream_open(session, &mut client) => {}
        () = run_clock_checks(session) => {}
        () = Box::pin(session.outbox.writers.announce_reports(&session.outbox.ready)) => {}
        () = Box::pin(transport::keep(&session.server)) => {}
        _ = closing => {}
    }
    close_session(session, session.identity(), &mut client).await;
}

/// Checks the clock periodically, even while the server is unreachable. Never returns.
async fn run_clock_checks(session: &Session) {
    let early = session.events().map(|events| events.early_beat()).unwrap_or_default();
    loop {
        session.tick();
        if timeout_at(session.next_beat(), early.notified()).await.is_ok() {
            // Invalidations and renewals run between two batches of an eviction.
            tokio::task::yield_now().await;
        }
    }
}

/// Keeps a control stream open. Never returns.
async fn keep_stream_open(session: &Session, client: &mut SessionClient<Channel>) {
    let mut pause = PAUSE_MIN;
    loop {
        let mut stream = Stream::new(session, client.clone());
        match stream.run().await {
            StreamEnd::Expired => renew_session(session, client).await,
            StreamEnd::Broken(e) => {
                if stream.attached {
                    pause = PAUSE_MIN;
                } else {
                    session.answered(Some(&e));
                    session.is_disconnected.store(e.code == Code::Unavailable, Ordering::Relaxed);
                }
                tracing::debug!(error = %e, "control stream broke");
                // The connection may be dead without this being detected yet.
                match session_client(&session.server) {
                    Ok(other) => *client = other,
                    Err(e) => tracing::error!("{e}"),
                }
                pause = back_off(session, pause).await;
            }
        }
    }
}

/// Closes the session. An unreachable server lets it expire.
pub(super) async fn close_session(
    session: &Session,
    id: Identity,
    client: &mut SessionClient<Channel>,
) {
    let caller = v1::Caller { sid: id.sid, epoch: id.epoch, ..v1::Caller::default() };
    let request = v1::CloseReq { caller: Some(caller) };
    session.metrics.sent(Verb::Close);
    if timeout(CLOSE_TIMEOUT, client.close(request)).await.is_err() {
        tracing::debug!("closing the session timed out");
    }
}

/// Replaces an expired session, retrying until that succeeds.
async fn renew_session(session: &Session, client: &mut SessionClient<Channel>) {
    session.expired(session.identity().sid);
    let mut pause = PAUSE_MIN;
    loop {
        session.metrics.sent(Verb::Establish);
        let clock = &*session.clock;
        match establish::once(client, &session.mount, &session.description, clock).await {
            // Metadata that was put back can have an earlier session of this mount. Its stored
            // replies would answer new requests with the same numbers.
            Ok(granted) if granted.is_resumed && granted.identity != session.identity() => {
                Box::pin(close_session(session, granted.identity, client)).await;
            }
            Ok(granted) => {
                let old = session.identity();
                tracing::warn!(old = old.sid, new = granted.identity.sid, "new session");
                session.replace(&granted);
                report(session, granted.lost);
                session.save();
                return;
            }
            Err(e) => {
                session.answered(Some(&e));
                tracing::warn!("cannot open a new session: {e}");
            }
        }
        pause = back_off(session, pause).await;
    }
}

/// Waits for about `pause`, or until `kick` is notified. Returns the next pause.
async fn back_off(session: &Session, pause: Duration) -> Duration {
    tokio::select! {
        () = session.kick.notified() => {}
        () = sleep(jitter(pause)) => {}
    }
    let max = if session.is_refused() { PAUSE_REFUSED } else { PAUSE_MAX };
    Backoff::new(PAUSE_MIN, max).after(pause)
}

fn caller(session: &Session) -> v1::Caller {
    let identity = session.identity();
    v1::Caller { sid: identity.sid, epoch: identity.epoch, ..v1::Caller::default() }
}

/// Everything that is lost if this client misses the grace period after a restart.
fn held(request: &v1::ReclaimReq) -> Vec<v1::Lost> {
    use v1::lost::What;
    let grants = request.grants.iter().map(|grant| (grant.ino, What::Fence(grant.fence)));
    let locked: BTreeSet<u64> = request.locks.iter().map(|lock| lock.ino).collect();
    let locks = locked.into_iter().map(|ino| (ino, What::Locks(true)));
    grants.chain(locks).map(|(ino, what)| v1::Lost { ino, what: Some(what), lapse: 0 }).collect()
}

fn report(session: &Session, lost: Vec<v1::Lost>) {
    if let Some(events) = session.events() {
        lost.into_iter().for_each(|lost| events.lost(lost));
    }
}

/// One control stream.
struct Stream<'a> {
    session: &'a Session,
    client: SessionClient<Channel>,
    attached: bool,
    /// Send times (boot time, steady time) of the outstanding renewals.
    renewals: VecDeque<(BootTime, i128)>,
    next_renewal: BootTime,
}

impl<'a> Stream<'a> {
    fn new(session: &'a Session, client: SessionClient<Channel>) -> Stream<'a> {
        let renewals = VecDeque::new();
        Stream { session, client, attached: false, renewals, next_renewal: BootTime::default() }
    }

    /// Runs until the stream ends.
    async fn run(&mut self) -> StreamEnd {
        match self.attach().await {
            Ok((sender, incoming)) => self.exchange(sender, incoming).await,
            Err(e) => e.into(),
        }
    }

    async fn attach(
        &mut self,
    ) -> Result<(mpsc::Sender<v1::FromClient>, tonic::Streaming<v1::FromServer>)> {
        let identity = self.session.identity();
        self.session.outbox.rewind();
        let (sender, outgoing) = mpsc::channel(OUTGOING);
        let attach = v1::Attach {
            sid: identity.sid,
            epoch: identity.epoch,
            features: self.session.features(),
            last_lapse: self.session.last_lapse(),
            takeover: self.session.events().and_then(|events| events.takeover()),
            known: self.session.events().and_then(|it| self.session.known.report(it.open_inodes())),
        };
        let open = attach.known.as_ref().map(|known| known.open.clone()).unwrap_or_default();
        let first = v1::FromClient { kind: Some(Say::Attach(attach)) };
        sender.try_send(first).expect("the channel is empty");
        self.session.metrics.sent(Verb::Control);
        let no_answer = |_| FsError::new(Code::Unavailable, "no answer to attach");
        let opened =
            timeout(REPLY_TIMEOUT, self.client.control(ReceiverStream::new(outgoing))).await;
        let mut incoming =
            opened.map_err(no_answer)?.map_err(|s| status::to_error(&s))?.into_inner();
        let answer = timeout(REPLY_TIMEOUT, incoming.message()).await.map_err(no_answer)?;
        let attached = match answer.map_err(|s| status::to_error(&s))?.and_then(|m| m.kind) {
            Some(Hear::Attached(attached)) => attached.into_result()?,
            other => {
                let text = format!("attach answered with {other:?}");
                return Err(FsError::new(Code::Unavailable, text));
            }
        };
        let lost = attached.lost_versions.iter().map(|it| convert::range_from(Some(*it)));
        let lost = RangeSet::from_iter(lost);
        self.session.events().inspect(|events| events.versions_lost(&lost));
        self.session.rollbacks.attached(lost, attached.first_version);
        self.session.known.admitted(&attached, &open)?;
        self.session.is_disconnected.store(false, Ordering::Relaxed);
        self.settle(attached).await?;
        self.attached = true;
        self.session.answered(None);
        Ok((sender, incoming))
    }

    /// Handles what happened to the session while there was no stream.
    async fn settle(&mut self, mut attached: v1::Attached) -> Result<()> {
        let last_lapse = self.session.last_lapse();
        if last_lapse != 0 && last_lapse == attached.last_lapse {
            // The server repeats all losses of the session. These would hit newer locks.
            attached.lost.retain(|lost| !matches!(lost.what, Some(v1::lost::What::Locks(_))));
        }
        self.session.adopt_account(&attached);
        self.session.server.add_name_servers(&attached.name_servers);
        let (restarted, restated) = {
            let mut state = self.session.state();
            let last = state.attached.starts.first();
            if last.is_some() && last != attached.starts.first() {
                // The start of an earlier copy can repeat an epoch.
                (state.leader_epoch, state.reclaimed_epoch) = (0, 0);
            }
            // A lower epoch means that the data directory was replaced by an earlier copy.
            let other = attached.leader_epoch != state.leader_epoch;
            let restated = attached.leader_epoch == state.reclaimed_epoch;
            state.relaxed = attached.relaxed;
            state.attached = v1::Attached { lost: Vec::new(), last_lapse, ..attached.clone() };
            state.objects_at = match (attached.has_stores, attached.has_guarded_stores) {
                (_, true) => ObjectsAt::GuardedStores,
                (true, _) => ObjectsAt::Stores,
                _ => ObjectsAt::NameServer,
            };
            (other, restated)
        };
        if (restarted || attached.reclaim)
            && let Some(events) = self.session.events()
        {
            self.session.outbox.writers.resend_list();
            let mut request = events.restarted();
            if attached.reclaim {
                request.caller = Some(v1::Caller {
                    guarded: last_lapse != 0,
                    last_lapse,
                    ..caller(self.session)
                });
                request.leader_epoch = attached.leader_epoch;
                self.reclaim(request).await?;
            } else if !restated && !planted(Fault::LateRestartUnnoticed) {
                // Too late to reclaim: other clients may have taken what was held.
                report(self.session, held(&request));
            }
        }
        // Only now, so that the next stream repeats an interrupted reclaim.
        self.session.state().leader_epoch = attached.leader_epoch;
        report(self.session, attached.lost);
        // A request that states this lapse must have been checked against its losses.
        self.session.state().attached.last_lapse = attached.last_lapse;
        self.session.save();
        self.session.events().inspect(|events| events.attached());
        // Open files need new promises. After a lapse, they get them with the next lease.
        if (restarted || attached.reclaim) && self.session.lease_left().is_some() {
            self.session.events().inspect(|events| events.resumed());
        }
        Ok(())
    }

    /// Reclaims the held state (PROTOCOL 2.5).
    async fn reclaim(&mut self, request: v1::ReclaimReq) -> Result<()> {
        let no_answer = |_| FsError::new(Code::Unavailable, "no answer to reclaim");
        let leader_epoch = request.leader_epoch;
        let mut lost = Vec::new();
        for part in super::reclaim::split(&request) {
            self.session.metrics.sent(Verb::Reclaim);
            let reply =
                timeout(REPLY_TIMEOUT, self.client.reclaim(part)).await.map_err(no_answer)?;
            lost.extend(reply.map_err(|s| status::to_error(&s))?.into_inner().into_result()?.lost);
        }
        // `ReclaimDone` can end the grace period, after which other clients may take these.
        report(self.session, lost);
        self.session.state().reclaimed_epoch = leader_epoch;
        self.session.save();
        if let Some(task) = self.session.events().and_then(|events| events.before_reclaim_ends()) {
            let _ = task.await;
        }
        self.session.metrics.sent(Verb::ReclaimDone);
        let done = v1::ReclaimDoneReq { caller: Some(caller(self.session)), leader_epoch };
        let answer =
            timeout(REPLY_TIMEOUT, self.client.reclaim_done(done)).await.map_err(no_answer)?;
        answer.map_err(|s| status::to_error(&s))?.into_inner().into_result()?;
        Ok(())
    }

    async fn exchange(
        &mut self,
        sender: mpsc::Sender<v1::FromClient>,
        mut incoming: tonic::Streaming<v1::FromServer>,
    ) -> StreamEnd {
        let mut waiting: VecDeque<v1::FromClient> = VecDeque::new();
        loop {
            if self.session.state().expired {
                return StreamEnd::Expired;
            }
            let messages = self.session.outbox.take();
            if messages.iter().any(|message| matches!(message.kind, Some(Say::Forget(_)))) {
                // The released entries cannot be cached again until a renewal confirms this.
                self.next_renewal = BootTime::default();
            }
            if self.session.outbox.take_renewal_request() {
                self.next_renewal = BootTime::default();
            }
            waiting.extend(messages);
            if let Err(e) = self.renew_if_due(&mut waiting) {
                return e.into();
            }
            let beat = self.session.next_beat();
            tokio::select! {
                message = incoming.message() => match message {
                    Ok(Some(message)) => {
                        if let Err(end) = self.handle_message(message) {
                            return end;
                        }
                    }
                    Ok(None) => return FsError::new(Code::Unavailable, "stream ended").into(),
                    Err(s) => return status::to_error(&s).into(),
                },
                permit = sender.reserve(), if !waiting.is_empty() => match permit {
                    Ok(permit) => permit.send(waiting.pop_front().expect("it is not empty")),
                    Err(_) => return FsError::new(Code::Unavailable, "stream closed").into(),
                },
                () = self.session.outbox.ready.notified() => {}
                () = self.session.kick.notified() => {}
                () = sleep_until(beat) => {}
            }
        }
    }

    /// Renews the lease every third of a term, and fails if a renewal is outstanding that long. The
    /// renewal is queued after everything taken from the outbox.
    fn renew_if_due(&mut self, waiting: &mut VecDeque<v1::FromClient>) -> Result<()> {
        let now = self.session.clock.now();
        let third = self.session.state().term / 3;
        if self.renewals.front().is_some_and(|(sent, _)| now.since(*sent) > third) {
            return Err(FsError::new(Code::Unavailable, "a renewal was not answered"));
        }
        if now < self.next_renewal || !self.renewals.is_empty() {
            return Ok(());
        }
        self.next_renewal = now + third;
        self.renewals.push_back((now, self.session.clock.steady_nanos()));
        self.session.outbox.renewal_sent();
        let mut renew = v1::Renew { send_time_ms: now.0.as_millis() as u64, ..Default::default() };
        if let Some(events) = self.session.events() {
            renew.recovered = events.recovery_count();
            // First, because a directory enters the list before its hold ends.
            renew.finished_below_op = self.session.ops.first_held();
            renew.unfinished = events.unfinished_directories().iter().map(|dir| dir.0).collect();
        }
        waiting.push_back(v1::FromClient { kind: Some(Say::Renew(renew)) });
        Ok(())
    }

    fn handle_message(&mut self, message: v1::FromServer) -> Result<(), StreamEnd> {
        let nobody = || FsError::new(Code::NotConnected, "the client was dropped");
        let events = self.session.events().ok_or_else(nobody)?;
        let number = message.push;
        if number > 0 {
            self.session.metrics.pushes.inc();
        }
        match message.kind {
            Some(Hear::RenewAck(ack)) => self.renewed(&ack)?,
            Some(Hear::Inval(push)) if push.items.iter().all(|item| item.what.is_some()) => {
                events.inval(number, push);
            }
            Some(Hear::Inval(push)) => {
                tracing::warn!(number, "unknown invalidation item: dropping cached metadata");
                events.drop_all(number, Some(push.seq));
            }
            Some(Hear::DropAll(push)) => events.drop_all(number, Some(push.seq)),
            Some(Hear::Trim(push)) => events.trim(number, push),
            Some(Hear::Recall(recall)) => events.recall(recall),
            Some(Hear::Revoked(revoked)) => events.revoked(revoked),
            Some(Hear::QuotasChanged(_)) => events.quotas_changed(),
            Some(Hear::Shutdown(_)) => {
                return Err(FsError::new(Code::Unavailable, "the server is stopping").into());
            }
            // Message types of a newer server.
            None if number > 0 => {
                tracing::warn!(number, "unknown invalidation type: dropping cached metadata");
                events.drop_all(number, None);
            }
            None => tracing::debug!("ignoring a control message of unknown type"),
            Some(Hear::Attached(_)) => {
                return Err(FsError::new(Code::Unavailable, "attached a second time").into());
            }
        }
        Ok(())
    }

    fn renewed(&mut self, ack: &v1::RenewAck) -> Result<()> {
        let Some((sent, wall)) = self.renewals.pop_front() else {
            return Err(FsError::new(Code::Unavailable, "unexpected renewal reply"));
        };
        let (attrs, dirs) = self.session.outbox.renewal_answered();
        if let Some(events) = self.session.events()
            && !(attrs.is_empty() && dirs.is_empty())
        {
            events.heard(&attrs, &dirs);
        }
        if ack.term_ms == 0 {
            tracing::warn!(push = ack.blocked_on, "renewal refused: unacknowledged invalidation");
            self.next_renewal = self.session.clock.now() + self.session.beat_period();
            return Ok(());
        }
        let now = self.session.clock.steady_nanos();
        let known = self.session.wall_offset();
        let offset = offset(Some(known), ack.server_time, wall, now)?;
        self.session.state().wall_offset_nanos = offset;
        self.session.extend(sent, Duration::from_millis(ack.term_ms.into()));
        Ok(())
    }
}
