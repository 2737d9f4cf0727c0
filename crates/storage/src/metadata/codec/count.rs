//! Reference counts in log records. They are totals, so replaying a record twice is harmless.

use crate::metadata::rows::{object_key, object_of_key};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredCount {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// Unset: the row is deleted.
    #[prost(sint64, optional, tag = "2")]
    refs: Option<i64>,
    #[prost(sint64, tag = "3")]
    released_s: i64,
}

pub(super) fn store((name, count): (&ObjectName, &Option<RefCount>)) -> StoredCount {
    let released_s = count.map_or(0, |count| count.released_s);
    StoredCount { key: object_key(*name), refs: count.map(|count| count.refs), released_s }
}

pub(super) fn load(stored: StoredCount) -> Result<(ObjectName, Option<RefCount>)> {
    let StoredCount { key, refs, released_s } = stored;
    Ok((object_of_key(&key)?, refs.map(|refs| RefCount { refs, released_s })))
}
