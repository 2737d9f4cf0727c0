//! Changes that programs were told of before the server has answered (`docs/design/delegated-directories.md`).
//!
//! One rule for all: *a change in a directory that only this client knows (it is delegated) is answered when it
//! is on its way, and told before anybody looks.* What it does to names and attributes here is laid over what
//! the server said (`metadata/overlay`); whoever asks the server anything waits for all of it
//! ([`Client::tell_all`](crate::client::Client::tell_all)), and so does the answer that gives the directory back.
//!
//! | | what it keeps |
//! |---|---|
//! | [`creates`] | new files that the server has not heard of; `creates/journal.rs` has them for the next daemon |
//! | [`in_flight`] | directories with a change under way |
//! | [`order`] | the last change of each file, which the next one follows |
//! | [`refused`] | errors of changes that were undone, for the next `fsync` |
//! | [`unflushed`] | what was answered and may not survive a power loss of the server |
//!
//! How any other change of names takes this way is in `client/early.rs`.

pub(crate) mod creates;
pub(crate) mod in_flight;
pub(crate) mod order;
pub(crate) mod refused;
pub(crate) mod unflushed;

use std::sync::Arc;

/// See the module.
#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) creates: Arc<creates::Creates>,
    pub(crate) in_flight: Arc<in_flight::InFlight>,
    pub(crate) order: Arc<order::InodeOrder>,
    pub(crate) refusals: refused::Refusals,
    pub(crate) unflushed: unflushed::Unflushed,
}
