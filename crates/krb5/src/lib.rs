//! Who is at the other end of a connection, by Kerberos 5: a ticket instead of a password.
//!
//! Client and server pass each other tokens, over any connection, until both are done:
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
//! The work is done by GSSAPI and the Kerberos libraries of the machine, which read `krb5.conf`. What
//! this crate adds: a token counts only on the TLS connection it was made for, both ends are proven,
//! a token that comes twice is refused, and a refusal says in one sentence what was wrong.
//!
//! Calls block: an initiator may ask the realm's KDC for a ticket, an acceptor syncs its replay
//! cache to the disk. They belong on a thread that may wait.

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

/// What a call gives, or why not.
pub type Result<T> = std::result::Result<T, Error>;
