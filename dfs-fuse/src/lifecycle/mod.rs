//! The daemon from its start to its shutdown, and its control socket.

pub mod control;
pub mod daemon;
pub mod daemonize;
pub mod reach;
pub mod shutdown;
pub mod signals;
pub mod watchdog;
