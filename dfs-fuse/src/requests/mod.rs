//! What surrounds a kernel request: polling for it, its credentials, and its interruption.

pub mod busy_poll;
pub mod callers;
pub(crate) mod gate;
pub mod waitlist;
