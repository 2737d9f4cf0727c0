//! Moves file data to and from the server, or directly to and from its file stores.

mod batch;
mod content;
mod direct;
mod local_file;
mod parts;
mod patch;
mod piece;
mod stream;
mod task;
mod upload;
mod upload_call;

pub use batch::NewFile;
pub use content::Content;
pub use direct::DirectStores;
pub use local_file::{Pieces, local_digests};
pub use patch::DELTA_MIN;
pub use piece::{Piece, check};
pub(crate) use task::Task;
pub use upload::{Announcement, Header};

use super::bandwidth::Pacers;
use super::connection::Connection;
use dfs_proto::v1::transfers_client::TransfersClient;
use std::sync::Arc;
use tonic::transport::Channel;

/// The uploads and downloads of a client. Clones share the bandwidth limit.
#[derive(Clone)]
pub struct Transfers {
    pub(super) connection: Arc<Connection>,
    /// The file stores; `None` with a dialer or a bandwidth limit.
    pub(super) direct: Option<Arc<DirectStores>>,
    pub(super) pacers: Arc<Pacers>,
}

impl Transfers {
    fn service(&self) -> TransfersClient<Channel> {
        TransfersClient::new(self.connection.channel.clone())
    }
}
