//! Checks the certificates and keys of a name server without using them.

use super::authority::{self, CertificateAuthority, Kind};
use super::tls_files::{self, ClientCaVerifier, TlsFiles};
use super::tokens;
use crate::storage::disk;
use dfs_core::Result;
use rustix::fs::Access;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The lifetime of the certificate with which the CA is tested.
const TRIAL_LIFETIME: Duration = Duration::from_secs(3600);

/// Fails if a file is unreadable, or a key does not belong to its certificate. `directory` has the
/// CA, unless that is yet to be created.
pub(crate) fn check(directory: Option<&Path>, files: &TlsFiles) -> Result<()> {
    ClientCaVerifier::of(files.roots()?)?;
    if let Some((certificate, key)) = &files.server {
        tls_files::read(certificate, key)?;
    }
    let Some(directory) = directory else { return Ok(()) };
    // A leader records its address there.
    rustix::fs::access(directory, Access::WRITE_OK)
        .map_err(|e| disk::failed(format!("write to {}", directory.display()), &e.into()))?;
    tokens::stored(directory)?;
    let authority = CertificateAuthority::open(directory)?;
    let until = SystemTime::now() + TRIAL_LIFETIME;
    let (trial, _) = authority.certify_server(until, &Kind::NameServer.names())?;
    let verifier = ClientCaVerifier::of(vec![authority.certificate().clone()])?;
    require!(
        verifier.is_some_and(|verifier| verifier.verifies(&[trial])),
        Invalid,
        "{} is not the key of the CA certificate next to it: restore both from one copy",
        directory.join(authority::KEY).display()
    );
    Ok(())
}

/// A warning if `--tls-cert` has expired. That stops no start, because invited clients and other
/// servers do not use it.
pub(crate) fn expiry_warning(files: &TlsFiles) -> Option<String> {
    let (path, _) = files.server.as_ref()?;
    let until = authority::expiry_of(dfs_tls::pem::certificates(path).ok()?.first()?)?;
    (until < super::now()).then(|| format!("--tls-cert {} has expired", path.display()))
}

#[test]
fn key_of_another_authority_is_refused() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for directory in [&own, &other] {
        CertificateAuthority::make(directory.path()).unwrap();
    }
    assert_eq!(check(Some(own.path()), &TlsFiles::default()), Ok(()));
    std::fs::copy(other.path().join(authority::KEY), own.path().join(authority::KEY)).unwrap();
    let error = check(Some(own.path()), &TlsFiles::default()).unwrap_err();
    assert!(error.message.contains("is not the key of the CA"), "{error}");
}
