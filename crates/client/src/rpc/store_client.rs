//! Access to the file stores for programs without a session, such as `dfs put`. Their caller
//! supplies the capabilities, and falls back to the name server's relay after a failure.

use super::stores::Stores;
use crate::config::Address;
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;

/// Time in which most stores must answer a probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of stores that are probed.
const PROBED_MAX: usize = 15;
/// Attempts to write an object with an outdated replica version.
const WRITE_ATTEMPTS: usize = 4;

/// The file stores of one name server.
pub struct StoreClient {
    stores: Stores,
    names: Channel,
}

impl StoreClient {
    /// Creates the client. `names` is a connection to the name server at `server`.
    pub fn new(server: Address, names: Channel) -> StoreClient {
        StoreClient { stores: Stores::new(server), names }
    }

    /// Whether more than half of the stores answer this client. A firewall that drops packets
    /// costs one timeout here, instead of several for each object.
    pub async fn probe(&self) -> bool {
        let Ok(list) = self.stores.now(&self.names).await else { return false };
        let mut probes = self.stores.probe(list.stores.iter().take(PROBED_MAX));
        let majority = async {
            let mut missing = probes.len() / 2 + 1;
            while missing > 0 && probes.len() >= missing {
                missing -= usize::from(matches!(probes.join_next().await, Some(Ok(Ok(())))));
            }
            missing == 0
        };
        timeout(PROBE_TIMEOUT, majority).await.unwrap_or(false)
    }

    /// Writes an object to its replica chain, and returns when it is durable.
    pub async fn create(&self, name: ObjectName, capability: Bytes, bytes: Bytes) -> Result<()> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.stores.refresh(&self.names).await?;
            match self.stores.create_with(name, capability.clone(), bytes.clone()).await {
                Err(FsError { code: Code::Retry(_), .. }) if attempts < WRITE_ATTEMPTS => {}
                written => return written,
            }
        }
    }

    /// Reads and verifies `len` bytes of an object from any replica, starting at `off`.
    pub async fn read(
        &self,
        name: ObjectName,
        capability: Bytes,
        off: u64,
        len: u64,
    ) -> Result<Vec<Bytes>> {
        self.stores.refresh(&self.names).await?;
        let mut pieces = Vec::new();
        self.stores.read_with(&self.names, name, capability, off, len, &mut pieces).await?;
        match pieces.iter().map(|piece| piece.len() as u64).sum::<u64>() == len {
            true => Ok(pieces),
            false => Err(FsError::new(Code::Invalid, "a file store sent too many bytes")),
        }
    }
}
