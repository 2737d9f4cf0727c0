//! Serving one request without blocking the thread that read it.

use super::Driver;
use super::resent::{Admission, Earlier, Tracked, Work};
use super::system_calls::resolves_path;
use crate::attr::{self, IdMap};
use crate::events::Events;
use crate::requests::busy_poll::RequestGuard;
use crate::requests::gate::Admitted;
use crate::requests::waitlist::WaitingRequest;
use dfs_client::direct_send;
use dfs_client::interrupt::{self, Interrupt};
use dfs_client::vfs::{CallStart, Vfs};
use dfs_core::{Code, FsError, Ino};
use fuser::Errno;
use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

/// The only requests of the replay thread that reach the client. It has no handle to write to, but
/// the kernel may write back the pages of other programs in its name.
const REPLAY_ALLOWED: [&str; 4] = ["lookup", "getattr", "getxattr", "write"];

/// The context of one FUSE request.
pub struct Call<'a> {
    pub driver: &'a Driver,
    pub op: &'static str,
    pub request: &'a fuser::Request,
    /// The thread that waits for the answer; 0: none.
    pub tid: u32,
    /// The start of its system call.
    pub start: CallStart,
    /// The inode or directory it is about.
    pub ino: Ino,
    /// Dropped when the request completes or is handed to the runtime.
    pub poll_guard: RequestGuard<'a>,
    /// Unset if the mount is ending.
    pub(super) running: Option<Admitted>,
    /// Set if the mount outlives its daemon.
    pub(super) tracked: Option<Tracked>,
    pub(super) admission: Admission,
    /// Only a fatal signal interrupts it, because the program could not repeat it.
    pub(super) must_finish: bool,
}

impl<'a> Call<'a> {
    /// The client.
    pub fn vfs(&self) -> Arc<Vfs> {
        self.driver.vfs.clone()
    }

    /// The numbers of inodes on this mount.
    pub fn numbers(&self) -> IdMap {
        self.driver.numbers.clone()
    }

    /// The user and group of the caller. Only idmapped mounts, which are not enabled, have none.
    pub fn ids(&self) -> (u32, u32) {
        const NOBODY: u32 = 65_534;
        (self.request.uid().unwrap_or(NOBODY), self.request.gid().unwrap_or(NOBODY))
    }

