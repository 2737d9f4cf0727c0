//! Connections to the server, and how a call gets over them once: several connections, a stream that small
//! calls share, and a line of its own for what is answered when it is sent.

mod certificates;
mod channel;
mod connector;
pub(crate) mod direct;
mod introducer;
mod lookup;
mod stream;
mod verbs;
mod written;

pub(crate) use certificates::beside;
pub use certificates::{join, keep, present, renew, ticket};
pub use channel::{Channels, connect_now};
pub(crate) use channel::{data_channel, session_client};
pub use connector::{reach, reason, secured};
pub(crate) use direct::Sent;
pub use introducer::Introducer;
pub use lookup::resolve;
pub use verbs::{Call, Verb};

use rand::TryRng;
use rand::rngs::SysRng;
use std::time::Duration;

/// Between half of `d` and all of it, so that clients that failed together do not come back together.
pub(crate) fn jitter(d: Duration) -> Duration {
    // Where the system has no randomness, all pauses are equally long: slower, not wrong.
    let chance = SysRng.try_next_u32().unwrap_or(u32::MAX);
    d / 2 + d / 2 * (chance >> 16) / 0xffff
}
