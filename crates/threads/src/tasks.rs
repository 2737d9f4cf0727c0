//! Spawns tasks without their concrete types.
//!
//! Tokio's task code is compiled anew for each type of future, up to four times. These functions
//! box the work first, so that all tasks with one output type share that code. The price is one
//! allocation per task.

use std::pin::Pin;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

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
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
