//! Stores file data and metadata in an S3-compatible bucket, for servers and for backups
//! (`docs/internals/design/bucket.md`).
//!
//! | Type | Adds |
//! |---|---|
//! | [`Backend`] | single requests: to an S3 server, or to [`memory`] in tests |
//! | [`Bucket`] | the prefix, the window, timeouts, retries and counters |
//! | [`Volume`] | the keys that belong to dfs, compression and encryption |
//! | [`Catalog`], [`Generation`] | owners, and incremental copies of the metadata |

mod bucket;
mod catalog;
mod descriptor;
mod descriptors;
mod generation;
mod keys;
mod location;
mod marker;
pub mod memory;
#[cfg(feature = "s3")]
mod metered;
mod rotation;
#[cfg(feature = "s3")]
mod s3;
#[cfg(not(feature = "s3"))]
#[path = "unsupported.rs"]
mod s3;
mod stored;
#[cfg(test)]
mod tests;
mod transfer;
mod unreadable;
mod volume;

pub use bucket::{Backend, Bucket, Page, Refusal, Traffic};
pub use catalog::{Catalog, Claim, GenerationId, LogPart, Loss, Owner};
pub use generation::{Generation, GenerationWriter, LogRange};
pub use keys::KeyFile;
pub use location::Location;
pub use marker::EndMarker;
pub use transfer::{CONCURRENCY, RateLimit};
pub use unreadable::{is_damaged, is_unreadable};
pub use volume::{Contents, Repair, Volume, object_key};
