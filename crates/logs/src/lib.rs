//! The logs of the programs: what is said, and where to.

mod filter;
mod repeats;
mod sink;

pub use filter::filter;
pub use sink::{reopen, start};
