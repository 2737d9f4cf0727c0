//! What name servers agree on: who leads, which numbers copies may have, and which file stores there are (PROTOCOL 6.7).
//! One server alone keeps that in its data folder; several ask ZooKeeper.

mod lead;

pub use lead::Lead;

use crate::storage::datadir;
use dfs_core::{Code, FsError, Result};
use dfs_oracle::ZooKeeper;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// What is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Copies with a lower one go.
    Minver,
    /// All up to it are used.
    Maxver,
    /// The file stores that were there last.
    Roster,
    /// Those that everything is moved away from.
    Draining,
    /// The file stores that are not registered and may hold replicas.
    Absent,
    /// The file system and the last position of its history.
    Identity,
}

impl Key {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Key::Minver => "minver",
            Key::Maxver => "maxver",
            Key::Roster => "roster",
            Key::Draining => "draining",
            Key::Absent => "absent",
            Key::Identity => "identity",
        }
    }
}

/// See the module.
#[derive(Clone)]
pub enum Oracle {
    /// In files of a folder that this process alone has.
    Alone(PathBuf),
    /// ZooKeeper, of which this process has a session.
    Shared(Arc<ZooKeeper>),
}

impl Oracle {
    /// A number; 0 if none was kept.
    pub async fn get(&self, key: Key) -> Result<u64> {
        let number = self.read(key).await?.map_or(Ok(0), |text| text.trim().parse());
        number.map_err(|_| FsError::new(Code::Io, format!("'{}' has no number", key.name())))
    }

    /// Keeps a number, durably.
    pub async fn set(&self, key: Key, value: u64) -> Result<()> {
        self.write(key, &value.to_string()).await
    }

    /// Addresses of file stores.
    pub async fn stores(&self, key: Key) -> Result<BTreeSet<String>> {
        Ok(self.read(key).await?.unwrap_or_default().split_whitespace().map(Into::into).collect())
    }

    /// Keeps them, durably.
    pub async fn set_stores(&self, key: Key, stores: &BTreeSet<String>) -> Result<()> {
        self.write(key, &Vec::from_iter(stores.iter().cloned()).join("\n")).await
    }

    /// A text; `None` if none was kept.
    pub async fn read(&self, key: Key) -> Result<Option<String>> {
        let folder = match self {
            Oracle::Alone(folder) => folder,
            Oracle::Shared(zookeeper) => return zookeeper.kept(key.name()).await,
        };
        match std::fs::read_to_string(folder.join(key.name())) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                Err(crate::storage::disk::failed(format!("read '{}'", key.name()), &error))
            }
        }
    }

    /// Keeps a text, durably.
    pub async fn write(&self, key: Key, text: &str) -> Result<()> {
        match self {
            Oracle::Alone(folder) => {
                datadir::replace(folder, key.name(), format!("{text}\n").as_bytes())
            }
            Oracle::Shared(zookeeper) => zookeeper.keep(key.name(), text).await,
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
    async fn oracle_of_one_server_keeps_numbers() {
        let folder = tempfile::tempdir().unwrap();
        keeps_numbers(Oracle::Alone(folder.path().into())).await;
    }
}
