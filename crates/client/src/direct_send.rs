//! Lets a driver thread send a call itself, without waking another thread
//! (`docs/internals/design/delegated-directories.md`).
//!
//! The thread opts in with [`allowed`]. A future polled inside may send its call directly and reply
//! to the program before the server has replied; everything else is left to the runtime.

use crate::interrupt::{self, Interrupt};
use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

thread_local! {
    static ALLOWED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, which may send on this thread. It must not be a thread that a runtime runs on.
pub fn allowed<T>(work: impl FnOnce() -> T) -> T {
    struct Reset(bool);
    impl Drop for Reset {
        fn drop(&mut self) {
            ALLOWED.set(self.0);
        }
    }
    let _reset = Reset(ALLOWED.replace(true));
    work()
}

/// Whether this thread may send.
pub(crate) fn is_allowed() -> bool {
    ALLOWED.get()
}

/// A started task, which completes like its [`JoinHandle`].
pub(crate) enum StartedTask<T> {
    /// Completed; holds the output until it is taken.
    Ended(Option<T>),
    /// Running in a runtime.
    Running(JoinHandle<T>),
}

impl<T> Unpin for StartedTask<T> {}

impl<T> Future for StartedTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            StartedTask::Ended(output) => Poll::Ready(Ok(output.take().expect("not polled again"))),
            StartedTask::Running(task) => Pin::new(task).poll(cx),
        }
    }
}

/// Starts an uninterruptible task that sends a call. If this thread may send, it polls the task
/// once; the rest runs in `runtime`.
pub(crate) fn begin<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> StartedTask<T> {
    if !is_allowed() {
        return StartedTask::Running(dfs_threads::spawn_on(runtime, work));
    }
    let mut work = dfs_threads::boxed(interrupt::scope(Interrupt::default(), work));
    // No waker is needed, because the runtime polls the task as soon as it is spawned.
    match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => StartedTask::Ended(Some(output)),
        Poll::Pending => StartedTask::Running(runtime.spawn(work)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::{Code, FsError};
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::thread::{self, ThreadId};

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().build().unwrap()
    }

    #[test]
    fn thread_may_send_inside_and_only_there() {
        assert!(!is_allowed());
        allowed(|| {
            allowed(|| assert!(is_allowed()));
            assert!(is_allowed());
        });
        let panics = catch_unwind(AssertUnwindSafe(|| allowed(|| panic!("as a request may"))));
        assert!(panics.is_err() && !is_allowed());
    }

    /// Awaits a task, driving its runtime on another thread.
    fn on_another_thread<T: Send>(runtime: &tokio::runtime::Runtime, task: StartedTask<T>) -> T {
        thread::scope(|scope| scope.spawn(|| runtime.block_on(task).unwrap()).join().unwrap())
    }

    #[test]
    fn task_starts_on_a_sending_thread_and_continues_in_the_runtime() {
        async fn which() -> ThreadId {
            thread::current().id()
        }
        async fn which_two() -> (ThreadId, ThreadId) {
            let first = which().await;
            tokio::task::yield_now().await;
            (first, which().await)
        }
        let (runtime, me) = (runtime(), thread::current().id());
        assert_ne!(on_another_thread(&runtime, begin(runtime.handle(), which())), me);
        let alone = allowed(|| begin(runtime.handle(), which()));
        assert_eq!(on_another_thread(&runtime, alone), me);
        let both = allowed(|| begin(runtime.handle(), which_two()));
        let (first, second) = on_another_thread(&runtime, both);
        assert!(first == me && second != me);
    }

    #[test]
    fn task_that_began_is_not_interrupted_with_its_caller() {
        let runtime = runtime();
        let interrupt = Interrupt::default();
        let (sender, receiver) = tokio::sync::oneshot::channel::<u32>();
        let (go, handle) = (interrupt.clone(), runtime.handle().clone());
        let request = interrupt::scope(interrupt, async move {
            let work = async move { interrupt::wait(receiver).await.unwrap().unwrap() };
            let task = begin(&handle, work);
            go.raise();
            let waited = interrupt::wait(std::future::pending::<()>()).await;
            assert_eq!(waited, Err(FsError::from(Code::Interrupted)));
            sender.send(5).unwrap();
            task.await.unwrap()
        });
        let mut request = Box::pin(request);
        let polled =
            allowed(|| request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
        assert!(!polled, "its task is in the runtime");
        assert_eq!(runtime.block_on(request), 5);
    }
}