    /// The events of the mount, if this request is from the thread that raises them.
    pub(super) fn replay(&self) -> Option<&'a Events> {
        self.driver.events.as_deref().filter(|events| events.script.is_caller(self.tid))
    }

    /// What earlier daemons have done for this request.
    pub(super) fn earlier(&self) -> Earlier {
        Earlier::of(self.tracked, self.driver.vfs.client().table())
    }

    /// Whether the request must wait for a takeover, or check what an earlier daemon has done.
    pub(super) fn is_held(&self) -> bool {
        self.tracked.is_some_and(|tracked| tracked.is_resent || !self.driver.vfs.is_serving())
    }

    /// Sets how it waits for a takeover.
    pub(super) fn admitted(self, admission: Admission) -> Self {
        Call { admission, ..self }
    }

    /// Marks an operation that the client answers for the mount point even without a server.
    pub(super) fn for_mount_point(self) -> Self {
        if self.ino == self.driver.vfs.root() { self.admitted(Admission::ByWork) } else { self }
    }

    /// Refuses a request of a replay thread that could change something, of a user that the mount
    /// does not serve, or to a mount that is ending. Returns any other reply.
    fn screen<R: Fail>(&self, reply: R) -> Option<R> {
        match self.tracked {
            // Another error would detach the name of a lookup.
            Some(it) if it.is_stale_replay && self.op != "write" => reply.fail(Errno::EINTR),
            _ if self.running.is_none() && self.admission != Admission::Unconditional => {
                reply.fail(Errno::ENOTCONN);
            }
            _ if self.is_refused() => reply.fail(Errno::EACCES),
            _ if self.replay().is_none() || REPLAY_ALLOWED.contains(&self.op) => {
                return Some(reply);
            }
            _ => reply.fail(Errno::EPERM),
        }
        None
    }

    /// Marks a request that no thread waits for, so that no signal interrupts it. The thread that
    /// it names may have exited.
    pub fn without_caller(self) -> Self {
        Call { tid: 0, admission: Admission::Unconditional, ..self }
    }

    /// Replies with the result of `work` if it is available immediately; otherwise returns the
    /// reply.
    pub fn serve_now<R: Fail, T>(
        &self,
        reply: R,
        work: impl FnOnce() -> Option<dfs_core::Result<T>>,
        send_reply: impl FnOnce(R, T),
    ) -> Option<R> {
        let reply = self.screen(reply)?;
        if self.is_held() {
            return Some(reply);
        }
        match catch_unwind(AssertUnwindSafe(|| self.start.enter(work))) {
            Ok(None) => return Some(reply),
            Ok(Some(Ok(value))) => send_reply(reply, value),
            Ok(Some(Err(error))) => fail(self.op, self.ino, reply, &error),
            Err(panic) => report(self.op, &*panic),
        }
        self.tracked.inspect(|tracked| tracked.answered(&self.driver.vfs, self.op));
        None
    }

    /// Runs `work` and passes its result to `send_reply`, which replies. Work that completes on the
    /// first poll, which may send a call, is answered on this thread. Other work continues in the
    /// client's runtime and is on the wait list meanwhile.
    pub fn serve<R: Fail, T: Send + 'static>(
        self,
        reply: R,
        work: impl Future<Output = dfs_core::Result<T>> + Send + 'static,
        send_reply: impl FnOnce(R, T) + Send + 'static,
    ) {
        let Some(reply) = self.screen(reply) else { return };
        self.prepared(reply, work, send_reply).begin();
    }

    /// Like [`serve`](Call::serve), for work that always waits for the server. It is not polled on
    /// this thread, which would wake the runtime twice.
    pub fn serve_remote<R: Fail, T: Send + 'static>(
        self,
        reply: R,
        work: impl Future<Output = dfs_core::Result<T>> + Send + 'static,
        send_reply: impl FnOnce(R, T) + Send + 'static,
    ) {
        let Some(reply) = self.screen(reply) else { return };
        self.prepared(reply, work, send_reply).run();
    }

    /// Like [`serve`](Call::serve), for a change without a result that must not be made twice.
    pub(super) fn serve_once(
        self,
        reply: fuser::ReplyEmpty,
        work: impl Future<Output = dfs_core::Result<()>> + Send + 'static,
    ) {
        let (earlier, work) = (self.earlier(), Box::pin(work));
        let once = async move { if earlier.done().is_some() { Ok(()) } else { work.await } };
        self.serve(reply, once, |reply, ()| reply.ok());
    }

    fn prepared<R: Fail, T: Send + 'static>(
        self,
        reply: R,
        work: impl Future<Output = dfs_core::Result<T>> + Send + 'static,
        send_reply: impl FnOnce(R, T) + Send + 'static,
    ) -> PreparedCall<'a> {
        let held = self.is_held().then(|| self.earlier());
        let Call {
            driver,
            op,
            request,
            tid,
            start,
            ino,
            poll_guard,
            running,
            tracked,
            admission,
            must_finish,
        } = self;
        let interrupt = Interrupt::default();
        let mut work: Work<T> = Box::pin(interrupt::scope(interrupt.clone(), start.scope(work)));
        if let Some(earlier) = held {
            let admitted = admission.run(driver.vfs.clone(), earlier, work);
            work = Box::pin(interrupt::scope(interrupt.clone(), admitted));
        }
        let (vfs, system_calls) = (driver.vfs.clone(), driver.system_calls.clone());
        let send_reply = move |result: dfs_core::Result<T>| {
            let is_stale = result.as_ref().is_err_and(|error| error.code == Code::Stale);
            if (resolves_path(op) || is_stale) && vfs.may_cancel(start) {
                system_calls.keep(tid, start);
            }
            match result {
                Ok(value) => send_reply(reply, value),
                Err(error) => fail(op, ino, reply, &error),
            }
            tracked.inspect(|tracked| tracked.answered(&vfs, op));
            drop(running);
        };
        let task = Box::pin(catch_panics(op, work, send_reply));
        let mut waiting = WaitingRequest::new(request.request_id().0, op, ino, tid, interrupt);
        waiting.must_finish = must_finish;
        PreparedCall { driver, task, waiting, poll_guard, tracked }
    }
}

