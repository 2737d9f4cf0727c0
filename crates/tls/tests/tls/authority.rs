//! A test CA.

use dfs_tls::{Identity, Key, PROTOCOL, SERVER_NAME, provider};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_rustls::TlsAcceptor;

pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// A CA like a server's.
pub struct Authority {
    pub certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new() -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "dfs authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).unwrap().der().clone();
        let issuer = Issuer::from_ca_cert_der(&certificate, key).unwrap();
        Authority { certificate, issuer }
    }

    fn sign(
        &self,
        names: &[&str],
        key: &KeyPair,
        from: SystemTime,
        to: SystemTime,
    ) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        (params.not_before, params.not_after) = (from.into(), to.into());
        params.signed_by(key, &self.issuer).unwrap().der().clone()
    }

    /// A client identity with this key and validity period.
    pub fn identity(&self, key: Key, from: SystemTime, to: SystemTime) -> Identity {
        let pair = KeyPair::try_from(key.der()).unwrap();
        let certificate = self.sign(&[], &pair, from, to);
        Identity::new(SERVER_NAME, self.certificate.clone(), certificate, key)
    }

    /// A client identity that is currently valid.
    pub fn client(&self) -> Identity {
        let now = SystemTime::now();
        self.identity(Key::generate().unwrap(), now - DAY, now + DAY)
    }

    /// A server whose certificate expires at `until`. Its chain includes the CA `shown`.
    pub fn server(&self, until: SystemTime, shown: &Authority) -> TlsAcceptor {
        let key = KeyPair::generate().unwrap();
        let certificate = self.sign(&[SERVER_NAME], &key, until - 9 * DAY, until);
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap())
            .with_single_cert(vec![certificate, shown.certificate.clone()], key.into())
            .unwrap();
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Arc::new(config).into()
    }
}
