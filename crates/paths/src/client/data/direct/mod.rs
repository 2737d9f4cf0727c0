//! Moves large files directly to and from the file stores of a cluster (PROTOCOL 6.10).
//!
//! Whatever fails at the stores is repeated through the name server, within the same call. So a
//! direct transfer fails only if a relayed one would.

mod download;
mod upload;

pub use download::Download;
pub use upload::Upload;

use dfs_client::config::Address;
use dfs_client::rpc::StoreClient;
use dfs_core::limits::STRIPE_UNIT;
use dfs_proto::window::SharedWindow;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Channel;

/// Objects in flight that each transfer may have regardless.
const WINDOW_MIN: usize = 2;
/// Time for which it is remembered whether the stores are usable.
const RECHECK_AFTER: Duration = Duration::from_secs(60);

/// The file stores, and whether this client can use them.
pub struct DirectStores {
    stores: StoreClient,
    /// The last finding whether they are usable, and its time.
    usable: Mutex<Option<(bool, Instant)>>,
    /// Held during a probe, so that concurrent transfers share it.
    probing: tokio::sync::Mutex<()>,
    transfers: AtomicUsize,
    /// Limits the objects and the parts of uploads.
    pub window: SharedWindow,
}

impl DirectStores {
    pub fn new(server: Address, names: Channel) -> DirectStores {
        let (usable, probing, transfers, window) = Default::default();
        DirectStores { stores: StoreClient::new(server, names), usable, probing, transfers, window }
    }

    /// Whether the stores have recently been found unusable.
    pub fn is_suspended(&self) -> bool {
        self.recent() == Some(false)
    }

    /// Whether the stores are usable. Probes them unless that is known.
    pub async fn is_usable(&self) -> bool {
        let _alone = self.probing.lock().await;
        if let Some(usable) = self.recent() {
            return usable;
        }
        let usable = Box::pin(self.stores.probe()).await;
        *self.usable.lock() = Some((usable, Instant::now()));
        usable
    }

    /// Sends the next transfers through the name server.
    pub fn suspend(&self) {
        *self.usable.lock() = Some((false, Instant::now()));
    }

    fn recent(&self) -> Option<bool> {
        self.usable.lock().filter(|(_, at)| at.elapsed() < RECHECK_AFTER).map(|(usable, _)| usable)
    }
}

/// A transfer's share of the objects in flight.
struct Share(Arc<DirectStores>);

impl Share {
    fn new(direct: &Arc<DirectStores>) -> Share {
        direct.transfers.fetch_add(1, Ordering::Relaxed);
        Share(direct.clone())
    }

    /// The number of objects that the transfer may have in flight now.
    fn window(&self) -> usize {
        let objects = (self.0.window.size(STRIPE_UNIT) / STRIPE_UNIT) as usize + WINDOW_MIN;
        (objects / self.0.transfers.load(Ordering::Relaxed)).max(WINDOW_MIN)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.transfers.fetch_sub(1, Ordering::Relaxed);
    }
}
