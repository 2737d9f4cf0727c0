//! The certificate authority (CA) of a data directory. It signs server and client certificates.
//!
//! ```text
//! security/authority.key   its private key (PKCS #8, DER)
//! security/authority.crt   its certificate (X.509, DER), whose SHA-256 every invitation contains
//! ```

use crate::storage::disk;
use dfs_core::{Code, FsError, Result};
use dfs_tls::{SERVER_NAME, STORE_NAME, Seal};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};
use x509_parser::extensions::GeneralName;

/// The file of the CA's private key. Anyone who has it can issue certificates.
pub const KEY: &str = "authority.key";
const CERTIFICATE: &str = "authority.crt";
/// The lifetime of the CA certificate, long enough never to expire in practice.
pub const LASTS: Duration = Duration::from_secs(50 * 365 * 24 * 3600);
/// Certificates are backdated by up to this much to tolerate clock skew.
const SKEW: Duration = Duration::from_secs(24 * 3600);

/// The CA's certificate and signing key.
pub struct CertificateAuthority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// The role that a certificate is issued for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An invited client.
    Client,
    /// A file store.
    Store,
    /// The name server itself.
    NameServer,
}

impl Kind {
    /// The subject alternative names that peers verify.
    pub fn names(self) -> Vec<String> {
        let names: &[&str] = match self {
            Kind::Client => &[],
            Kind::Store => &[STORE_NAME],
            // It may have a file store, too.
            Kind::NameServer => &[SERVER_NAME, STORE_NAME],
        };
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// The role of a certificate that this CA has signed.
    pub fn of(certificate: &CertificateDer<'_>) -> Kind {
        let is_for = |wanted: &str| {
            let parsed = x509_parser::parse_x509_certificate(certificate);
            let (_, parsed) = parsed.ok()?;
            let names = parsed.subject_alternative_name().ok()??;
            let wanted = GeneralName::DNSName(wanted);
            Some(names.value.general_names.contains(&wanted))
        };
        match (is_for(SERVER_NAME), is_for(STORE_NAME)) {
            (Some(true), _) => Kind::NameServer,
            (_, Some(true)) => Kind::Store,
            _ => Kind::Client,
        }
    }
}

/// The public key that a client wants certified.
pub struct Key(rcgen::PublicKey);

impl Key {
    /// The encoded public key, which identifies it.
    pub fn spki(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

fn failed(error: rcgen::Error) -> FsError {
    FsError::new(Code::Io, format!("certificates: {error}"))
}

impl CertificateAuthority {
    /// Creates a CA in a directory. Fails if the directory already has one.
    pub fn make(directory: &Path) -> Result<()> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = named("dfs authority", SystemTime::now() + LASTS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key).map_err(failed)?;
        CertificateAuthority::install(directory, key.serialized_der(), certificate.der())
    }

    /// Writes the files of a CA into a directory that has none.
    pub(super) fn install(directory: &Path, key: &[u8], certificate: &[u8]) -> Result<()> {
        write(&directory.join(KEY), key)?;
        write(&directory.join(CERTIFICATE), certificate)?;
        disk::sync_directory(directory)
    }

    /// Its private key, for a name server that joins.
    pub(super) fn key(&self) -> Vec<u8> {
        self.issuer.key().serialized_der().to_vec()
    }

    /// Loads the CA of a directory.
    pub fn open(directory: &Path) -> Result<CertificateAuthority> {
        let read = |name: &str| {
            let path = directory.join(name);
            fs::read(&path).map_err(|e| disk::failed(format!("read {}", path.display()), &e))
        };
        let certificate = CertificateDer::from(read(CERTIFICATE)?);
        let key = PrivatePkcs8KeyDer::from(read(KEY)?);
        let key = KeyPair::try_from(&key).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(failed)?;
        Ok(CertificateAuthority { certificate, issuer })
    }

    /// Its certificate.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Issues a certificate for the key of a client or a file store.
    pub fn certify(
        &self,
        name: &str,
        kind: Kind,
        key: &Key,
        until: SystemTime,
    ) -> Result<CertificateDer<'static>> {
        let params = params(name, &kind.names(), until)?;
        let certificate = params.signed_by(&key.0, &self.issuer).map_err(failed)?;
        Ok(certificate.der().clone())
    }

