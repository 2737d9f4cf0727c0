//! PEM files, in the forms that certificate authorities and `openssl` write.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_core::{Code, FsError, Result};
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt::Display;
use std::path::Path;

/// The byte order mark of UTF-8, which some editors add.
const BOM: &[u8] = b"\xef\xbb\xbf";
/// Base64 digits on one line (RFC 7468).
const LINE_LEN: usize = 64;

/// All certificates in a file, in order; at least one. Fails with `Invalid`.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let certificates = decode(&read(path)?).map_err(|error| invalid(path, error))?;
    match certificates.is_empty() {
        true => Err(invalid(path, "the file contains no PEM certificate")),
        false => Ok(certificates),
    }
}

/// The first private key in a file: PKCS #8, SEC 1 or PKCS #1. Fails with `Invalid`.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    let text = read(path)?;
    let is_encrypted = || String::from_utf8_lossy(&text).contains("ENCRYPTED");
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        _ if is_encrypted() => {
            invalid(path, "the key is encrypted; `openssl pkey -in KEY -out NEW` decrypts it")
        }
        Error::NoItemsFound => invalid(path, "the file contains no PEM private key"),
        error => invalid(path, error),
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

fn read(path: &Path) -> Result<Vec<u8>> {
    let text = std::fs::read(path).map_err(|error| invalid(path, error))?;
    Ok(text.strip_prefix(BOM).unwrap_or(&text).to_vec())
}

pub(crate) fn invalid(path: &Path, error: impl Display) -> FsError {
    FsError::new(Code::Invalid, format!("{}: {error}", path.display()))
}
