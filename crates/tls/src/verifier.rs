//! Verification of the certificates of other programs' servers: PostgreSQL and S3.
//!
//! rustls verifies chains. It rejects three common kinds of certificate that libpq and curl accept,
//! so they are handled here: a self-signed certificate that is its own root, an X.509 version 1
//! certificate, and a host name that is given only as the common name.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::net::IpAddr;
use std::sync::Arc;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate, X509Version};

/// The checks of a connection. The server must always prove that it has its private key.
#[derive(Debug)]
pub struct Verifier {
    /// `None`: any issuer is accepted.
    pub trust: Option<Trust>,
    /// The name that the certificate must have.
    pub host: Host,
    /// The accepted signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// The host name that a certificate must be valid for.
#[derive(Debug)]
pub enum Host {
    /// The name is not checked.
    Any,
    /// The name with which the connection was opened.
    Requested,
    /// This name, whatever the connection was opened with.
    Named(String),
}

/// Root certificates and revocation lists.
#[derive(Debug)]
pub struct Trust {
    roots: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
    checks_revocation: bool,
}

impl Trust {
    /// Fails if none of the roots is usable.
    pub fn new(
        roots: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Trust, VerifierBuilderError> {
        let (mut store, checks_revocation) = (RootCertStore::empty(), !revoked.is_empty());
        store.add_parsable_certificates(roots.iter().cloned());
        let builder = WebPkiServerVerifier::builder_with_provider(store.into(), provider);
        Ok(Trust { roots, chains: builder.with_crls(revoked).build()?, checks_revocation })
    }

    /// Whether the certificate is a root itself, or has version 1 and is signed by a root.
    fn accepts_directly(&self, der: &[u8], certificate: &X509Certificate, now: UnixTime) -> bool {
        let now = ASN1Time::from_timestamp(now.as_secs().cast_signed());
        let is_current =
            |it: &X509Certificate| now.as_ref().is_ok_and(|now| it.validity().is_valid_at(*now));
        let signature = &certificate.signature_algorithm.algorithm;
        let is_weak = [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(signature);
        let is_issuer = |root: X509Certificate| {
            root.subject() == certificate.issuer()
                && root.is_ca()
                && matches!(root.name_constraints(), Ok(None))
                && is_current(&root)
                && certificate.verify_signature(Some(root.public_key())).is_ok()
        };
        let is_legacy = certificate.version() == X509Version::V1 && !is_weak;
        let accepts =
            |root: &CertificateDer| **root == *der || is_legacy && parse(root).is_ok_and(is_issuer);
        !self.checks_revocation && is_current(certificate) && self.roots.iter().any(accepts)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let certificate = parse(der)?;
        if let Some(trust) = &self.trust
            && !trust.accepts_directly(der, &certificate, now)
        {
            match trust.chains.verify_server_cert(der, intermediates, name, ocsp, now) {
                Ok(_) => {}
                // rustls checks the name last, so the chain is valid.
                Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                }
                Err(error) => return Err(error),
            }
        }
        let host = match &self.host {
            Host::Any => None,
            Host::Requested => Some(name.to_str()),
            Host::Named(host) => Some(host.into()),
        };
        match host {
            Some(host) if !names_host(&certificate, &host) => {
                Err(Error::General(format!("the certificate is not valid for host name '{host}'")))
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(der)?;
        let key = &certificate.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|it| it.verify_signature(key, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(der)?;
        let key = certificate.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let parsed = x509_parser::parse_x509_certificate(der);
    parsed.map(|(_, certificate)| certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// As in libpq, the common name counts only if no alternative name is of the same kind as `host`.
fn names_host(certificate: &X509Certificate, host: &str) -> bool {
    let ip = host.parse().ok().map(|ip| match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    });
    let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
    let mut uses_common_name = true;
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) if matches_pattern(name, host) => return true,
            GeneralName::IPAddress(octets) if ip.as_deref() == Some(*octets) => return true,
            GeneralName::DNSName(_) => uses_common_name &= ip.is_some(),
            GeneralName::IPAddress(_) => uses_common_name &= ip.is_none(),
            _ => {}
        }
    }
    let common = certificate.subject().iter_common_name().next().and_then(|it| it.as_str().ok());
    uses_common_name && common.is_some_and(|name| matches_pattern(name, host))
}

/// A leading `*` stands for exactly one label.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && domain.eq_ignore_ascii_case(rest)
        }
        _ => pattern.eq_ignore_ascii_case(host),
    }
}
