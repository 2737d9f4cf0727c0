//! Runs background work: on dedicated threads in production, or on the single runtime of a
//! deterministic simulation. Callers use the same interface for both.

mod compat;
mod idle;
mod tasks;

#[doc(hidden)]
pub use compat::*;
pub use idle::IdleSignal;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::ready;
use std::thread;
use std::time::Duration;
pub use tasks::{Blocking, boxed, spawn, spawn_blocking, spawn_on};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The threading model for background work.
#[derive(Clone, Copy, Debug, Default)]
pub enum Threads {
    /// Dedicated threads.
    #[default]
    Many,
    /// A single thread, so that one runtime determines the order of all events.
    One(Pace),
}

/// The scheduling delay of a woken service, which simulates a thread on a busy machine.
pub type Pace = fn() -> Duration;

/// Time for which an ending service waits for its blocking tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A service that was started.
#[derive(Debug)]
pub struct Service(Option<thread::JoinHandle<()>>);

impl Threads {
    /// Runs work that blocks on a disk without stalling the tasks of `runtime`.
    pub fn blocking<T: Send + 'static>(
        self,
        runtime: &Handle,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let work = boxed(work);
        match self {
            Threads::Many => {
                let inside = runtime.clone();
                runtime.spawn_blocking(move || inside.block_on(work))
            }
            Threads::One(_) => runtime.spawn(work),
        }
    }

    /// Runs a long-lived service that may block, on a dedicated runtime without sockets, or with
    /// `One` on the current runtime. Fails if the thread or runtime cannot be created.
    pub fn serve(
        self,
        name: &str,
        service: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Service> {
        self.serve_with(Builder::new_current_thread().enable_time(), name, service)
    }

    /// As [`serve`](Threads::serve), with sockets.
    pub fn serve_connected(
        self,
        name: &str,
        service: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Service> {
        self.serve_with(Builder::new_current_thread().enable_all(), name, service)
    }

    fn serve_with(
        self,
        builder: &mut Builder,
        name: &str,
        service: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Service> {
        if let Threads::One(pace) = self {
            tokio::spawn(run_paced(service, pace));
            return Ok(Service(None));
        }
        let runtime = builder.build()?;
        let run = move || {
            runtime.block_on(service);
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).map(|thread| Service(Some(thread)))
    }
}

async fn run_paced(service: impl Future<Output = ()>, pace: Pace) {
    let (mut service, mut turn) = (pin!(service), None);
    poll_fn(|cx| {
        let waits = turn
            .get_or_insert_with(|| Some(pace()).filter(|d| !d.is_zero()).map(sleep).map(Box::pin));
        if let Some(waits) = waits {
            ready!(waits.as_mut().poll(cx));
        }
        turn = None;
        service.as_mut().poll(cx)
    })
    .await
}

impl Service {
    /// Waits for the service to end, unless it is the caller or there is only one thread. Returns
    /// false if it panicked.
    pub fn join(self) -> bool {
        match self.0 {
            Some(thread) if thread.thread().id() != thread::current().id() => thread.join().is_ok(),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Threads = Threads::One(|| Duration::ZERO);

    #[tokio::test]
    async fn woken_service_is_delayed_by_the_pace() {
        let (tell, told) = tokio::sync::oneshot::channel();
        let since = std::time::Instant::now();
        let service = async move {
            tokio::task::yield_now().await;
            tell.send(since.elapsed()).unwrap();
        };
        Threads::One(|| Duration::from_millis(5)).serve("test", service).unwrap();
        assert!(told.await.unwrap() >= Duration::from_millis(10));
    }

    #[test]
    fn work_runs_on_the_calling_thread_only_in_single_thread_mode() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let here = thread::current().id();
        let which = |threads: Threads| {
            let handle = runtime.handle();
            runtime.block_on(threads.blocking(handle, async { thread::current().id() })).unwrap()
        };
        assert_eq!(which(ONE), here);
        assert_ne!(which(Threads::Many), here);
        let (tell, told) = std::sync::mpsc::channel();
        for threads in [ONE, Threads::Many] {
            let tell = tell.clone();
            runtime.block_on(async {
                let service = async move { tell.send(thread::current().id()).unwrap() };
                assert!(threads.serve("test", service).unwrap().join());
                tokio::task::yield_now().await;
            });
        }
        assert_eq!(told.recv().unwrap(), here);
        assert_ne!(told.recv().unwrap(), here);
    }
}
