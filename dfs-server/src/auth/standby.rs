//! The access of a standby name server, and of commands, to the member list at the leader.

use super::authority::{CertificateAuthority, Kind};
use super::channel::{self, Encrypted};
use super::members::{self, Home, List, wait_on};
use super::resolver::CurrentCertificate;
use super::{Member, Members, check_directory};
use crate::storage::datadir::DataDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::auth_client::AuthClient;
use dfs_proto::v1::{MergeRecordsReq, Record, RecordsRep, RecordsReq};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::transport::Channel;

/// The request timeout.
const ANSWER: Duration = Duration::from_secs(10);

/// A standby's copy of the member list.
pub struct StandbyMembers {
    members: Members,
    encrypted: Encrypted,
}

impl StandbyMembers {
    /// The copy in a data directory; `None` if authentication is disabled.
    pub fn of(data: &DataDir) -> Result<Option<StandbyMembers>> {
        if !data.is_secured()? {
            return Ok(None);
        }
        let directory = check_directory(data)?;
        let (members, encrypted) = (Members::new(&directory), encrypted(&directory)?);
        Ok(Some(StandbyMembers { members, encrypted }))
    }

    /// Brings the copy up to date with the leader at `host:port`. Fails with `Unavailable`,
    /// `NotPermitted` or a disk error.
    pub async fn follow(&self, leader: &str) -> Result<()> {
        self.refresh(leader).await.map(drop)
    }

    /// Whether the leader has no certificate from the CA of this directory.
    pub(crate) async fn distrusts(&self, leader: &str) -> bool {
        Box::pin(channel::is_untrusted(leader, &self.encrypted.names)).await
    }

    /// Like [`follow`](StandbyMembers::follow). Returns whether the list is in the metadata, so that
    /// a takeover does not depend on this copy.
    pub(crate) async fn refresh(&self, leader: &str) -> Result<bool> {
        let (at_leader, reply) = Box::pin(AtLeader::connect(leader, &self.encrypted)).await?;
        let members = self.members.clone();
        let refreshed = dfs_threads::spawn_blocking(move || match reply.merged {
            true => members.attach(Box::new(at_leader)).map(|()| true),
            false => members.take(records_of(reply)).map(|()| false),
        });
        refreshed.await.map_err(|error| FsError::new(Code::Io, error.to_string()))?
    }
}

/// The member list, by way of the leader.
#[derive(Debug)]
pub(super) struct AtLeader {
    client: AuthClient<Channel>,
    runtime: Handle,
}

impl AtLeader {
    /// Connects to `host:port`, and also returns its reply to a request that changes nothing.
    pub(super) async fn connect(leader: &str, own: &Encrypted) -> Result<(AtLeader, RecordsRep)> {
        let client = Box::pin(channel::auth(leader, &own.names)).await?;
        let mut client = client.max_decoding_message_size(usize::MAX);
        let reply = answer(ANSWER, client.records(RecordsReq {})).await?;
        Ok((AtLeader { client, runtime: Handle::current() }, reply))
    }

    fn exchange(&self, changed: &[Member]) -> Result<List> {
        let records = changed.iter().map(members::encode).map(|(name, text)| Record { name, text });
        let (request, mut client) =
            (MergeRecordsReq { records: records.collect() }, self.client.clone());
        let reply =
            wait_on(
                &self.runtime,
                async move { answer(ANSWER, client.merge_records(request)).await },
            );
        Ok(members::decode_all(records_of(reply?)))
    }
}

impl Home for AtLeader {
    fn load(&self) -> Result<List> {
        self.exchange(&[])
    }

    fn store(&self, changed: &[Member]) -> Result<()> {
        let list = self.exchange(changed)?;
        match changed.iter().find(|member| list.get(&member.name) != Some(member)) {
            None => Ok(()),
            Some(Member { name, .. }) => fail!(Busy, "'{name}' was changed meanwhile: try again"),
        }
    }
}

fn records_of(reply: RecordsRep) -> Vec<(String, bytes::Bytes)> {
    reply.records.into_iter().map(|record| (record.name, record.text)).collect()
}

/// The connectors to other servers, from the CA in a `security` directory.
pub fn encrypted(directory: &Path) -> Result<Encrypted> {
    let authority = Arc::new(CertificateAuthority::open(directory)?);
    let own = CurrentCertificate::of_authority(&authority, Kind::NameServer.names())?;
    own.encrypted(authority.certificate())
}
