//! The identity checks around the start of a name server.

use crate::app::cli::Options;
use crate::bucket::Mirror;
use crate::cluster::{Cluster, Replicas, storage};
use crate::gc::{BucketStorage, Collector};
use crate::identity::{self, Abandon, IdentityRecords, RecordedIdentities};
use crate::nameserver::NameServer;
use crate::storage::datadir::DataDir;
use crate::storage::metadata::MetaStore;
use crate::storage::metadata::number_names::DATABASE_HOME;
use crate::storage::objects::{ObjectStore, Objects};
use dfs_core::Result;
use std::sync::{Arc, OnceLock};

/// Decides whether a new leader may start on its metadata.
pub struct Admission {
    records: IdentityRecords,
    recorded: RecordedIdentities,
    abandon: Option<Abandon>,
    /// The reason to suspend deletion, if a check has found one.
    suspend: OnceLock<String>,
}

impl Admission {
    /// Reads the witnesses, and refuses a data directory that has lost its metadata.
    pub async fn begin(
        options: &Options,
        data: &DataDir,
        objects: &ObjectStore,
        replicas: &Replicas,
    ) -> Result<Arc<Admission>> {
        let records = IdentityRecords::new(objects.clone(), replicas.oracle().clone());
        let (recorded, abandon) = (records.read().await?, options.abandon);
        if options.cluster.metadata.is_none() {
            identity::verify_metadata_file(data, &recorded, abandon)?;
        }
        Ok(Arc::new(Admission { records, recorded, abandon, suspend: OnceLock::new() }))
    }

    /// Refuses metadata of another file system. Must precede any change to `store`.
    pub fn verify(&self, store: &dyn MetaStore, objects: &Objects) -> Result<()> {
        let mut reason = self.recorded.verify(store, self.abandon)?;
        if reason.is_none() && !objects.is_shared() {
            reason = self.recorded.verify_contents(store, objects.local(), self.abandon)?;
        }
        if let Some(reason) = reason {
            self.suspend.get_or_init(|| reason);
        }
        Ok(())
    }

    /// Suspends deletion if a check calls for it. Must precede the start of the cluster's tasks.
    pub async fn apply(&self, server: &NameServer) -> Result<()> {
        let Some(reason) = self.suspend.get() else { return Ok(()) };
        server.history.suspend_deletion(reason).await
    }

    /// Skips inode numbers if the metadata is a copy. Must precede the first client.
    pub(super) async fn check_home(
        options: &Options,
        data: &DataDir,
        server: &NameServer,
    ) -> Result<()> {
        let home = match options.cluster.metadata {
            Some(_) => DATABASE_HOME,
            None => data.metadata_fingerprint()?,
        };
        Box::pin(server.history.lost_numbers.check_home(home)).await
    }

    /// Creates the collector, which publishes this start to the witnesses.
    pub async fn collector(
        &self,
        options: &Options,
        server: &Arc<NameServer>,
        cluster: Option<&Arc<Cluster>>,
        mirror: Option<Arc<Mirror>>,
    ) -> Result<Arc<Collector>> {
        let storage = match mirror {
            Some(mirror) => Arc::new(BucketStorage::new(server.clone(), mirror)),
            None => storage(server, cluster),
        };
        let records = Some(self.records.clone());
        let collector = Collector::new(server.clone(), storage, records, options.quarantine);
        Box::pin(collector.prepare()).await.map(|()| collector)
    }
}
