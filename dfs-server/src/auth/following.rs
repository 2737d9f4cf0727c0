//! A name server that stands by lets in whom the one that leads does, as soon as it leads itself. Both have the same
//! authority.

use super::authority::{Authority, Kind};
use super::channel::{self, Encrypted};
use super::resolver::Present;
use super::{Members, check_folder};
use crate::storage::datadir::DataDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::RecordsReq;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// An answer comes within this time.
const ANSWER: Duration = Duration::from_secs(5);

/// See the module.
pub struct Following {
    members: Members,
    encrypted: Encrypted,
}

impl Following {
    /// That of a data folder; none if it lets everybody in.
    pub fn of(data: &DataDir) -> Result<Option<Following>> {
        if !data.is_secured()? {
            return Ok(None);
        }
        let folder = check_folder(data)?;
        let (members, encrypted) = (Members::new(&folder), encrypted(&folder)?);
        Ok(Some(Following { members, encrypted }))
    }

    /// Learns whom the server at `host:port` lets in. Errors: `Unavailable`, `NotPermitted`, those of the disk.
    pub async fn follow(&self, leader: &str) -> Result<()> {
        let mut auth = Box::pin(channel::auth(leader, &self.encrypted.names)).await?;
        let records = answer(ANSWER, auth.records(RecordsReq {})).await?.records;
        let (members, records) = (self.members.clone(), records.into_iter());
        let taken = tokio::task::spawn_blocking(move || {
            members.take(records.map(|record| (record.name, record.text)).collect())
        });
        taken.await.map_err(|error| FsError::new(Code::Io, error.to_string()))?
    }
}

/// What reaches the servers of the authority in a folder `security`.
pub fn encrypted(folder: &Path) -> Result<Encrypted> {
    let authority = Arc::new(Authority::open(folder)?);
    let own = Present::of_authority(&authority, Kind::NameServer.names())?;
    own.encrypted(authority.certificate())
}
