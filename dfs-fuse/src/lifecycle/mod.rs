//! The daemon from its start to its shutdown, and its control socket.

pub(crate) mod connection;
pub mod control;
pub mod daemon;
pub mod daemonize;
pub(crate) mod plan;
pub mod reach;
pub mod shutdown;
pub mod signals;
pub mod watchdog;
