//! Server TLS configuration. Certificates are reissued or reloaded automatically.

use super::authority::CertificateAuthority;
use super::channel::Encrypted;
use super::tls_files;
use crate::timers::timers;
use dfs_core::{Code, FsError, Result};
use dfs_tls::{Connector, IdentityDir, SERVER_NAME, STORE_NAME};
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig, SignatureScheme};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The lifetime of a self-issued server certificate. It is reissued after half of that.
const LASTS: Duration = Duration::from_secs(30 * 24 * 3600);

/// A certificate with its key, and the time to refresh it.
type CachedCertificate = (Arc<CertifiedKey>, SystemTime);

/// A server's current certificate, refreshed on use.
pub struct CurrentCertificate {
    made: Mutex<CachedCertificate>,
    make: Box<dyn Fn() -> Result<CachedCertificate> + Send + Sync>,
}

impl CurrentCertificate {
    fn new(
        make: impl Fn() -> Result<CachedCertificate> + Send + Sync + 'static,
    ) -> Result<CurrentCertificate> {
        Ok(CurrentCertificate { made: Mutex::new(make()?), make: Box::new(make) })
    }

    /// A certificate for `names`, issued by this server's own CA.
    pub fn of_authority(
        authority: &Arc<CertificateAuthority>,
        names: Vec<String>,
    ) -> Result<Arc<CurrentCertificate>> {
        let authority = authority.clone();
        CurrentCertificate::new(move || certified(&authority, &names)).map(Arc::new)
    }

    /// A file store's certificate, reloaded from disk to pick up renewals.
    pub fn of_store(place: IdentityDir) -> Result<Arc<CurrentCertificate>> {
        let read = move || {
            let text = "the certificate of this file store is missing: run `dfs-server join`";
            let found = place.find()?.ok_or_else(|| FsError::new(Code::NotFound, text))?;
            let chain = vec![found.certificate, found.authority];
            let key = PrivateKeyDer::Pkcs8(found.key.der().clone_key());
            let key = CertifiedKey::from_der(chain, key, &dfs_tls::provider()).map_err(failed)?;
            Ok((Arc::new(key), SystemTime::now() + timers().certificates()))
        };
        CurrentCertificate::new(read).map(Arc::new)
    }

    /// The connectors to other servers of this CA, using this certificate.
    pub fn encrypted(self: &Arc<Self>, authority: &CertificateDer<'_>) -> Result<Encrypted> {
        let to = |name| Connector::of_server(authority, self.clone(), name);
        Ok(Encrypted { names: to(SERVER_NAME)?, stores: to(STORE_NAME)? })
    }

    fn get(&self) -> Arc<CertifiedKey> {
        let mut made = self.made.lock();
        let now = SystemTime::now();
        if now > made.1 {
            match (self.make)() {
                Ok(new) => *made = new,
                Err(error) => {
                    tracing::error!(%error, "cannot renew the server's certificate");
                    made.1 = now + timers().certificates();
                }
            }
        }
        made.0.clone()
    }
}

impl fmt::Debug for CurrentCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Present")
    }
}

impl ResolvesClientCert for CurrentCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct Resolver {
    own: Arc<CurrentCertificate>,
    tls_files: Option<CurrentCertificate>,
}

impl Resolver {
    /// Uses the server's own certificate and, optionally, an external one with its key.
    fn new(
        own: Arc<CurrentCertificate>,
        tls_files: Option<(PathBuf, PathBuf)>,
    ) -> Result<Resolver> {
        let read = |(certificate, key): (PathBuf, PathBuf)| {
            CurrentCertificate::new(move || {
                Ok((
                    Arc::new(tls_files::read(&certificate, &key)?),
                    SystemTime::now() + timers().certificates(),
                ))
            })
        };
        Ok(Resolver { own, tls_files: tls_files.map(read).transpose()? })
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Invited clients request these fixed names; all others request the host name.
        let is_invited = [Some(SERVER_NAME), Some(STORE_NAME)].contains(&hello.server_name());
        Some(match &self.tls_files {
            Some(tls_files) if !is_invited => tls_files.get(),
            _ => self.own.get(),
        })
    }
}

fn failed(error: impl fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("TLS: {error}"))
}

fn certified(authority: &CertificateAuthority, names: &[String]) -> Result<CachedCertificate> {
    let now = SystemTime::now();
    let (certificate, key) = authority.certify_server(now + LASTS, names)?;
    let chain = vec![certificate, authority.certificate().clone()];
    let key = CertifiedKey::from_der(chain, PrivateKeyDer::Pkcs8(key), &dfs_tls::provider());
    Ok((Arc::new(key.map_err(failed)?), now + LASTS / 2))
}

/// The TLS configuration for gRPC, with the server's own certificate and optionally an external
/// one. Client certificates must be signed by one of `authorities`. A client without one may
/// connect, in order to redeem an invitation.
pub fn config(
    own: Arc<CurrentCertificate>,
    tls_files: Option<(PathBuf, PathBuf)>,
    authorities: &[CertificateDer<'static>],
) -> Result<ServerConfig> {
    let mut roots = RootCertStore::empty();
    for root in authorities {
        roots.add(root.clone()).map_err(failed)?;
    }
    let provider = dfs_tls::provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(failed)?;
    let resolver = Resolver::new(own, tls_files)?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![dfs_tls::PROTOCOL.to_vec()];
    Ok(config)
}

/// The TLS configuration for HTTPS under these host names, without client certificates.
pub fn for_browsers(
    authority: &Arc<CertificateAuthority>,
    tls_files: Option<(PathBuf, PathBuf)>,
    names: Vec<String>,
) -> Result<ServerConfig> {
    let resolver = Resolver::new(CurrentCertificate::of_authority(authority, names)?, tls_files)?;
    let mut config = ServerConfig::builder_with_provider(dfs_tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

#[test]
fn certificate_is_refreshed_when_due_and_kept_on_failure() {
    let directory = tempfile::tempdir().unwrap();
    CertificateAuthority::make(directory.path()).unwrap();
    let authority = CertificateAuthority::open(directory.path()).unwrap();
    let (answers, asked) = std::sync::mpsc::channel();
    let later = SystemTime::now() + LASTS;
    for until in [Some(SystemTime::UNIX_EPOCH), Some(SystemTime::UNIX_EPOCH), None, Some(later)] {
        let made = until.map(|until| (certified(&authority, &[]).unwrap().0, until));
        answers.send(made.ok_or_else(|| failed("no more"))).unwrap();
    }
    let asked = Mutex::new(asked);
    let present = CurrentCertificate::new(move || asked.lock().try_recv().unwrap()).unwrap();
    let (second, kept, same) = (present.get(), present.get(), present.get());
    assert!(Arc::ptr_eq(&second, &kept) && Arc::ptr_eq(&kept, &same), "the retry is delayed");
}
