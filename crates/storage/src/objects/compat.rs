//! The blocking interface to the file stores, for programs written against release 6834e99.

use super::ObjectStore;
use crate::disk::Space;
use bytes::Bytes;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::stores::Stripes;

/// The file stores of a cluster, with blocking calls.
#[deprecated = "use `storage::objects::Replicated`"]
pub trait Elsewhere: Send + Sync {
    /// Reads a whole object; `None` if no store has it.
    fn fetch(&self, name: ObjectName) -> Result<Option<Bytes>>;
    /// Replicates an object of the local store.
    fn spread(&self, name: ObjectName, objects: &ObjectStore) -> Result<()>;
    /// Capacity for file data in all stores, after replication.
    fn space(&self) -> Space;
    /// How files are striped over the stores.
    fn stripes(&self) -> Stripes;
}
