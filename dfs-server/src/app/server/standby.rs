//! The metrics endpoint of a name server while it waits for the leadership or for its database.

use super::connections::bind;
use crate::api::http;
use crate::app::cli::{Options, Role};
use crate::metrics;
use crate::tasks::Tasks;
use anyhow::Result;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Serves `--metrics-listen` until the name server takes that address over.
pub struct Standby {
    leader: watch::Sender<Option<String>>,
    stop: watch::Sender<bool>,
    endpoint: Option<JoinHandle<()>>,
}

impl Standby {
    /// Starts the endpoint if this role can wait for other services.
    pub async fn start(options: &Options, tasks: &Tasks) -> Result<Standby> {
        let ((leader, seen), (stop, stopped)) = (watch::channel(None), watch::channel(false));
        let mut endpoint = None;
        if let Some(address) = options.metrics.filter(|_| options.cluster.role == Role::Name) {
            let text = move || std::future::ready(Ok(metrics::standby_text(seen.borrow().clone())));
            let router = http::metrics_router(text);
            let served = http::serve(bind(address).await?, router, None, stopped);
            endpoint = Some(tasks.spawn("standby metrics", served));
        }
        Ok(Standby { leader, stop, endpoint })
    }

    /// Records which other name server leads, if that is known.
    pub fn follows(&self, leader: Option<&str>) {
        self.leader.send_replace(leader.map(str::to_owned));
    }

    /// Frees the address.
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
