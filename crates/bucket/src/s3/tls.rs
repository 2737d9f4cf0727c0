//! The certificates that are trusted for `https://` endpoints.

use super::invalid;
use dfs_core::Result;
use dfs_tls::verifier::{Host, Trust, Verifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::sync::Arc;

pub(super) type Certificates = Vec<CertificateDer<'static>>;

/// The CA certificates of the system. A minimal container has none.
pub(super) fn system_certificates() -> Certificates {
    rustls_native_certs::load_native_certs().certs
}

/// Reads the file that `AWS_CA_BUNDLE` names.
pub(super) fn read_bundle(path: &Path) -> Result<Certificates> {
    let unreadable = |why: &dyn ToString| {
        invalid(format!("cannot read AWS_CA_BUNDLE {}: {}", path.display(), why.to_string()))
    };
    let text = std::fs::read(path).map_err(|error| unreadable(&error))?;
    match CertificateDer::pem_slice_iter(&text).collect::<std::result::Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(unreadable(&"it has no certificate in PEM format")),
        found => found.map_err(|error| unreadable(&error)),
    }
}

/// Accepts a server whose certificate is among `roots` or is issued by one of them, is valid now,
/// and names the host. With `None`, it accepts every server.
pub(super) fn config(roots: Option<Certificates>) -> Result<ClientConfig> {
    let provider = Arc::new(default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(invalid)?;
    let verifier = match roots {
        Some(roots) if roots.is_empty() => {
            return Ok(builder
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth());
        }
        Some(roots) => {
            let trust = Trust::new(roots, Vec::new(), provider)
                .map_err(|error| invalid(format!("cannot use the CA certificates: {error}")))?;
            Verifier { trust: Some(trust), host: Host::Requested, algorithms }
        }
        None => Verifier { trust: None, host: Host::Any, algorithms },
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}
