//! Kerberos 5 authentication of a connection.
//!
//! Client and server exchange tokens over any transport until both are done:
//!
//! ```no_run
//! use dfs_krb5::{Acceptor, Answer, Binding, Initiator, Step};
//!
//! # fn main() -> Result<(), dfs_krb5::Error> {
//! let binding = Binding::exporter(b"32 bytes that both ends got from their TLS connection");
//! let mut client = Initiator::new("files.example.org", None, &binding)?;
//! let mut server = Acceptor::new(None, &binding)?;
//! if let Step::Send(token) = client.step(None)? {
//!     if let Answer::Done { client: alice, token } = server.step(&token)? {
//!         println!("{} until {:?}", alice.principal, alice.until);
//!         client.step(token.as_deref())?; // now the client knows the server, too
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The system's GSSAPI and Kerberos libraries do the work and read `krb5.conf`. This crate binds
//! each token to its TLS connection, requires mutual authentication, rejects replays and reports
//! each failure in one sentence.
//!
//! Calls block: an initiator may contact the KDC, and an acceptor syncs its replay cache to disk.
//! Do not call them on an async worker thread.

mod binding;
#[cfg(feature = "gssapi")]
mod codes;
#[cfg(feature = "gssapi")]
#[path = "gssapi/mod.rs"]
mod engine;
#[cfg(not(feature = "gssapi"))]
#[path = "absent.rs"]
mod engine;
mod error;
mod peers;
mod users;

pub use binding::Binding;
pub use error::{Error, Refusal};
pub use peers::{Acceptor, Answer, Client, Initiator, Step, default_realm};
pub use users::{local_user, mapped_user};

/// The first part of the servers' principals: `dfs/HOST@REALM`.
pub const SERVICE: &str = "dfs";

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;
