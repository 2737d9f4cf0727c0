//! Client certificates from an external CA, as PEM files.

use crate::{Identity, Key, pem};
use dfs_core::Result;
use std::path::PathBuf;

/// The paths of the PEM files.
#[derive(Clone, Debug)]
pub struct Files {
    /// The client's certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Certificate authorities, one of which has signed the server's certificate.
    pub authority: PathBuf,
}

impl Files {
    /// Loads an identity for the server whose certificate carries `name`. Fails with `Invalid`.
    pub fn read(&self, name: &str) -> Result<Identity> {
        let mut chain = pem::certificates(&self.certificate)?;
        let mut authorities = pem::certificates(&self.authority)?;
        let key = Key::convert(&pem::private_key(&self.key)?);
        let key = key.map_err(|error| pem::invalid(&self.key, error.message))?;
        let identity = Identity::new(name, authorities.remove(0), chain.remove(0), key);
        Ok(Identity { intermediates: chain, other_authorities: authorities, ..identity })
    }
}
