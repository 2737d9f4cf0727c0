//! Tests of a client against a fake server, over real sockets.

mod calls;
mod fake;
mod listings;
mod made;
mod newer;
mod removals;
mod session;
