//! TLS to PostgreSQL, configured by the same parameters and default files as in libpq.
//!
//! The files are read for each connection, so renewed certificates take effect without a restart.

mod connector;

use super::address::{Address, Endpoint, invalid};
use connector::Connector;
use dfs_core::{Code, FsError, Result};
use dfs_tls::verifier::{Host, Trust, Verifier};
use rustls::ClientConfig;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_postgres::config::SslMode;

/// Where distributions keep the CA certificates that `sslrootcert=system` means.
const SYSTEM_ROOTS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The values of `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Mode {
    /// The mode of a connection string. Fails with `Invalid`.
    pub(super) fn of(address: &Address) -> Result<Mode> {
        let trusts_system = address.get("sslrootcert") == Some("system");
        match address.get("sslmode") {
            None | Some("verify-full") if trusts_system => Ok(Mode::VerifyFull),
            _ if trusts_system => Err(invalid("sslrootcert=system requires sslmode=verify-full")),
            Some("disable") => Ok(Mode::Disable),
            Some("allow") => Ok(Mode::Allow),
            None | Some("prefer") => Ok(Mode::Prefer),
            Some("require") => Ok(Mode::Require),
            Some("verify-ca") => Ok(Mode::VerifyCa),
            Some("verify-full") => Ok(Mode::VerifyFull),
            Some(_) => Err(invalid(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full",
            )),
        }
    }

    /// The driver modes to try, in order, for as long as the server rejects them.
    pub(super) fn attempts(self, endpoint: &Endpoint) -> &'static [SslMode] {
        match self {
            _ if endpoint.is_unix() => &[SslMode::Disable],
            Mode::Disable => &[SslMode::Disable],
            Mode::Allow => &[SslMode::Disable, SslMode::Require],
            Mode::Prefer => &[SslMode::Prefer, SslMode::Disable],
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => &[SslMode::Require],
        }
    }
}

/// Loads the certificates that a connection in `mode` needs. Fails with `Invalid`.
pub(super) fn connector(address: &Address, endpoint: &Endpoint, mode: Mode) -> Result<Connector> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Verifier {
        trust: trust(address, mode, &provider)?,
        host: if mode == Mode::VerifyFull { Host::Named(endpoint.host.clone()) } else { Host::Any },
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| FsError::new(Code::Invalid, format!("cannot set up TLS: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match client_identity(address, &provider)? {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    config.enable_sni = address.get("sslsni") != Some("0");
    Ok(Connector::new(config, &endpoint.host))
}

/// The file that a parameter names, or else its default in `~/.postgresql` if that exists.
fn file(address: &Address, key: &str, default: &str) -> Option<PathBuf> {
    let default = || Some(std::env::home_dir()?.join(".postgresql").join(default));
    address.get(key).map(PathBuf::from).or_else(|| default().filter(|path| path.exists()))
}

fn unusable(key: &str, path: &Path, cause: impl Display) -> FsError {
    FsError::new(Code::Invalid, format!("cannot use {key} {}: {cause}", path.display()))
}

fn read_all<T: PemObject>(key: &str, path: &Path) -> Result<Vec<T>> {
    dfs_tls::pem_file::read_all(path).map_err(|error| unusable(key, path, error))
}

/// As in libpq, the issuer is verified in every mode if there is a file of root certificates.
fn trust(address: &Address, mode: Mode, provider: &Arc<CryptoProvider>) -> Result<Option<Trust>> {
    let path = match address.get("sslrootcert") {
        Some("system") => std::env::var_os("SSL_CERT_FILE")
            .map(PathBuf::from)
            .or_else(|| SYSTEM_ROOTS.iter().map(PathBuf::from).find(|path| path.exists())),
        _ => file(address, "sslrootcert", "root.crt"),
    };
    let path = match path {
        Some(path) if mode >= Mode::VerifyCa || path.exists() => path,
        None if mode >= Mode::VerifyCa => {
            let text = "no root certificates to verify the server with: set sslrootcert to a \
                        file or to 'system', or create ~/.postgresql/root.crt";
            return Err(FsError::new(Code::Invalid, text));
        }
        _ => return Ok(None),
    };
    let revoked = file(address, "sslcrl", "root.crl").map(|path| read_all("sslcrl", &path));
    let revoked = revoked.transpose()?.unwrap_or_default();
    let trust = Trust::new(read_all("sslrootcert", &path)?, revoked, provider.clone());
    trust.map(Some).map_err(|error| unusable("sslrootcert", &path, error))
}

fn client_identity(address: &Address, provider: &CryptoProvider) -> Result<Option<CertifiedKey>> {
    let Some(certificate) = file(address, "sslcert", "postgresql.crt") else { return Ok(None) };
    let chain = read_all("sslcert", &certificate)?;
    let path = file(address, "sslkey", "postgresql.key")
        .ok_or_else(|| unusable("sslcert", &certificate, "sslkey is not set"))?;
    let status = std::fs::metadata(&path).map_err(|error| unusable("sslkey", &path, error))?;
    // The group may read a key that root owns.
    if status.mode() & if status.uid() == 0 { 0o037 } else { 0o077 } != 0 {
        return Err(unusable("sslkey", &path, "other users have access to it (use chmod 600)"));
    }
    let key = dfs_tls::pem_file::read_first::<PrivateKeyDer>(&path).map_err(|cause| {
        let cause = format!("it is not a readable, unencrypted PEM key: {cause}");
        unusable("sslkey", &path, cause)
    })?;
    let key = provider.key_provider.load_private_key(key);
    Ok(Some(CertifiedKey::new(chain, key.map_err(|error| unusable("sslkey", &path, error))?)))
}
