//! Private keys of clients.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, ECDSA_P521_SHA512_ASN1_SIGNING,
    EcdsaKeyPair, RsaKeyPair,
};
use dfs_core::{Code, FsError, Result};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use std::fmt;

/// A private key. It never leaves this machine.
pub struct Key(PrivatePkcs8KeyDer<'static>);

impl Key {
    /// Generates a key.
    pub fn generate() -> Result<Key> {
        Ok(Key(KeyPair::generate().map_err(failed)?.serialize_der().into()))
    }

    /// Parses a PKCS #8 key. Fails with `Invalid`.
    pub fn from_der(der: Vec<u8>) -> Result<Key> {
        let key = Key(der.into());
        key.pair().map_err(|e| FsError::new(Code::Invalid, format!("bad private key: {e}")))?;
        Ok(key)
    }

    /// A key in PKCS #8 or in a traditional form (SEC 1, PKCS #1). Fails with `Invalid`.
    pub fn convert(key: &PrivateKeyDer<'_>) -> Result<Key> {
        let der = key.secret_der();
        let curves = [
            &ECDSA_P256_SHA256_ASN1_SIGNING,
            &ECDSA_P384_SHA384_ASN1_SIGNING,
            &ECDSA_P521_SHA512_ASN1_SIGNING,
        ];
        let from_sec1 = |curve| {
            let pair = EcdsaKeyPair::from_private_key_der(curve, der).ok()?;
            Some(pair.to_pkcs8v1().ok()?.as_ref().to_vec())
        };
        let from_pkcs1 = || Some(RsaKeyPair::from_der(der).ok()?.as_der().ok()?.as_ref().to_vec());
        let pkcs8 = match key {
            PrivateKeyDer::Sec1(_) => curves.into_iter().find_map(from_sec1),
            PrivateKeyDer::Pkcs1(_) => from_pkcs1(),
            _ => Some(der.to_vec()),
        };
        let text = "unsupported key: use RSA (2048 bits or more), P-256, P-384, P-521 or Ed25519";
        Key::from_der(pkcs8.ok_or_else(|| FsError::new(Code::Invalid, text))?)
    }

    /// PKCS #8, DER.
    pub fn der(&self) -> &PrivatePkcs8KeyDer<'static> {
        &self.0
    }

    /// A certificate signing request (PKCS #10, DER), which proves possession of the key.
    pub fn request(&self) -> Result<Vec<u8>> {
        let params = CertificateParams::new(Vec::new()).map_err(failed)?;
        let request = params.serialize_request(&self.pair().map_err(failed)?).map_err(failed)?;
        Ok(request.der().to_vec())
    }

    fn pair(&self) -> Result<KeyPair, rcgen::Error> {
        KeyPair::try_from(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

fn failed(error: rcgen::Error) -> FsError {
    FsError::new(Code::Io, format!("certificates: {error}"))
}
