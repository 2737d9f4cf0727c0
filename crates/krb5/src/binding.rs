//! Channel bindings, which tie a token to one TLS connection.

/// Bytes that identify a TLS connection. A token that a man in the middle relays from another
/// connection is rejected.
#[derive(Clone, PartialEq, Eq)]
pub struct Binding(Vec<u8>);

impl Binding {
    /// A binding to keying material exported from TLS 1.3: 32 bytes for the label
    /// `EXPORTER-Channel-Binding` and an empty context (RFC 9266).
    pub fn exporter(keying_material: &[u8]) -> Binding {
        Binding([b"tls-exporter:", keying_material].concat())
    }

    /// A binding to the hash of the server's certificate, by its signature's hash algorithm or
    /// SHA-256 in place of MD5 and SHA-1 (RFC 5929). It is the same for all connections to a
    /// server, so use it only for clients that support nothing else.
    pub fn server_end_point(certificate_hash: &[u8]) -> Binding {
        Binding([b"tls-server-end-point:", certificate_hash].concat())
    }

    /// The application data of GSSAPI's channel bindings.
    #[cfg(feature = "gssapi")]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Prints only the binding type, because the rest is secret.
impl std::fmt::Debug for Binding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = self.0.split(|byte| *byte == b':').next().unwrap_or_default();
        write!(f, "Binding({})", String::from_utf8_lossy(kind))
    }
}
