//! The transport: connections to the server and single attempts at a call. Small calls share one
//! stream, and calls acknowledged on sending use a direct connection. Retries are in `rpc`.

mod authenticator;
mod certificates;
mod channel;
mod connector;
pub(crate) mod direct;
mod long_calls;
mod lookup;
mod stream;
mod verbs;
mod waiting;
mod written;

pub use authenticator::TicketAuthenticator;
pub(crate) use certificates::on_blocking_thread;
pub use certificates::{join, keep, present, renew, ticket};
pub use channel::{Channels, connect_now};
pub(crate) use channel::{data_channel, session_client};
pub use connector::{probe, reach, reason, secured, standby_hint};
pub(crate) use direct::Sent;
pub use lookup::{include_known_name_servers, resolve};
pub use verbs::{Call, Verb};
pub use waiting::WaitingConnector;

use rand::TryRng;
use rand::rngs::SysRng;
use std::time::Duration;

deprecated_names!(transport);

/// A random delay between `d / 2` and `d`, so that clients that failed together do not retry
/// together.
pub(crate) fn jitter(d: Duration) -> Duration {
    // Without randomness all delays are equal, which is slower but correct.
    let chance = SysRng.try_next_u32().unwrap_or(u32::MAX);
    d / 2 + d / 2 * (chance >> 16) / 0xffff
}
