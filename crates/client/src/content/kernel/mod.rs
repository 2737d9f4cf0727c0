//! What the kernel keeps of a file: pages it was given or has read, and files that it serves by itself.

pub(super) mod barrier;
mod overwritten;
pub(super) mod passthrough;
pub(super) mod preload;
