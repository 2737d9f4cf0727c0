//! Which connection a token is for.

/// Bytes that both ends of one TLS connection have and nobody else: a token made for another
/// connection, which somebody in between passes on, is refused.
#[derive(Clone, PartialEq, Eq)]
pub struct Binding(Vec<u8>);

impl Binding {
    /// Of keying material that both ends export from TLS 1.3: 32 bytes for the label
    /// `EXPORTER-Channel-Binding` and an empty context (RFC 9266).
    pub fn exporter(keying_material: &[u8]) -> Binding {
        Binding([b"tls-exporter:", keying_material].concat())
    }

    /// Of the server's certificate: its hash by the algorithm of its signature, but SHA-256 for MD5
    /// and SHA-1 (RFC 5929). The same for all connections to a server; for clients that know no other.
    pub fn server_end_point(certificate_hash: &[u8]) -> Binding {
        Binding([b"tls-server-end-point:", certificate_hash].concat())
    }

    /// The application data of GSSAPI's channel bindings.
    #[cfg(feature = "gssapi")]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Says the kind only: the rest is a secret of the connection.
impl std::fmt::Debug for Binding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = self.0.split(|byte| *byte == b':').next().unwrap_or_default();
        write!(f, "Binding({})", String::from_utf8_lossy(kind))
    }
}
