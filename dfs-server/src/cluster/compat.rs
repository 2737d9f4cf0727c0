//! Blocking access to the file stores of a cluster, for programs written against release 6834e99.

#![allow(deprecated)]

use super::{Cluster, Replicas};
use crate::storage::disk::Space;
use crate::storage::objects::{Elsewhere, ObjectStore, Replicated};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::stores::Stripes;
use dfs_core::{Code, FsError, Result};
use std::sync::{Arc, mpsc};
use tokio::runtime::Handle;

/// Implements [`Elsewhere`] for threads outside the server's runtime.
#[deprecated = "use `cluster::Replicas`"]
pub struct Stores {
    cluster: Arc<Cluster>,
    runtime: Handle,
}

impl Stores {
    /// Must be called inside the server's runtime.
    pub fn new(cluster: Arc<Cluster>) -> Stores {
        Stores { cluster, runtime: Handle::current() }
    }

    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        dfs_threads::spawn_on(&self.runtime, async move { sender.send(work.await).is_ok() });
        receiver.recv().unwrap_or_else(|_| Err(FsError::new(Code::Io, "the server is stopping")))
    }
}

impl Elsewhere for Stores {
    fn fetch(&self, name: ObjectName) -> Result<Option<Bytes>> {
        let cluster = self.cluster.clone();
        match self.wait(async move { <Replicas as Replicated>::read(&cluster, name, None).await }) {
            Err(error) if error.code == Code::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    fn spread(&self, name: ObjectName, objects: &ObjectStore) -> Result<()> {
        let Some(len) = objects.content_len(name)? else { return Ok(()) };
        let (cluster, bytes) = (self.cluster.clone(), objects.read(name, 0, len)?);
        self.wait(async move { <Replicas as Replicated>::write(&cluster, name, bytes).await })
    }

    fn space(&self) -> Space {
        <Replicas as Replicated>::space(&self.cluster)
    }

    fn stripes(&self) -> Stripes {
        <Replicas as Replicated>::stripes(&self.cluster)
    }
}

impl super::Cluster {
    #[deprecated = "use `run_repair`"]
    #[doc(hidden)]
    pub async fn keep(self: std::sync::Arc<Self>) {
        self.run_repair().await
    }
}
