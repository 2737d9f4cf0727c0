//! Tests of a client against a fake server, over real sockets.

mod calls;
mod connection_limits;
mod fake;
mod listings;
mod mkdir;
mod newer;
mod removals;
mod session;
