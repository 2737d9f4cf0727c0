//! Certificates from an external CA: a server certificate for clients that trust that CA, and the
//! CAs of client certificates. All files are PEM.

use dfs_core::{Code, FsError, Result};
use dfs_tls::pem::{certificates, private_key};
use dfs_tls::provider;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The certificate files named on the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate followed by its intermediates, and its private key.
    pub server: Option<(PathBuf, PathBuf)>,
    /// The CAs that are trusted to identify clients.
    pub clients: Option<PathBuf>,
}

impl TlsFiles {
    /// Reads the client CAs.
    pub fn roots(&self) -> Result<Vec<CertificateDer<'static>>> {
        self.clients.as_deref().map_or(Ok(Vec::new()), certificates)
    }
}

/// Reads the certificate of the server.
pub fn read(certificate: &Path, key: &Path) -> Result<CertifiedKey> {
    let chain = certificates(certificate)?;
    let read = private_key(key)?;
    CertifiedKey::from_der(chain, read, &provider()).map_err(|error| failed(certificate, error))
}

/// Verifies client certificates against a set of CAs.
#[derive(Clone)]
pub struct ClientCaVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCaVerifier {
    /// A verifier for these roots; `None` if there are none.
    pub fn of(roots: Vec<CertificateDer<'static>>) -> Result<Option<ClientCaVerifier>> {
        if roots.is_empty() {
            return Ok(None);
        }
        let wrong =
            |error: &dyn fmt::Display| FsError::new(Code::Invalid, format!("--client-ca: {error}"));
        let mut store = RootCertStore::empty();
        for root in roots {
            store.add(root).map_err(|error| wrong(&error))?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), provider());
        Ok(Some(ClientCaVerifier(verifier.build().map_err(|error| wrong(&error))?)))
    }

    /// Whether the chain's first certificate is valid and signed by one of the CAs.
    pub fn verifies(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((certificate, between)) = chain.split_first() else { return false };
        self.0.verify_client_cert(certificate, between, UnixTime::now()).is_ok()
    }
}

fn failed(path: &Path, error: impl fmt::Display) -> FsError {
    FsError::new(Code::Invalid, format!("{}: {error}", path.display()))
}
