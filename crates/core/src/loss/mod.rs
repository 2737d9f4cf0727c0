//! Decides what a program may still do after its mount has lost a lock or unsaved data
//! (`docs/internals/design/lost-locks.md`).
//!
//! Every loss has a position. Handles, calls and unsaved data carry the position at which they
//! began, so a loss stops what has relied on it and nothing that is newer.
//!
//! | Scope | Type | Ends |
//! |---|---|---|
//! | the handles and the data of one file | [`FileLosses`] | with the older handles |
//! | the holder of a lock, in its directory | [`Holds`] | with the release of the lock |
//! | a lost exclusive creation | [`Fences`](crate::change_queue::Fences) | at the refusal |

mod file;
mod holder;

pub use file::{Access, Cause, Event, FileLosses, LostLock, Reason, Verdict};
pub use holder::{Author, Authors, Descriptor, Hold, Holds, Process, Processes, Stamp, lineage};