    /// Generates a key and a certificate for the server itself, valid for these names and
    /// addresses.
    pub fn certify_server(
        &self,
        until: SystemTime,
        names: &[String],
    ) -> Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>)> {
        let key = KeyPair::generate().map_err(failed)?;
        let params = params("dfs-server", names, until)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok((certificate.der().clone(), PrivatePkcs8KeyDer::from(key.serialize_der())))
    }

    /// A signer keyed with the CA's private key, from which further keys are derived.
    pub fn seal(&self) -> Seal {
        Seal::new(self.issuer.key().serialized_der())
    }
}

/// Certificate parameters with the common name `name` and, for a server, its alternative names.
fn params(name: &str, names: &[String], until: SystemTime) -> Result<CertificateParams> {
    let mut params = named(name, until)?;
    params.subject_alt_names = CertificateParams::new(names).map_err(failed)?.subject_alt_names;
    // Strict verifiers demand the key identifiers (RFC 5280, 4.2.1.1 and 4.2.1.2).
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !names.is_empty() {
        // Servers call each other.
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(params)
}

/// The public key of a signing request, after verifying its signature. All other fields are
/// ignored.
pub fn key_of(request: &[u8]) -> Result<Key> {
    let request = CertificateSigningRequestParams::from_der(&request.into());
    let refused = |e| FsError::new(Code::Invalid, format!("bad certificate signing request: {e}"));
    Ok(Key(request.map_err(refused)?.public_key))
}

/// The name in a verified certificate, and its expiry in seconds since 1970. Of several common names
/// the last one is the most specific (`CN=Users, CN=alice`).
pub fn subject_of(certificate: &CertificateDer<'_>) -> Result<(String, u64)> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let subject = parsed.ok().and_then(|(_, certificate)| {
        let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
        let until = certificate.validity().not_after.timestamp();
        Some((name.to_owned(), until.try_into().ok()?))
    });
    subject.ok_or_else(|| FsError::new(Code::NotPermitted, "the certificate has no common name"))
}

/// The SHA-256 of a certificate's public key, as of [`Key::spki`].
pub(super) fn key_digest_of(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(dfs_tls::digest(&parsed.public_key().subject_public_key.data))
}

/// The expiry of a certificate in seconds since 1970.
pub(super) fn expiry_of(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    parsed.validity().not_after.timestamp().try_into().ok()
}

fn named(name: &str, until: SystemTime) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::new()).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    // Backdate by at most a tenth of the lifetime, because clients renew by the elapsed fraction.
    let lasts = until.duration_since(now).unwrap_or_default();
    params.not_before = (now - SKEW.min(lasts / 10)).into();
    params.not_after = until.into();
    Ok(params)
}

/// Creates and syncs a new file with mode 0600.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.map_err(|e| disk::failed(format!("write {}", path.display()), &e))
}

#[test]
fn certificate_identifies_its_role() {
    let directory = tempfile::tempdir().unwrap();
    CertificateAuthority::make(directory.path()).unwrap();
    let authority = CertificateAuthority::open(directory.path()).unwrap();
    let request = dfs_tls::Key::generate().unwrap().request().unwrap();
    let (key, until) = (key_of(&request).unwrap(), SystemTime::now() + SKEW);
    for kind in [Kind::Client, Kind::Store] {
        // The common name does not determine the role.
        let certificate = authority.certify("dfs-server", kind, &key, until).unwrap();
        assert_eq!(Kind::of(&certificate), kind);
    }
    let of_server = |names: &[String]| Kind::of(&authority.certify_server(until, names).unwrap().0);
    assert_eq!(of_server(&Kind::NameServer.names()), Kind::NameServer);
    assert_eq!(of_server(&["nas".into()]), Kind::Client, "one for browsers");
    assert_eq!(Kind::of(authority.certificate()), Kind::Client);
}
