//! The `Calls` service: multiplexes calls of the other services over one stream.

use super::Services;
use crate::api::wait_stopped;
use crate::request_memory::Reservation;
use dfs_core::limits::REPLAY_SLOTS;
use dfs_core::{BootTime, SessionId};
use dfs_proto::call::{AFTER_ALL, refusal_of_change, session_of_change};
use dfs_proto::status;
use dfs_proto::v1::calls_server::Calls;
use dfs_proto::v1::coherence_server::Coherence;
use dfs_proto::v1::meta_server::Meta;
use dfs_proto::v1::one_answer::Reply;
use dfs_proto::v1::one_call::Request;
use dfs_proto::v1::*;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Response, Status, Streaming};

/// The replies of one stream. Calls that have arrived are executed even if the connection breaks,
/// because a dead client may already have acknowledged them to an application
/// (`docs/internals/design/delegated-directories.md`).
pub struct Answers(Option<Incoming>);

/// The calls of a stream. They are read and executed in the connection's task, which saves waking
/// another one.
struct Incoming {
    services: Arc<Services>,
    calls: Streaming<OneCall>,
    /// The memory of the call that is being read.
    reservation: Option<Reservation>,
    /// Whether more calls are read.
    open: bool,
    running: FuturesUnordered<BoxFuture<'static, OneAnswer>>,
    /// The IDs of the calls that were read and not yet answered.
    in_flight: BTreeSet<u64>,
    /// Calls that wait for another call, by the ID of that call.
    after: BTreeMap<u64, Vec<ReservedCall>>,
    /// Calls that wait for all earlier ones.
    in_turn: BTreeMap<u64, ReservedCall>,
    /// The number of calls in `after` and `in_turn`.
    held: usize,
    /// The highest ID of a refused change.
    last_refused: u64,
    opened_at: BootTime,
    stopped: BoxFuture<'static, ()>,
}

/// A call with its share of the memory budget, if it is large.
type ReservedCall = (OneCall, Option<OwnedSemaphorePermit>);

impl Incoming {
    /// Starts the calls that have arrived, up to the client's limit of calls in flight.
    fn begin(&mut self, cx: &mut Context<'_>) {
        // A future must not be polled after its completion.
        self.open = self.open && self.stopped.poll_unpin(cx).is_pending();
        while self.open && self.running.len() + self.held < REPLAY_SLOTS {
            match Pin::new(&mut self.calls).poll_next(cx) {
                Poll::Ready(Some(Ok(call))) => self.take(call),
                Poll::Ready(Some(Err(_)) | None) => self.open = false,
                Poll::Pending => return,
            }
        }
    }

    fn take(&mut self, call: OneCall) {
        let memory = self.reservation.as_ref().and_then(Reservation::take);
        let waits = call.after != 0 && self.in_flight.contains(&call.after);
        self.in_flight.insert(call.id);
        if call.after == AFTER_ALL {
            self.held += 1;
            self.in_turn.insert(call.id, (call, memory));
            self.start_ready_calls();
        } else if waits {
            self.held += 1;
            self.after.entry(call.after).or_default().push((call, memory));
        } else {
            self.execute((call, memory));
        }
    }

    /// Starts the calls whose predecessors have all been answered.
    fn start_ready_calls(&mut self) {
        while let Some(next) = self.in_turn.first_entry()
            && self.in_flight.first() == Some(next.key())
        {
            let call = next.remove();
            self.held -= 1;
            self.execute(call);
        }
    }

    /// Whether the client must decide again about a change (`OneCall.depends_from`).
    fn is_in_doubt(&self, call: &OneCall) -> bool {
        let is_late = |sid| self.services.server.has_lapsed_since(SessionId(sid), self.opened_at);
        call.depends_from != 0
            && (self.last_refused >= call.depends_from
                || call.request.as_ref().and_then(session_of_change).is_some_and(is_late))
    }

    fn execute(&mut self, (call, memory): ReservedCall) {
        if self.is_in_doubt(&call) {
            // The stream ends once the running calls are answered.
            (self.open, self.held) = (false, 0);
            self.after.clear();
            return self.in_turn.clear();
        }
        let services = Arc::clone(&self.services);
        let answer = async move {
            let _memory = memory;
            services.execute_one(call).await
        };
        self.running.push(answer.boxed());
    }

