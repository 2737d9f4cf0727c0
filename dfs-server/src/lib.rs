//! The dfs server: a name server, a file store, or both in one process.
//!
//! `dfs-core` defines the rules and this crate executes them. Requests arrive through `rpc` (gRPC)
//! or `http`, are authenticated by `security` and handled by `nameserver`, which keeps metadata in
//! `metastore` and file data in `filestore`. Both live in the directory that `datadir` owns.
//!
//! `cluster` and `stores` replicate file data across servers, `collect` frees unreferenced objects,
//! `care` checks, repairs and backs up, `import` copies a local directory, and `server` assembles
//! the process.

pub mod care;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod collect;
pub mod datadir;
pub mod disk;
pub mod filestore;
pub mod http;
pub mod identity;
pub mod import;
pub mod lasting;
pub mod metastore;
pub mod metrics;
pub mod nameserver;
pub mod oracle;
pub mod paths;
mod request_memory;
pub mod rpc;
pub mod security;
pub mod server;
pub mod stores;
pub mod timers;
