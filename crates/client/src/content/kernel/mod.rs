//! Interaction with the kernel's page cache: invalidation, preloading and passthrough.

pub(super) mod barrier;
mod overwritten;
pub(super) mod passthrough;
pub(super) mod preload;
