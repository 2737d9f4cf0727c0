//! A compile-time snapshot of the public Rust surface of release 6834e99.
//!
//! Nothing here runs. The test fails to compile if a path that another crate could import in that
//! release no longer resolves. To move or rename such an item, keep its old path as a deprecated,
//! hidden re-export. Do not update these lists to follow a rename.
//!
//! The internal items below were removed with the mechanisms that they implemented:
//!
//! | Mechanism | Items |
//! |---|---|
//! | mark and sweep | `dfs_core::collect::{Candidates, Decision, Listed, Marks, View, sweep}` |
//! | | `dfs_core::stores::Unused` |
//! | | `dfs_server::{collect::mark, nameserver::collect::Needed}` |
//! | compaction of one range | `dfs_core::extent::{needs_compaction, part_to_compact, replace}` |
//! | remote calls of the object store | `dfs_server::{cluster::Stores, filestore::Elsewhere}` |
//! | backup listing | `dfs_server::care::backup::Listed` |

#![allow(deprecated, unused_imports, dead_code)]

mod library;
mod paths;