/// A request and the task that serves it.
struct PreparedCall<'a> {
    driver: &'a Driver,
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
    waiting: WaitingRequest,
    poll_guard: RequestGuard<'a>,
    tracked: Option<Tracked>,
}

impl PreparedCall<'_> {
    /// Polls the task once on this thread, with sending allowed.
    fn begin(mut self) {
        let _runtime = self.driver.runtime.enter();
        // No waker is needed: the runtime polls again as soon as it has the task.
        let mut cx = Context::from_waker(Waker::noop());
        let polled = direct_send::allowed(|| self.task.as_mut().poll(&mut cx));
        if polled.is_pending() {
            self.run();
        }
    }

    /// Runs the task in the client's runtime and keeps it on the wait list meanwhile.
    fn run(self) {
        let PreparedCall { driver, task, waiting, poll_guard, tracked } = self;
        poll_guard.leave();
        driver.resends.as_ref().zip(tracked).inspect(|(resends, it)| resends.waits(it.id));
        let registration = driver.waits.add(waiting);
        dfs_threads::spawn_on(&driver.runtime, async move {
            task.await;
            drop(registration);
        });
    }
}

/// Runs `work` and passes its result to `then`. A panic is logged as a bug, and the reply, dropped
/// with `then`, becomes EIO.
///
/// Not an `async` block, which would store a captured and awaited future twice; some are 4 KiB.
fn catch_panics<T>(
    op: &'static str,
    mut work: Work<T>,
    then: impl FnOnce(dfs_core::Result<T>),
) -> impl Future<Output = ()> {
    let mut then = Some(then);
    poll_fn(move |cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let result = ready!(work.as_mut().poll(cx));
            then.take().expect("not polled after its end")(result);
            Poll::Ready(())
        }));
        polled.unwrap_or_else(|panic| {
            report(op, &*panic);
            Poll::Ready(())
        })
    })
}

fn report(op: &'static str, panic: &(dyn Any + Send)) {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    crate::metrics::count_io_error();
    tracing::error!(op, panic = text.as_deref(), "bug: a request panicked, it gets EIO");
}

/// Replies with the errno of a failure.
pub fn fail<R: Fail>(op: &'static str, ino: Ino, reply: R, error: &FsError) {
    let errno = attr::errno(error);
    if errno == Errno::EIO {
        crate::metrics::count_io_error();
        tracing::warn!(op, inode = %ino, %error, "request failed");
    } else {
        tracing::debug!(op, inode = %ino, %error, "request failed");
    }
    reply.fail(errno);
}

/// A reply that can be an errno.
pub trait Fail: Send + 'static {
    /// Replies with it.
    fn fail(self, errno: Errno);
}

macro_rules! fail_by_error {
    ($($reply:ident)*) => {
        $(impl Fail for fuser::$reply {
            fn fail(self, errno: Errno) {
                self.error(errno);
            }
        })*
    };
}

fail_by_error!(
    ReplyAttr ReplyCreate ReplyData ReplyDirectory ReplyDirectoryPlus ReplyEmpty ReplyEntry
    ReplyLock ReplyLseek ReplyOpen ReplyStatfs ReplyStatx ReplyWrite ReplyXattr
);
