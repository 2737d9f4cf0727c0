//! Samples the state of a name server for a scrape. A scrape must answer even if the metadata
//! database does not, so every wait is bounded and falls back to the previous result.

use super::{Metrics, MetricsSample, add_usage};
use crate::cluster::Cluster;
use crate::maintenance::availability::Monitor;
use crate::maintenance::health;
use crate::maintenance::last_run::Task;
use crate::nameserver::NameServer;
use crate::storage::metadata::records::Totals;
use dfs_core::Result;
use dfs_proto::health::of_status;
use dfs_proto::v1::HealthCheck;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// Longest wait for the database, well below the timeout of a Prometheus scrape.
const WAIT: Duration = Duration::from_secs(2);

/// The traffic, space and maintenance state of the file system.
pub(super) struct Usage {
    /// Bytes read and written.
    pub client_bytes: (u64, u64),
    pub retained: Totals,
    pub fullest_quota_percent: u64,
    pub is_gc_suspended: bool,
    pub is_metadata_up: bool,
    /// `None` until the database has answered once.
    pub metadata: Option<MetadataSample>,
    pub now_s: i64,
}

/// The values that need the disk or the database. Times are seconds since the Unix epoch.
#[derive(Clone)]
pub(super) struct MetadataSample {
    pub total_bytes: u64,
    pub available_bytes: u64,
    pub inodes: u64,
    pub backup_s: Option<i64>,
    pub scrub_s: Option<i64>,
    /// The health checks that follow from the status.
    pub checks: Vec<HealthCheck>,
}

/// Takes one sample at a time, so that a hung database blocks at most one thread.
#[derive(Default)]
pub(super) struct MetadataSampler {
    last: watch::Sender<Option<MetadataSample>>,
    sampling: Arc<Mutex<()>>,
}

impl Metrics {
    /// Samples the server and returns all its metrics in the Prometheus text format.
    pub async fn scrape(
        &self,
        server: &Arc<NameServer>,
        cluster: Option<&Arc<Cluster>>,
        monitor: &Arc<Monitor>,
    ) -> String {
        let shared = cluster.filter(|cluster| cluster.is_shared());
        let ((checks, scan), is_metadata_up) = tokio::join!(
            Box::pin(health::poll_with_scan(server, shared, monitor, self.collector.as_deref())),
            self.metadata.refresh(server)
        );
        let sample = MetricsSample {
            sessions: server.sessions.session_list(),
            serial: server.serial().into(),
            stores: cluster.map(|cluster| cluster.known()).unwrap_or_default(),
            scan,
            object_bytes: server.objects.transferred(),
        };
        let membership = shared.map(|cluster| cluster.membership()).unwrap_or_default();
        let mut page = self.page(&sample, &membership);
        let usage = self.usage(server, is_metadata_up);
        add_usage(&mut page, &usage);
        let of_status = usage.metadata.iter().flat_map(|sample| &sample.checks);
        super::health::add(&mut page, of_status.chain(&checks));
        let mirror = self.collector.as_ref().and_then(|collector| collector.mirror());
        super::bucket::add(&mut page, server, mirror.map(|mirror| &**mirror));
        page.text()
    }

    fn usage(&self, server: &NameServer, is_metadata_up: bool) -> Usage {
        let is_gc_suspended = self.collector.as_ref().is_some_and(|gc| gc.obstacle().is_some());
        let tables = server.catalog.tables();
        let percents = tables.quotas.values().map(|quota| quota.limits.percent(quota.usage));
        Usage {
            client_bytes: server.traffic.totals(),
            retained: tables.totals,
            fullest_quota_percent: percents.max().unwrap_or(0),
            is_gc_suspended,
            is_metadata_up,
            metadata: self.metadata.last.borrow().clone(),
            now_s: server.clock.wall().seconds,
        }
    }
}

impl MetadataSampler {
    /// Takes a new sample. Returns false if that fails or takes too long.
    async fn refresh(self: &Arc<Self>, server: &Arc<NameServer>) -> bool {
        if server.store.check_available().is_err() {
            return false;
        }
        let refresh = async {
            let (exclusive, sampler) = (self.sampling.clone().lock_owned().await, self.clone());
            let sampled = server.blocking(move |server| {
                sampler.last.send_replace(Some(sample(server)?));
                drop(exclusive);
                Ok(())
            });
            sampled.await
        };
        matches!(timeout(WAIT, refresh).await, Ok(Ok(())))
    }
}

fn sample(server: &NameServer) -> Result<MetadataSample> {
    let status = server.status()?;
    Ok(MetadataSample {
        total_bytes: status.total_bytes,
        available_bytes: status.available_bytes,
        inodes: status.inodes,
        backup_s: Task::Backup.last_run(server)?,
        scrub_s: Task::Scrub.last_run(server)?,
        checks: of_status(&status).into(),
    })
}
