//! Sessions: their life cycle, control streams and request statistics.
//!
//! The opening or closing of a mount's session is durable before the client is told. An `ephemeral`
//! session lasts for one call; it is not journaled and gets no callback promises.
//!
//! A mount establishes a session and attaches a control stream (`control`), which carries renewals
//! and acknowledgements to the state machines, and invalidations and recalls back. After a restart
//! of the server, the mount sends what it held to `reclaim`, which checks every claim.

pub(crate) mod client_id;
pub(crate) mod control;
pub(crate) mod ephemeral;
pub(crate) mod reclaim;
pub(crate) mod traffic;
