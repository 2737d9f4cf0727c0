//! Access to a dfs server by path, without a mount, and file transfers on top of it.
//!
//! [`client`] makes the calls, and [`transfer`] copies files and trees. Errors for the user are a
//! [`failure::Failure`]. This library serves the `dfs` command and is not a stable interface.

mod acl;
pub mod address;
pub mod client;
pub mod copy_access;
pub mod copy_source;
pub mod failure;
pub mod local;
pub mod mounts;
pub mod output;
pub mod path;
pub mod progress;
pub mod text;
pub mod transfer;
pub mod xattrs;
