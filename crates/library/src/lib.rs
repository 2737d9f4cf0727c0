//! Access to the files of a dfs server without a mount.
//!
//! A [`Session`] is a full client, like a mount. It caches data on disk, receives invalidations
//! from the server, and holds a file's write lease while it writes. Changes made by path are on the
//! server when the call returns. Writes through a [`File`] are on the server after a sync or close.
//!
//! ```
//! # fn main() -> dfs_library::Result<()> {
//! use std::time::Duration;
//!
//! # let Ok(server) = std::env::var("DFS_EXAMPLE_SERVER") else { return Ok(()) };
//! # let server = server.as_str();
//! let dfs = dfs_library::Session::open(server)?; // HOST[:PORT][/DIR]
//! dfs.write("notes.txt", b"first line\n")?;
//! assert_eq!(dfs.read("notes.txt")?, b"first line\n");
//!
//! // True as soon as any client has changed the file.
//! let mut notes = dfs.watch("notes.txt")?;
//! dfs.write("notes.txt", b"another\n")?;
//! assert!(notes.changes_within(Duration::from_secs(60))?);
//! # Ok(())
//! # }
//! ```
//!
//! All calls block. In asynchronous programs, use `tokio::task::spawn_blocking` or an equivalent.

mod by_inode;
mod cache_dir;
mod cancel;
mod client;
mod compat;
mod create_locks;
mod exit;
mod file;
mod memory;
mod names;
mod notifier;
mod open;
mod path;
mod session;
mod shared;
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
pub use shared::SharedOptions;
pub use transaction::Transaction;
pub use watch::Watch;
