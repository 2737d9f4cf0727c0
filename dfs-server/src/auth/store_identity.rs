//! The credentials of a file store in a cluster with authentication enabled, and how it
//! authenticates its peers.
//!
//! Its `security/` directory has the same files as a client identity (`dfs-tls`).

use super::authority::{Kind, subject_of};
use super::channel::{self, Encrypted};
use super::resolver::{self, CurrentCertificate};
use super::{Audit, Authenticator, LocalUser, Peer};
use crate::storage::datadir::DataDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::RenewReq;
use dfs_tls::{IdentityDir, Pin};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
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
                dfs_core::text::quote_path(data.path())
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

    fn know_local(&self, _: LocalUser) -> Result<Arc<Peer>> {
        fail!(NotPermitted, "a file store serves local users only through the name server")
    }
}
