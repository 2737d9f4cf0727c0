//! The metrics endpoint of a name server while it waits for the leadership or for its database.

use super::ports::Ports;
use crate::api::http;
use crate::app::cli::{Options, Role};
use crate::metrics;
use crate::tasks::Tasks;
use anyhow::Result;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Serves `--metrics-listen` until the name server takes that address over.
pub struct Standby {
    leader: watch::Sender<Option<String>>,
    is_ready: Arc<AtomicBool>,
    stop: watch::Sender<bool>,
    endpoint: Option<JoinHandle<()>>,
}

impl Standby {
    /// Starts the endpoint if this role can wait for other services.
    pub(super) fn start(options: &Options, ports: &Ports, tasks: &Tasks) -> Result<Standby> {
        let ((leader, seen), (stop, stopped)) = (watch::channel(None), watch::channel(false));
        let (is_ready, mut endpoint) = (Arc::<AtomicBool>::default(), None);
        if let Some(port) = ports.metrics.as_ref().filter(|_| options.cluster.role == Role::Name) {
            let is_ready = is_ready.clone();
            let text = move || {
                let ready = metrics::standby_ready_text(is_ready.load(Ordering::Relaxed));
                std::future::ready(Ok(metrics::standby_text(seen.borrow().clone()) + &ready))
            };
            let router = http::metrics_router(text);
            let served = http::serve(port.try_clone()?.listen()?, router, None, stopped);
            endpoint = Some(tasks.spawn("standby metrics", served));
        }
        Ok(Standby { leader, is_ready, stop, endpoint })
    }

    /// Records which other name server leads, if that is known.
    pub fn follows(&self, leader: Option<&str>) {
        self.leader.send_replace(leader.map(str::to_owned));
    }

    /// Records whether this server has announced that it is able to take over.
    pub(super) fn set_ready(&self, is_ready: bool) {
        self.is_ready.store(is_ready, Ordering::Relaxed);
    }

    /// Stops serving. Further connections wait for the name server.
    pub async fn end(self) {
        self.stop.send_replace(true);
        if let Some(endpoint) = self.endpoint {
            // Aborted, so that a slow scraper cannot delay a failover.
            endpoint.abort();
            // Fails with the cancellation.
            let _ = endpoint.await;
        }
    }
}
