//! Certificates that another authority gave to a client, as PEM files.

use crate::{Identity, Key, pem};
use dfs_core::Result;
use std::path::PathBuf;

/// Where they are.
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
    /// Who one is with them to a server whose certificate has this name. Fails with `Invalid`.
    pub fn read(&self, name: &str) -> Result<Identity> {
        let mut chain = pem::certificates(&self.certificate)?;
        let mut authorities = pem::certificates(&self.authority)?;
        let key = Key::convert(&pem::private_key(&self.key)?);
        let key = key.map_err(|error| pem::invalid(&self.key, error.message))?;
        let identity = Identity::new(name, authorities.remove(0), chain.remove(0), key);
        Ok(Identity { intermediates: chain, other_authorities: authorities, ..identity })
    }
}
