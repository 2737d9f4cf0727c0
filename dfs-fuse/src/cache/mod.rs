//! Cache directories: where they are, which daemon holds one, and which are unused.

pub mod caches;
pub mod holder;
pub mod location;
mod query;
pub mod registry;
