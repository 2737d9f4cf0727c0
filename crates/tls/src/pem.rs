//! PEM files, in the forms that certificate authorities and `openssl` write.

use crate::pem_file;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_core::{Code, FsError, Result};
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt::Display;
use std::path::Path;

/// Base64 digits on one line (RFC 7468).
const LINE_LEN: usize = 64;

/// All certificates in a file, in order; at least one. Fails with `Invalid`.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    pem_file::read_all(path).map_err(|error| invalid(path, error))
}

/// The first private key in a file: PKCS #8, SEC 1 or PKCS #1. Fails with `Invalid`.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    pem_file::read_first(path).map_err(|error| {
        let file = std::fs::read(path).unwrap_or_default();
        match dfs_core::text::normalize_lossy(&file).contains("ENCRYPTED") {
            true => {
                invalid(path, "the key is encrypted; `openssl pkey -in KEY -out NEW` decrypts it")
            }
            false => invalid(path, error),
        }
    })
}

pub(crate) fn decode(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(text).collect()
}

pub(crate) fn encode(certificates: &[CertificateDer<'_>]) -> Vec<u8> {
    let mut text = Vec::new();
    for certificate in certificates {
        text.extend(b"-----BEGIN CERTIFICATE-----\n");
        for line in BASE64_STANDARD.encode(certificate).as_bytes().chunks(LINE_LEN) {
            text.extend(line);
            text.push(b'\n');
        }
        text.extend(b"-----END CERTIFICATE-----\n");
    }
    text
}

pub(crate) fn invalid(path: &Path, error: impl Display) -> FsError {
    FsError::new(Code::Invalid, format!("{}: {error}", path.display()))
}
