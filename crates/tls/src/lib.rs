//! TLS connections, client identities and invitations.
//!
//! Only TLS 1.3 is supported. A server has its own certificate authority (CA), which signs the
//! certificates of the server and its clients. A client trusts only that CA, whose fingerprint it
//! learns from an [`Invitation`], and stores the resulting [`Identity`] on disk.

mod compat;
mod connect;
mod disk;
mod files;
mod identity;
mod invitation;
mod key;
pub mod local;
pub mod pem;
pub mod pem_file;
mod pin;
mod port_owner;
mod recognition;
mod seal;
mod ticket;
#[doc(hidden)]
pub mod verifier;

#[doc(hidden)]
pub use compat::*;
pub use connect::{Connector, Stream, binding};
pub use files::Files;
pub use identity::{Identities, IdentitiesLock, Identity, IdentityDir};
pub use invitation::{Invitation, Secret};
pub use key::Key;
pub use pin::{Pin, digest};
pub use recognition::recognize;
pub use seal::{Seal, opened};
pub use ticket::{Ticket, TicketOwner, VerifiedTicket};

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use std::sync::Arc;

/// The name in server certificates. Servers are identified by their CA, not by their host name.
pub const SERVER_NAME: &str = "dfs";
/// The name in file store certificates. It keeps a store from impersonating a name server.
pub const STORE_NAME: &str = "store.dfs";
/// The exporter label for channel bindings (RFC 9266).
pub const BINDING: &[u8] = b"EXPORTER-Channel-Binding";
/// The ALPN protocol: HTTP/2.
pub const PROTOCOL: &[u8] = b"h2";

/// The crypto provider, with the fastest cipher suite first.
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
