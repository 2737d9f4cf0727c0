//! The dfs server: name server and file store in one process.
//!
//! `datadir` owns the folder everything durable lives in, `metastore` the metadata in it,
//! `filestore` the objects in it; `nameserver` decides what they hold and `collect` frees what
//! nothing refers to any more; `care` copies, checks and repairs all that. `rpc` is what clients
//! reach and `http` what browsers and scripts do, `import` takes in a plain directory, `server` the
//! process around it all.
//! `dfs-core` has the rules, this crate carries them out.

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
