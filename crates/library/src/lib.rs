//! The files of a dfs server for programs that need no mount.
//!
//! A [`Session`] is a client like a mount: it keeps what it has read in a cache on disk, hears from the server what
//! others change, and takes the write lease of a file while it writes. What a call has changed is at the server when
//! it returns.
//!
//! ```
//! # fn main() -> dfs_library::Result<()> {
//! use std::time::Duration;
//!
//! # let Ok(server) = std::env::var("DFS_SERVER") else { return Ok(()) };
//! # let server = server.as_str();
//! let dfs = dfs_library::Session::open(server)?; // HOST[:PORT][/DIR]
//! dfs.write("notes.txt", b"first line\n")?;
//! assert_eq!(dfs.read("notes.txt")?, b"first line\n");
//!
//! // True as soon as somebody, on any machine, has changed it.
//! let mut notes = dfs.watch("notes.txt")?;
//! dfs.write("notes.txt", b"another\n")?;
//! assert!(notes.changes_within(Duration::from_secs(60))?);
//! # Ok(())
//! # }
//! ```
//!
//! Calls block. In asynchronous programs they belong on a thread that may, such as `tokio::task::spawn_blocking` has.

mod by_number;
mod cancel;
mod client;
mod creating;
mod exit;
mod file;
mod memory;
mod names;
mod news;
mod open;
mod path;
mod place;
mod session;
mod transaction;
mod watch;

pub use cancel::cancellable;
pub use client::Unsaved;
pub use dfs_core::attr::{Attr, Kind};
pub use dfs_core::time::Timestamp;
pub use dfs_core::{Code, FsError, Result};
pub use dfs_proto::v1::StoresRep as Stores;
pub use exit::end_sessions;
pub use file::{Access, File};
pub use open::OpenOptions;
pub use session::Session;
pub use transaction::Transaction;
pub use watch::Watch;
