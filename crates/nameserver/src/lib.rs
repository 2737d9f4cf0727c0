//! The name server of dfs, without a network. Programs use it through `dfs-server`, which exports
//! these modules under the same names.
//!
//! [`nameserver`] owns sessions, the namespace, cache coherence and locks. [`paths`] builds file
//! operations for clients without a mount on it.
//!
//! Modules that are hidden from the documentation are public only for `dfs-server`.

#[macro_use]
mod macros;

pub mod clock;
mod compat;
pub mod nameserver;
#[doc(hidden)]
pub mod outcomes;
pub mod paths;
#[doc(hidden)]
pub mod request_memory;
#[doc(hidden)]
pub mod tasks;
pub mod timers;

use dfs_storage as storage;
