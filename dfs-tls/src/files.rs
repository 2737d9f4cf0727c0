//! Certificates that another authority gave to a client, as PEM files.

use crate::{Identity, Key, pem_file};
use dfs_core::{Code, FsError, Result};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// Where they are.
#[derive(Clone, Debug)]
pub struct Files {
    /// The client's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authority that has signed the server's certificate.
    pub authority: PathBuf,
}

impl Files {
    /// Who one is with them to a server whose certificate has this name. Fails with `Invalid`.
    pub fn read(&self, name: &str) -> Result<Identity> {
        let certificate =
            |path: &Path| pem_file::read_first::<CertificateDer>(path).map_err(|e| failed(path, e));
        let key = pem_file::read_first::<PrivatePkcs8KeyDer>(&self.key).map_err(|error| {
            let hint = "`openssl pkcs8 -topk8 -nodes -in KEY` makes the right kind of it";
            failed(&self.key, format_args!("{error}; {hint}"))
        })?;
        Ok(Identity {
            name: name.into(),
            authority: certificate(&self.authority)?,
            certificate: certificate(&self.certificate)?,
            key: Key::from_der(key.secret_pkcs8_der().to_vec())?,
        })
    }
}

fn failed(path: &Path, error: impl Display) -> FsError {
    FsError::new(Code::Invalid, format!("{}: {error}", path.display()))
}
