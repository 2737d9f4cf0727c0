//! The command line: its arguments, the source of a mount, and the help.

pub mod cli;
pub mod help;
pub mod source;
