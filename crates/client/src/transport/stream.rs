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
    line: Arc<Mutex<Option<Arc<Line>>>>,
    /// The server does not support the call stream.
    absent: Arc<AtomicBool>,
}

/// The outcome of a call.
type Answer = Result<one_answer::Reply, Status>;
type Tell = oneshot::Sender<Answer>;

/// One stream.
#[derive(Debug)]
struct Line {
    calls: mpsc::UnboundedSender<OneCall>,
    waiting: Mutex<Waiting>,
    /// Notified when no call is outstanding.
    quiet: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    last: u64,
    answers: HashMap<u64, Tell>,
    /// The server has accepted the stream.
    opened: bool,
    /// Why the stream has ended.
    ended: Option<Status>,
}

impl CallStream {
    /// Over `client`, driven by `runtime`.
    pub fn new(client: CallsClient<Channel>, runtime: Handle) -> CallStream {
        CallStream { client, runtime, line: Arc::default(), absent: Arc::default() }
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

    async fn answer(&self, request: one_call::Request) -> Answer {
        self.line().call(request, 0)?.await
    }

    /// Starts a call, which the server executes after those in `after`. The reply arrives while the
    /// stream is driven. `None` if `after` is on another stream. Errors: why the stream ended.
    pub fn begin(
        &self,
        request: one_call::Request,
        after: &[&Place],
    ) -> Result<Option<PendingReply>, Status> {
        let line = self.line();
        if after.iter().any(|place| !std::ptr::eq(place.line.as_ptr(), Arc::as_ptr(&line))) {
            return Ok(None);
        }
        let after = match after {
            [] => 0,
            [place] => place.id,
            _ => AFTER_ALL,
        };
        line.call(request, after).map(Some)
    }

    /// Whether the stream is believed to be open on the server.
    pub fn is_open(&self) -> bool {
        self.present().is_some_and(|line| {
            let waiting = line.waiting();
            waiting.opened && waiting.ended.is_none()
        })
    }

    /// The number of calls in flight.
    pub fn under_way(&self) -> usize {
        self.present().map_or(0, |line| line.waiting().answers.len())
    }

    /// Returns when no call is in flight.
    pub async fn quiet(&self) {
        while let Some(line) = self.present() {
            let quiet = line.quiet.notified();
            tokio::pin!(quiet);
            quiet.as_mut().enable();
            if line.waiting().answers.is_empty() {
                return;
            }
            quiet.await;
        }
    }

    fn present(&self) -> Option<Arc<Line>> {
        self.line.lock().expect("no panic under this lock").clone()
    }

    fn line(&self) -> Arc<Line> {
        let mut present = self.line.lock().expect("no panic under this lock");
        if let Some(line) = &*present
            && line.waiting().ended.is_none()
        {
            return Arc::clone(line);
        }
        let (calls, queue) = mpsc::unbounded_channel();
        let line = Arc::new(Line { calls, waiting: Mutex::default(), quiet: Notify::new() });
        *present = Some(Arc::clone(&line));
        self.runtime.spawn(self.clone().serve(Arc::clone(&line), queue));
        line
    }

    /// Dispatches the replies of a stream until it ends.
    async fn serve(mut self, line: Arc<Line>, queue: mpsc::UnboundedReceiver<OneCall>) {
        let status = match self.client.run(UnboundedReceiverStream::new(queue)).await {
            Ok(answers) => {
                line.waiting().opened = true;
                let mut answers = answers.into_inner();
                loop {
                    match answers.message().await {
                        Ok(Some(answer)) => line.answered(answer),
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
        line.end(&status);
    }
}

impl Line {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no panic under this lock")
    }

    /// Makes a call; `after` as in [`OneCall`].
    fn call(
        self: Arc<Self>,
        request: one_call::Request,
        after: u64,
    ) -> Result<PendingReply, Status> {
        let (id, answer) = self.begin()?;
        // If the stream has just ended, the reply reports why.
        let _ = self.calls.send(OneCall { id, after, request: Some(request) });
        Ok(PendingReply { line: self, id, answer })
    }

    fn begin(&self) -> Result<(u64, oneshot::Receiver<Answer>), Status> {
        let mut waiting = self.waiting();
        if let Some(status) = &waiting.ended {
            return Err(status.clone());
        }
        waiting.last += 1;
        let (id, (tell, answer)) = (waiting.last, oneshot::channel());
        waiting.answers.insert(id, tell);
        Ok((id, answer))
    }

    fn answered(&self, answer: OneAnswer) {
        // The caller may have stopped waiting.
        let Some(tell) = self.take(answer.id) else { return };
        let _ = tell.send(match answer.reply {
            Some(one_answer::Reply::Unread(unread)) => Err(status::from_unread(unread)),
            Some(reply) => Ok(reply),
            None => Err(status::internal("a reply that this client does not know")),
        });
    }

    /// Fails all calls in flight, and all later ones, with `status`.
    fn end(&self, status: &Status) {
        let mut waiting = self.waiting();
        waiting.ended = Some(status.clone());
        for (_, tell) in waiting.answers.drain() {
            let _ = tell.send(Err(status.clone()));
        }
        drop(waiting);
        self.quiet.notify_waiters();
    }

    fn take(&self, id: u64) -> Option<Tell> {
        let mut waiting = self.waiting();
        let tell = waiting.answers.remove(&id);
        if tell.is_some() && waiting.answers.is_empty() {
            self.quiet.notify_waiters();
        }
        tell
    }
}

/// A call that awaits its reply until this is dropped. Errors: the server's for this call; why the
/// stream ended.
#[derive(Debug)]
pub struct PendingReply {
    line: Arc<Line>,
    id: u64,
    answer: oneshot::Receiver<Answer>,
}

/// The position of a call: its stream and ID.
#[derive(Clone, Debug)]
pub struct Place {
    line: Weak<Line>,
    id: u64,
}

impl PendingReply {
    /// The position of this call.
    pub fn place(&self) -> Place {
        Place { line: Arc::downgrade(&self.line), id: self.id }
    }
}

impl Future for PendingReply {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(cx));
        Poll::Ready(answer.unwrap_or_else(|_| Err(status::ended("the stream of calls ended"))))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        drop(self.line.take(self.id));
    }
}

#[cfg(test)]
pub(super) mod tests;
