//! The top layer: the command line, and the process with its startup, listeners and shutdown.

pub mod cli;
pub mod server;
