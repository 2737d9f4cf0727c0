//! Multiplexes calls over one stream, saving an HTTP/2 stream, headers and trailers per call.

use dfs_proto::call::AFTER_ALL;
use dfs_proto::status;
use dfs_proto::v1::calls_client::CallsClient;
use dfs_proto::v1::{OneAnswer, OneCall, one_answer, one_call};
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Sends calls over a stream that is opened when first used, and again after it broke.
#[derive(Clone, Debug)]
pub struct CallStream {
    client: CallsClient<Channel>,
    runtime: Handle,
    open_stream: Arc<Mutex<Option<Arc<OpenStream>>>>,
    /// The server does not support the call stream.
    absent: Arc<AtomicBool>,
}

/// The outcome of a call.
type CallOutcome = Result<one_answer::Reply, Status>;
type ReplySender = oneshot::Sender<CallOutcome>;

/// One stream.
#[derive(Debug)]
struct OpenStream {
    calls: mpsc::UnboundedSender<OneCall>,
    waiting: Mutex<PendingCalls>,
    /// Notified when no call is outstanding.
    quiet: Notify,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last: u64,
    answers: HashMap<u64, ReplySender>,
    /// The server has accepted the stream.
    opened: bool,
    /// Why the stream has ended.
    ended: Option<Status>,
}

impl CallStream {
    /// Over `client`, driven by `runtime`.
    pub fn new(client: CallsClient<Channel>, runtime: Handle) -> CallStream {
        CallStream { client, runtime, open_stream: Arc::default(), absent: Arc::default() }
    }

    /// Whether the server turned out not to support the call stream.
    pub fn is_absent(&self) -> bool {
        self.absent.load(Ordering::Relaxed)
    }

