//! Spawns tasks without their concrete types.
//!
//! Tokio's task code is compiled again for each type of future, up to four times. These functions
//! box the work first, so that all tasks with one output type share that code. The price is one
//! allocation per task. Blocking work has the most output types, so its output is boxed too, which
//! takes up to two more.

use crate::Threads;
use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

/// Erases the type of a future, for a spawner such as `JoinSet`.
pub fn boxed<T>(
    work: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(work)
}

/// Like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(work))
}

/// Like [`Handle::spawn`].
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(boxed(work))
}

/// Like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let work: Box<dyn FnOnce() -> Erased + Send> = Box::new(move || Box::new(work()));
    Blocking(tokio::task::spawn_blocking(work), PhantomData)
}

impl Threads {
    /// Like [`blocking`](Threads::blocking) on the current runtime, with an erased output type.
    pub fn spawn_blocking<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Blocking<T> {
        self.spawn_blocking_on(&Handle::current(), work)
    }

    /// Like [`spawn_blocking`](Threads::spawn_blocking), on the given runtime.
    pub fn spawn_blocking_on<T: Send + 'static>(
        self,
        runtime: &Handle,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Blocking<T> {
        let work = boxed(work);
        Blocking(self.blocking(runtime, async move { Box::new(work.await) as Erased }), PhantomData)
    }
}

type Erased = Box<dyn Any + Send>;

/// The result of blocking work. As with a `JoinHandle`, dropping it does not cancel the work.
#[derive(Debug)]
pub struct Blocking<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.0).poll(cx))?;
        Poll::Ready(Ok(*output.downcast().expect("the work returns a T")))
    }
}

#[tokio::test]
async fn blocking_work_returns_its_output_or_its_panic() {
    assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
    assert_eq!(Threads::Many.spawn_blocking(async { 7 }).await.unwrap(), 7);
    assert!(spawn_blocking(|| panic!("on purpose")).await.unwrap_err().is_panic());
}
