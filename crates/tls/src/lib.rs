//! Encrypted connections, and who is at their ends.
//!
//! TLS 1.3 only. A server has an authority of its own, which signs its certificate and those of its clients.
//! A client trusts exactly that authority: an [`Invitation`] names its key.

mod connect;
mod files;
mod identity;
mod invitation;
mod key;
pub mod owner;
pub mod pem;
pub mod pem_file;
mod pin;
mod seal;
mod ticket;

pub use connect::{Connector, Stream, binding};
pub use files::Files;
pub use identity::{Changing, Identities, Identity, Place};
pub use invitation::{Invitation, Secret};
pub use key::Key;
pub use pin::{Pin, digest};
pub use seal::{Seal, opened};
pub use ticket::{Bearer, Shown, Ticket};

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use std::sync::Arc;

/// The name in the certificates of servers, which are known by their authority and not by their host.
pub const SERVER_NAME: &str = "dfs";
/// The same of file stores, which cannot take the place of a name server.
pub const STORE_NAME: &str = "store.dfs";
/// What names a connection to other protocols (RFC 9266).
pub const BINDING: &[u8] = b"EXPORTER-Channel-Binding";
/// The protocol inside (ALPN): HTTP/2.
pub const PROTOCOL: &[u8] = b"h2";

/// What encrypts: the fastest of the good ciphers first.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
        ],
        ..default_provider()
    })
}
