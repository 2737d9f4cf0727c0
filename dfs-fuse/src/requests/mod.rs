//! What surrounds a kernel request: polling for it, its credentials, and its interruption.

pub mod busy_poll;
pub mod callers;
pub mod waitlist;
