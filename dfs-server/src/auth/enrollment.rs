//! Gives a data directory its credentials: a new CA, or those of a cluster that it joins.

use super::authority::{self, CertificateAuthority};
use super::{Members, channel, conversion, failover};
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use dfs_core::source::ZOOKEEPER;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::{CertificateRep, JoinReq};
use dfs_tls::{Connector, Identity, IdentityDir, Invitation, Key, Pin, SERVER_NAME, digest};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

/// The timeout for certificate requests.
const ANSWER: Duration = Duration::from_secs(10);
/// The file in a file store's `security` with the digest of the invitation that it has used.
const INVITATION: &str = "invitation";

/// What a data directory has joined a cluster as.
pub(crate) struct Joined {
    /// Otherwise it is a file store.
    pub is_name_server: bool,
    /// `HOST:PORT,HOST:PORT[/PATH]` of ZooKeeper, if the cluster has failover.
    pub oracle: Option<String>,
}

/// Creates a CA, unless the directory has credentials. Returns whether it did.
pub(crate) fn secure(data: &DataDir) -> Result<bool> {
    super::remove_backup_marker(data)?;
    if data.security().is_dir() {
        return Ok(false);
    }
    create_security(data, CertificateAuthority::make).map(|()| true)
}

/// Creates the `security` directory of a name server, which appears atomically.
fn create_security(data: &DataDir, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let directory = data.security();
    let new = directory.with_extension("ca");
    let failed = |e| disk::failed(format_args!("create {}", directory.display()), &e);
    if new.exists() {
        fs::remove_dir_all(&new).map_err(failed)?;
    }
    DirBuilder::new().mode(0o700).create(&new).map_err(failed)?;
    fill(&new)?;
    Members::new(&new).make()?;
    data.set_secured()?;
    fs::rename(&new, &directory).map_err(failed)?;
    disk::sync_directory(data.path())
}

/// Whether a `security` directory holds the identity of a file store.
pub(super) fn is_store(directory: &Path) -> bool {
    !directory.join(authority::KEY).exists()
        && IdentityDir::new(directory.into()).find().is_ok_and(|identity| identity.is_some())
}

/// What a directory is, if it has already used this invitation or is a name server of its cluster.
pub(crate) fn joined(data: &Path, invitation: &Invitation) -> Option<Joined> {
    let directory = data.join(datadir::SECURITY);
    if let Ok(authority) = CertificateAuthority::open(&directory) {
        let joined = Joined { is_name_server: true, oracle: failover::recorded_oracle(data) };
        return (Pin::of(authority.certificate()) == invitation.pin).then_some(joined);
    }
    fs::read(directory.join(INVITATION))
        .ok()
        .filter(|used| *used == digest(&invitation.secret.0))?;
    let identity = IdentityDir::new(directory).find().ok()??;
    Some(Joined { is_name_server: false, oracle: oracle_in(&identity.servers) })
}

/// Joins a cluster as what the invitation is for, and also returns the member's name. A former
/// single server can only become a file store. Must not be called inside a runtime.
pub(crate) fn join(data: &Path, invitation: &Invitation) -> Result<(Joined, String)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| disk::failed("start", &e))?;
    let data = DataDir::open(data)?;
    let (directory, place) = (data.security(), IdentityDir::new(data.security()));
    let converts = conversion::is_candidate(data.path());
    if converts {
        if conversion::prepare(&data)? != invitation.pin {
            fail!(Invalid, "{}", conversion::other_authority(data.path(), &invitation.server));
        }
    } else if directory.join(authority::KEY).exists() {
        fail!(Exists, "{} belongs to a name server: use another directory", data.path().display());
    }
    let key = place.key()?;
    let reply = match runtime.block_on(Box::pin(redeem(invitation, &key, !converts))) {
        Err(FsError { code: Code::NotPermitted, message }) if converts => {
            let path = data.path().display();
            fail!(NotPermitted, "{path} holds file data and needs `invite --store`: {message}");
        }
        reply => reply?,
    };
    let (name, oracle) = (reply.name, oracle_in(&reply.servers));
    let is_name_server = !reply.authority_key.is_empty();
    if is_name_server {
        super::remove_backup_marker(&data)?;
        failover::record_oracle(data.path(), oracle.as_deref())?;
        create_security(&data, |new| {
            CertificateAuthority::install(new, &reply.authority_key, &reply.authority)
        })?;
        // It holds only the key of the request, and is harmless if it stays.
        let _ = fs::remove_dir_all(directory.with_extension("new"));
    } else {
        let (authority, certificate) = (reply.authority.to_vec(), reply.certificate.to_vec());
        let identity = Identity::new(SERVER_NAME, authority.into(), certificate.into(), key);
        // Checks that the key, the certificate and the CA are usable together.
        Connector::of(&identity)?;
        // Next to the key, so that it appears with the identity.
        let used = digest(&invitation.secret.0);
        datadir::replace(&directory.with_extension("new"), INVITATION, &used)?;
        if converts {
            conversion::set_aside(&data)?;
        }
        place.put(&Identity { servers: reply.servers, ..identity })?;
        data.set_secured()?;
    }
    Ok((Joined { is_name_server, oracle }, name))
}

async fn redeem(invitation: &Invitation, key: &Key, server: bool) -> Result<CertificateRep> {
    let (secret, request) = (invitation.secret.0.to_vec().into(), key.request()?.into());
    let request = JoinReq { secret, request, store: true, server };
    answer(ANSWER, channel::invited(invitation).await?.join(request)).await
}

fn oracle_in(servers: &[String]) -> Option<String> {
    servers.iter().find_map(|server| server.strip_prefix(ZOOKEEPER)).map(str::to_owned)
}
