//! End markers. A listing shows a gap in the metadata, but not the loss of its newest part.

use crate::catalog::marker_key;
use crate::{GenerationId, Owner, Volume, is_damaged};
use dfs_core::Result;
use prost::Message;

/// What an owner has written. It follows the keys that it names, so a write that arrives late or
/// never can only understate them.
#[derive(Clone, PartialEq, Message)]
pub struct EndMarker {
    /// The ID of its last generation; empty before the first.
    #[prost(string, tag = "1")]
    pub generation: String,
    /// The number of its complete segments, in all streams.
    #[prost(uint64, tag = "2")]
    pub segments: u64,
    /// The last checkpoint in those.
    #[prost(uint64, tag = "3")]
    pub seq: u64,
}

impl EndMarker {
    /// Replaces the marker of `owner`.
    pub async fn write(&self, volume: &Volume, owner: Owner) -> Result<()> {
        volume.put(&marker_key(owner), self.encode_to_vec().into()).await.map(drop)
    }

    /// `None` if it is missing, corrupt or unreadable.
    pub(crate) async fn read(volume: &Volume, owner: Owner) -> Result<Option<EndMarker>> {
        match volume.get(&marker_key(owner)).await {
            Err(error) if is_damaged(&error) => Ok(None),
            value => Ok(EndMarker::decode(value?).ok()),
        }
    }

    pub(crate) fn generation_id(&self) -> Option<GenerationId> {
        self.generation.parse().ok()
    }
}