    /// Makes a call and awaits its reply; `None` if the server does not support the stream or this
    /// call on it. Errors: the server's for this call, or the stream's, with an unknown outcome.
    pub async fn call(
        &self,
        request: one_call::Request,
    ) -> Result<Option<one_answer::Reply>, Status> {
        match self.answer(request).await {
            Ok(reply) => Ok(Some(reply)),
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    async fn answer(&self, request: one_call::Request) -> CallOutcome {
        self.open_stream().call(request, 0, 0)?.await
    }

    /// Starts a call, which the server executes after those in `after` have succeeded. The reply
    /// arrives while the stream is driven. `None` if `after` is on another stream. Errors: why the
    /// stream ended.
    pub fn begin(
        &self,
        request: one_call::Request,
        after: &[&CallPosition],
    ) -> Result<Option<PendingReply>, Status> {
        let open_stream = self.open_stream();
        if after
            .iter()
            .any(|place| !std::ptr::eq(place.open_stream.as_ptr(), Arc::as_ptr(&open_stream)))
        {
            return Ok(None);
        }
        let depends_from = after.iter().map(|place| place.id).min().unwrap_or(u64::MAX);
        let after = match after {
            [] => 0,
            [place] => place.id,
            _ => AFTER_ALL,
        };
        open_stream.call(request, after, depends_from).map(Some)
    }

    /// Whether the stream is believed to be open on the server.
    pub fn is_open(&self) -> bool {
        self.present().is_some_and(|open_stream| {
            let waiting = open_stream.waiting();
            waiting.opened && waiting.ended.is_none()
        })
    }

    /// The number of calls in flight.
    pub fn under_way(&self) -> usize {
        self.present().map_or(0, |open_stream| open_stream.waiting().answers.len())
    }

    /// Returns when no call is in flight.
    pub async fn quiet(&self) {
        while let Some(open_stream) = self.present() {
            let quiet = open_stream.quiet.notified();
            tokio::pin!(quiet);
            quiet.as_mut().enable();
            if open_stream.waiting().answers.is_empty() {
                return;
            }
            quiet.await;
        }
    }

    fn present(&self) -> Option<Arc<OpenStream>> {
        self.open_stream.lock().expect("no panic under this lock").clone()
    }

    fn open_stream(&self) -> Arc<OpenStream> {
        let mut present = self.open_stream.lock().expect("no panic under this lock");
        if let Some(open_stream) = &*present
            && open_stream.waiting().ended.is_none()
        {
            return Arc::clone(open_stream);
        }
        let (calls, queue) = mpsc::unbounded_channel();
        let open_stream =
            Arc::new(OpenStream { calls, waiting: Mutex::default(), quiet: Notify::new() });
        *present = Some(Arc::clone(&open_stream));
        dfs_threads::spawn_on(&self.runtime, self.clone().serve(Arc::clone(&open_stream), queue));
        open_stream
    }

    /// Dispatches the replies of a stream until it ends.
    async fn serve(
        mut self,
        open_stream: Arc<OpenStream>,
        queue: mpsc::UnboundedReceiver<OneCall>,
    ) {
        let status = match self.client.run(UnboundedReceiverStream::new(queue)).await {
            Ok(answers) => {
                open_stream.waiting().opened = true;
                let mut answers = answers.into_inner();
                loop {
                    match answers.message().await {
                        Ok(Some(answer)) => open_stream.answered(answer),
                        Ok(None) => break status::ended("the server ended the stream"),
                        Err(status) => break status,
                    }
                }
            }
            Err(status) => {
                self.absent.store(status.code() == Code::Unimplemented, Ordering::Relaxed);
                status
            }
        };
        open_stream.end(&status);
    }
}

impl OpenStream {
    fn waiting(&self) -> MutexGuard<'_, PendingCalls> {
        self.waiting.lock().expect("no panic under this lock")
    }

    /// Makes a call; `after` and `depends_from` as in [`OneCall`]. The latter is capped at its ID.
    fn call(
        self: Arc<Self>,
        request: one_call::Request,
        after: u64,
        depends_from: u64,
    ) -> Result<PendingReply, Status> {
        let (id, answer) = self.begin()?;
        let depends_from = depends_from.min(id);
        // If the stream has just ended, the reply reports why.
        let _ = self.calls.send(OneCall { id, after, depends_from, request: Some(request) });
        Ok(PendingReply { open_stream: self, id, answer })
    }

    fn begin(&self) -> Result<(u64, oneshot::Receiver<CallOutcome>), Status> {
        let mut waiting = self.waiting();
        if let Some(status) = &waiting.ended {
            return Err(status.clone());
        }
        waiting.last += 1;
        let (id, (reply_sender, answer)) = (waiting.last, oneshot::channel());
        waiting.answers.insert(id, reply_sender);
        Ok((id, answer))
    }

    fn answered(&self, answer: OneAnswer) {
        // The caller may have stopped waiting.
        let Some(reply_sender) = self.take(answer.id) else { return };
        let _ = reply_sender.send(match answer.reply {
            Some(one_answer::Reply::Unread(unread)) => Err(status::from_unread(unread)),
            Some(reply) => Ok(reply),
            None => Err(status::internal("a reply that this client does not know")),
        });
    }

    /// Fails all calls in flight, and all later ones, with `status`.
    fn end(&self, status: &Status) {
        let mut waiting = self.waiting();
        waiting.ended = Some(status.clone());
        for (_, reply_sender) in waiting.answers.drain() {
            let _ = reply_sender.send(Err(status.clone()));
        }
        drop(waiting);
        self.quiet.notify_waiters();
    }

    fn take(&self, id: u64) -> Option<ReplySender> {
        let mut waiting = self.waiting();
        let reply_sender = waiting.answers.remove(&id);
        if reply_sender.is_some() && waiting.answers.is_empty() {
            self.quiet.notify_waiters();
        }
        reply_sender
    }
}

/// A call that awaits its reply until this is dropped. Errors: the server's for this call; why the
/// stream ended.
#[derive(Debug)]
pub struct PendingReply {
    open_stream: Arc<OpenStream>,
    id: u64,
    answer: oneshot::Receiver<CallOutcome>,
}

/// The position of a call: its stream and ID.
#[derive(Clone, Debug)]
pub struct CallPosition {
    open_stream: Weak<OpenStream>,
    id: u64,
}

impl PendingReply {
    /// The position of this call.
    pub fn place(&self) -> CallPosition {
        CallPosition { open_stream: Arc::downgrade(&self.open_stream), id: self.id }
    }
}

impl Future for PendingReply {
    type Output = CallOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(cx));
        Poll::Ready(answer.unwrap_or_else(|_| Err(status::ended("the stream of calls ended"))))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        drop(self.open_stream.take(self.id));
    }
}

#[cfg(test)]
pub(super) mod tests;
