//! The wire protocol `dfs.v1` and its conversions to the types of `dfs-core`.
//!
//! [`v1`] is generated from `dfs/v1/*.proto`. [`fail`] is the only place where an [`FsError`]
//! becomes a message, [`status`] the only one that makes or reads a `tonic::Status`.
//!
//! [`FsError`]: dfs_core::FsError

pub mod backup;
pub mod blocks;
pub mod bulk;
pub mod call;
mod codec;
pub mod convert;
pub mod event;
pub mod fail;
pub mod health;
pub mod json;
pub mod link;
mod lock_info;
pub mod mount;
pub mod object_file;
pub mod objects;
pub mod replication;
pub mod status;
pub mod window;

/// Generated messages and services.
#[allow(missing_docs, clippy::all, clippy::too_many_lines)]
pub mod v1 {
    tonic::include_proto!("dfs.v1");

    /// The file descriptors of the package, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("dfs.v1");

    // Released versions have these, which are not derived for a message with a list.
    impl Eq for HistoryStatusRep {}

    impl std::hash::Hash for HistoryStatusRep {
        fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
            (&self.fail, self.now, self.live_bytes, &self.retained).hash(state);
        }
    }
}
