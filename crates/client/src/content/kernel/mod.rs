//! Interaction with the kernel's page cache: invalidation, preloading and passthrough.
//!
//! [`PageCache`] sends invalidations and pages to the kernel. What the kernel may hold of a file is
//! recorded in that file's state. [`passthrough::Passthrough`] decides how a handle is opened.

mod barrier;
pub(super) mod passthrough;
mod preload;

pub use barrier::SizeGuard;

use crate::client::Client;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Invalidates and preloads the kernel's page cache.
pub(crate) struct PageCache {
    client: Arc<Client>,
    /// The last small file was copied without its pages, so none are preloaded.
    copies: AtomicBool,
}

impl PageCache {
    pub(crate) fn new(client: &Arc<Client>) -> Arc<PageCache> {
        Arc::new(PageCache { client: Arc::clone(client), copies: AtomicBool::new(false) })
    }
}
