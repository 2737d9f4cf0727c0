//! Replicates the leader's member list to a standby name server, so that it admits the same clients
//! after a failover. Both have the same CA.

use super::authority::{CertificateAuthority, Kind};
use super::channel::{self, Encrypted};
use super::resolver::CurrentCertificate;
use super::{Members, check_directory};
use crate::storage::datadir::DataDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::RecordsReq;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The request timeout.
const ANSWER: Duration = Duration::from_secs(5);

/// A standby's replica of the member list.
pub struct StandbyMembers {
    members: Members,
    encrypted: Encrypted,
}

impl StandbyMembers {
    /// The replica in a data directory; `None` if authentication is disabled.
    pub fn of(data: &DataDir) -> Result<Option<StandbyMembers>> {
        if !data.is_secured()? {
            return Ok(None);
        }
        let folder = check_directory(data)?;
        let (members, encrypted) = (Members::new(&folder), encrypted(&folder)?);
        Ok(Some(StandbyMembers { members, encrypted }))
    }

    /// Copies the member list from the leader at `host:port`. Fails with `Unavailable`,
    /// `NotPermitted` or a disk error.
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

/// The connectors to other servers, from the CA in a `security` directory.
pub fn encrypted(folder: &Path) -> Result<Encrypted> {
    let authority = Arc::new(CertificateAuthority::open(folder)?);
    let own = CurrentCertificate::of_authority(&authority, Kind::NameServer.names())?;
    own.encrypted(authority.certificate())
}