    /// The next reply; `None` once the stream is closed and all calls are answered.
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Option<OneAnswer>> {
        self.begin(cx);
        match Pin::new(&mut self.running).poll_next(cx) {
            Poll::Ready(None) if self.open => Poll::Pending,
            Poll::Ready(Some(answer)) => {
                self.in_flight.remove(&answer.id);
                if answer.reply.as_ref().and_then(refusal_of_change).is_some() {
                    self.last_refused = self.last_refused.max(answer.id);
                }
                let next = self.after.remove(&answer.id).unwrap_or_default();
                self.held -= next.len();
                next.into_iter().for_each(|call| self.execute(call));
                self.start_ready_calls();
                Poll::Ready(Some(answer))
            }
            other => other,
        }
    }
}

impl Stream for Answers {
    type Item = Result<OneAnswer, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(stream) = &mut self.0 else { return Poll::Ready(None) };
        let answer = ready!(stream.poll_answer(cx));
        if answer.is_none() {
            self.0 = None;
        }
        Poll::Ready(answer.map(Ok))
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        // Without a runtime, the server has already stopped.
        if let Some(mut rest) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let finish = async move { while poll_fn(|cx| rest.poll_answer(cx)).await.is_some() {} };
            dfs_threads::spawn_on(&runtime, finish);
        }
    }
}

impl Services {
    /// Executes one call. A panic fails only this call.
    async fn execute_one(&self, call: OneCall) -> OneAnswer {
        let reply = AssertUnwindSafe(self.reply(call.request)).catch_unwind().await;
        let reply = reply.unwrap_or_else(|_| Err(status::internal("the server panicked")));
        let reply = reply.unwrap_or_else(|status| Reply::Unread(status::to_unread(&status)));
        OneAnswer { id: call.id, reply: Some(reply) }
    }

    async fn reply(&self, request: Option<Request>) -> Result<Reply, Status> {
        macro_rules! dispatch {
            ($($call:ident => $handler:path,)+) => {
                match request.ok_or_else(status::unknown_call)? {$(
                    Request::$call(req) => {
                        Reply::$call($handler(self, tonic::Request::new(req)).await?.into_inner())
                    }
                )+}
            };
        }
        Ok(dispatch! {
            Lookup => Meta::lookup,
            LookupPath => Meta::lookup_path,
            GetAttr => Meta::get_attr,
            SetAttr => Meta::set_attr,
            Create => Meta::create,
            Mkdir => Meta::mkdir,
            Mknod => Meta::mknod,
            Symlink => Meta::symlink,
            Link => Meta::link,
            Unlink => Meta::unlink,
            Rmdir => Meta::rmdir,
            Rename => Meta::rename,
            GetXattrs => Meta::get_xattrs,
            SetXattr => Meta::set_xattr,
            RemoveXattr => Meta::remove_xattr,
            StatFs => Meta::stat_fs,
            Access => Meta::access,
            Flush => Meta::flush,
            GetContent => Coherence::get_content,
            GetContents => Coherence::get_contents,
            Release => Coherence::release,
            NewUpload => Coherence::new_upload,
            Commit => Coherence::commit,
            CommitRanges => Coherence::commit_ranges,
            Clone => Coherence::clone,
            Unlock => Coherence::unlock,
            TestLock => Coherence::test_lock,
        })
    }
}

#[tonic::async_trait]
impl Calls for Services {
    type RunStream = Answers;

    async fn run(
        &self,
        req: tonic::Request<Streaming<OneCall>>,
    ) -> Result<Response<Answers>, Status> {
        let mut stopped = self.stopped.clone();
        Ok(Response::new(Answers(Some(Incoming {
            services: Arc::new(Clone::clone(self)),
            calls: req.into_inner(),
            reservation: Reservation::current(),
            open: true,
            running: FuturesUnordered::new(),
            in_flight: BTreeSet::new(),
            after: BTreeMap::new(),
            in_turn: BTreeMap::new(),
            held: 0,
            last_refused: 0,
            opened_at: self.server.clock.now(),
            stopped: async move { wait_stopped(&mut stopped).await }.boxed(),
        }))))
    }
}
