//! The coordination service (PROTOCOL 6.7): leadership, the range of valid replica versions, and
//! the lists of file stores. A single name server keeps these in its data directory; several share
//! them in ZooKeeper. Every write is durable when it returns.

mod leader_lease;

pub use leader_lease::LeaderLease;

use crate::storage::datadir;
use dfs_core::{Code, FsError, Result};
use dfs_oracle::ZooKeeper;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// The stored values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Replicas with a lower version are obsolete.
    Minver,
    /// All versions up to this one may be in use.
    Maxver,
    /// The last known members among the file stores.
    StoreRegistry,
    /// The file stores that are being drained.
    Draining,
    /// The file stores that are in maintenance, and until when.
    Maintenance,
    /// The file stores that are not registered and may hold replicas.
    Absent,
    /// The file system and the last position of its history.
    Identity,
    /// The name servers that have taken part in the election.
    NameServers,
}

impl Key {
    /// The name of its file or ZooKeeper node.
    pub fn name(self) -> &'static str {
        match self {
            Key::Minver => "minver",
            Key::Maxver => "maxver",
            Key::StoreRegistry => "roster",
            Key::Draining => "draining",
            Key::Maintenance => "maintenance",
            Key::Absent => "absent",
            Key::Identity => "identity",
            Key::NameServers => "nameservers",
        }
    }
}

/// The storage for coordination values.
#[derive(Clone)]
pub enum Oracle {
    /// Files in a directory that this process has locked.
    Alone(PathBuf),
    /// A ZooKeeper session.
    Shared(Arc<ZooKeeper>),
}

impl Oracle {
    /// Reads a number; 0 if it is unset.
    pub async fn get(&self, key: Key) -> Result<u64> {
        let number = self.read(key).await?.map_or(Ok(0), |text| text.trim().parse());
        number.map_err(|_| FsError::new(Code::Io, format!("'{}' is not a number", key.name())))
    }

    /// Stores a number durably.
    pub async fn set(&self, key: Key, value: u64) -> Result<()> {
        self.write(key, &value.to_string()).await
    }

    /// Reads a list of file store addresses.
    pub async fn stores(&self, key: Key) -> Result<BTreeSet<String>> {
        Ok(self.read(key).await?.unwrap_or_default().split_whitespace().map(Into::into).collect())
    }

    /// Stores a list of addresses durably.
    pub async fn set_stores(&self, key: Key, stores: &BTreeSet<String>) -> Result<()> {
        self.write(key, &Vec::from_iter(stores.iter().cloned()).join("\n")).await
    }

    /// Reads a text; `None` if it is unset.
    pub async fn read(&self, key: Key) -> Result<Option<String>> {
        let dir = match self {
            Oracle::Alone(dir) => dir,
            Oracle::Shared(zookeeper) => return zookeeper.get_value(key.name()).await,
        };
        match std::fs::read_to_string(dir.join(key.name())) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                Err(crate::storage::disk::failed(format!("read '{}'", key.name()), &error))
            }
        }
    }

    /// Stores a text durably.
    pub async fn write(&self, key: Key, text: &str) -> Result<()> {
        match self {
            Oracle::Alone(dir) => datadir::replace(dir, key.name(), format!("{text}\n").as_bytes()),
            Oracle::Shared(zookeeper) => zookeeper.set_value(key.name(), text).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn keeps_numbers(oracle: Oracle) {
        assert_eq!(oracle.get(Key::Maxver).await, Ok(0));
        for number in [10, u64::MAX] {
            oracle.set(Key::Maxver, number).await.unwrap();
            assert_eq!(oracle.get(Key::Maxver).await, Ok(number));
        }
        assert_eq!(oracle.get(Key::Minver).await, Ok(0));
    }

    #[tokio::test]
    async fn single_server_oracle_stores_numbers() {
        let dir = tempfile::tempdir().unwrap();
        keeps_numbers(Oracle::Alone(dir.path().into())).await;
    }
}
