//! The client side of a TLS connection.

use crate::{BINDING, Identity, PROTOCOL, Pin, SERVER_NAME, STORE_NAME, provider};
use dfs_core::{Code, FsError, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// A TLS connection. After a flush, all written data has reached the underlying stream and the peer
/// can read it.
pub type Stream<S> = tokio_rustls::client::TlsStream<S>;

/// Opens TLS connections to one server.
#[derive(Clone)]
pub struct Connector(TlsConnector, ServerName<'static>);

impl Connector {
    /// Connects to a server with this identity, trusting only its CAs. An expired client
    /// certificate is not presented, so that the server can return a useful error.
    pub fn of(identity: &Identity) -> Result<Connector> {
        Connector::named(identity, &identity.name)
    }

    /// Like [`Connector::of`], for that server's file stores.
    pub fn to_store(identity: &Identity) -> Result<Connector> {
        Connector::named(identity, STORE_NAME)
    }

    /// Connects to other servers of the same CA whose certificates carry `name`. `own` supplies the
    /// current client certificate for each handshake.
    pub fn of_server(
        authority: &CertificateDer<'_>,
        own: Arc<dyn ResolvesClientCert>,
        name: &str,
    ) -> Result<Connector> {
        let config = builder()?.with_root_certificates(roots(authority).map_err(failed)?);
        Connector::new(config.with_client_cert_resolver(own), name)
    }

    /// Identifies the client certificate that a new connection would present.
    pub fn certificate(&self) -> Option<Pin> {
        let own = self.0.config().client_auth_cert_resolver.resolve(&[], &[])?;
        own.cert.first().map(Pin::of)
    }

    fn named(identity: &Identity, name: &str) -> Result<Connector> {
        let config = builder()?.with_root_certificates(roots_of(identity)?);
        let mut chain = vec![identity.certificate.clone()];
        chain.extend_from_slice(&identity.intermediates);
        let key = PrivateKeyDer::Pkcs8(identity.key.der().clone_key());
        let known = config.clone().with_client_auth_cert(chain, key);
        let known = known.map_err(failed)?;
        let config = match identity.is_expired(SystemTime::now())? {
            true => config.with_no_client_auth(),
            false => known,
        };
        Connector::new(config, name)
    }

    /// Connects without a client certificate to the server whose CA an invitation pins.
    pub fn invited(pin: Pin) -> Result<Connector> {
        let config = builder()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinVerifier(Some(pin))));
        Connector::new(config.with_no_client_auth(), SERVER_NAME)
    }

    /// Connects without verifying the server. The caller must authenticate it by other means, tied
    /// to the connection with [`binding`].
    pub fn unverified() -> Result<Connector> {
        Connector::anonymous(SERVER_NAME)
    }

    /// Requests the certificate for `name` without verifying it, and presents none.
    pub(crate) fn anonymous(name: &str) -> Result<Connector> {
        let config =
            builder()?.dangerous().with_custom_certificate_verifier(Arc::new(PinVerifier(None)));
        Connector::new(config.with_no_client_auth(), name)
    }

    fn new(mut config: ClientConfig, name: &str) -> Result<Connector> {
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        let name = ServerName::try_from(name.to_owned()).map_err(failed)?;
        Ok(Connector(Arc::new(config).into(), name))
    }

    /// Performs the handshake. Fails with `PermissionDenied` if the peer is not the expected
    /// server.
    pub async fn connect<S>(&self, stream: S) -> io::Result<Stream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.0.connect(self.1.clone(), stream).await.map_err(describe_handshake_error)
    }
}

fn builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(failed)
}

fn roots(authority: &CertificateDer<'_>) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone().into_owned())?;
    Ok(roots)
}

/// The CAs that an identity trusts.
fn roots_of(identity: &Identity) -> Result<RootCertStore> {
    // A bundle may contain certificates that cannot be used.
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(identity.other_authorities.iter().cloned());
    match roots.add(identity.authority.clone()) {
        Err(error) if roots.is_empty() => Err(failed(error)),
        _ => Ok(roots),
    }
}

/// Whether [`Connector::of`] would accept a server with this certificate chain.
pub(crate) fn trusts(identity: &Identity, chain: &[CertificateDer<'_>]) -> bool {
    let verify = || {
        let (certificate, intermediates) = chain.split_first()?;
        let name = ServerName::try_from(identity.name.as_str()).ok()?;
        let roots = roots_of(identity).ok()?.into();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots, provider()).build().ok()?;
        verifier.verify_server_cert(certificate, intermediates, &name, &[], UnixTime::now()).ok()
    };
    verify().is_some()
}

fn failed(error: impl Display) -> FsError {
    FsError::new(Code::Invalid, format!("certificates: {error}"))
}

/// Translates a handshake error for users who do not know TLS.
fn describe_handshake_error(error: io::Error) -> io::Error {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    use CertificateError::{NotValidForName, NotValidForNameContext};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let (kind, text) = match cause {
        Some(rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        )) => {
            (io::ErrorKind::Other, "its certificate is expired or not yet valid: check both clocks")
        }
        Some(rustls::Error::InvalidCertificate(NotValidForNameContext { presented, .. })) if matches!(&presented[..], [name] if name.contains(&format!("\"{STORE_NAME}\""))) => {
            (io::ErrorKind::PermissionDenied, "it is a file store, not a name server")
        }
        Some(rustls::Error::InvalidCertificate(
            NotValidForName | NotValidForNameContext { .. },
        )) => (io::ErrorKind::PermissionDenied, "its certificate is for another host"),
        Some(rustls::Error::InvalidCertificate(_)) => (
            io::ErrorKind::PermissionDenied,
            "it is not the server that invited you (untrusted CA): ask for a new invitation",
        ),
        Some(rustls::Error::InvalidMessage(_)) => (
            io::ErrorKind::PermissionDenied,
            "it does not use TLS, so it is not the server that invited you",
        ),
        _ => return error,
    };
    io::Error::new(kind, text)
}

/// The channel binding: equal at both ends and unique to this connection.
pub fn binding<S>(stream: &Stream<S>) -> Result<[u8; 32]> {
    stream.get_ref().1.export_keying_material([0; 32], BINDING, None).map_err(failed)
}

/// Trusts server certificates signed by the pinned CA. Without a pin, it trusts any server that
/// holds the key of its certificate.
#[derive(Debug)]
struct PinVerifier(Option<Pin>);

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(pin) = self.0 else { return Ok(ServerCertVerified::assertion()) };
        let authority = chain.iter().find(|certificate| Pin::of(certificate) == pin);
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
        WebPkiServerVerifier::builder_with_provider(roots(authority)?.into(), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(certificate, &[], name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
