//! The credentials of a file store in a cluster with authentication enabled, and how it
//! authenticates its peers.
//!
//! Its `security/` directory has the same files as a client identity (`dfs-tls`).

use super::authority::{Kind, subject_of};
use super::channel::{self, Encrypted};
use super::resolver::{self, CurrentCertificate};
use super::{Audit, Authenticator, Peer};
use crate::storage::datadir::DataDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::{JoinReq, RenewReq};
use dfs_tls::{Connector, Identity, IdentityDir, Invitation, Pin, SERVER_NAME};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The timeout for certificate requests.
const ANSWER: Duration = Duration::from_secs(10);

/// The identity and TLS configuration of a file store that has joined a cluster.
pub struct StoreIdentity {
    place: IdentityDir,
    own: Arc<CurrentCertificate>,
    authority: CertificateDer<'static>,
    tls: Arc<ServerConfig>,
    audit: Audit,
}

impl StoreIdentity {
    /// Loads the identity of a data directory. Fails with `NotFound` if it never joined.
    pub fn open(data: &DataDir, audit: Audit) -> Result<Arc<StoreIdentity>> {
        let place = || IdentityDir::new(data.security());
        let text = || {
            format!(
                "{0} has not joined a cluster: run `dfs-server invite NAME --store` at the name server, \
                 then `dfs-server join LINE --data {0}`",
                data.path().display()
            )
        };
        let identity = place().find()?.ok_or_else(|| FsError::new(Code::NotFound, text()))?;
        let own = CurrentCertificate::of_store(place())?;
        let authority = identity.authority;
        let tls = resolver::config(own.clone(), None, std::slice::from_ref(&authority))?;
        Ok(Arc::new(StoreIdentity { place: place(), own, authority, tls: Arc::new(tls), audit }))
    }

    /// The connectors to the other servers.
    pub fn encrypted(&self) -> Result<Encrypted> {
        self.own.encrypted(&self.authority)
    }

    /// Renews the certificate at the name server `host:port` if it is due. Returns whether it did.
    pub async fn renew(&self, names: &str) -> Result<bool> {
        let Some(identity) = self.place.find()? else { return Ok(false) };
        if !identity.is_due(SystemTime::now())? {
            return Ok(false);
        }
        let request = RenewReq { request: identity.key.request()?.into() };
        let mut auth = channel::auth(names, &self.encrypted()?.names).await?;
        let renewed = answer(ANSWER, auth.renew(request)).await?;
        self.place.renew(&renewed.certificate.to_vec().into())?;
        Ok(true)
    }
}

impl Authenticator for StoreIdentity {
    fn tls(&self) -> Arc<ServerConfig> {
        self.tls.clone()
    }

    fn audit(&self) -> &Audit {
        &self.audit
    }

    fn know(&self, chain: &[CertificateDer<'_>], _: Option<[u8; 32]>) -> Result<Arc<Peer>> {
        let text = "the connection has no client certificate";
        let certificate = chain.first().ok_or_else(|| FsError::new(Code::NotPermitted, text))?;
        let name = subject_of(certificate)?.0;
        Ok(Arc::new(match Kind::of(certificate) {
            Kind::NameServer => Peer::name_server(),
            Kind::Store => Peer::store(name, Pin::of(certificate)),
            Kind::Client => Peer::client(name),
        }))
    }
}

/// Joins `data` to a cluster as a file store. Returns the message for the user.
pub fn join(data: &Path, invitation: &Invitation) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| crate::storage::disk::failed("start", &e))?;
    let folder = DataDir::open(data)?;
    let place = IdentityDir::new(folder.security());
    if folder.is_secured()? && place.find().ok().flatten().is_none() && folder.security().exists() {
        let text = format!("{} belongs to a name server: use another directory", data.display());
        return Err(FsError::new(Code::Exists, text));
    }
    let name = runtime.block_on(get(&place, invitation))?;
    folder.set_secured()?;
    let (names, data) = (&invitation.server, data.display());
    Ok(format!(
        "joined as {name}; start with: dfs-server --role store --data {data} --name-server {names} --listen HOST:PORT\n"
    ))
}

async fn get(place: &IdentityDir, invitation: &Invitation) -> Result<String> {
    let key = place.key()?;
    let (secret, request) = (invitation.secret.0.to_vec().into(), key.request()?.into());
    let request = JoinReq { secret, request, store: true };
    let mut auth = channel::invited(invitation).await?;
    let joined = answer(ANSWER, auth.join(request)).await?;
    let (authority, certificate) = (joined.authority.to_vec(), joined.certificate.to_vec());
    let identity = Identity::new(SERVER_NAME, authority.into(), certificate.into(), key);
    // Checks that the key, the certificate and the CA are usable together.
    Connector::of(&identity)?;
    place.put(&identity)?;
    Ok(joined.name)
}
