//! Many file stores: which of them has an object, what they tell each other, what is copied, when old copies go, and
//! what clients may do there (PROTOCOL 6).

mod capability;
mod clock;
mod digest;
mod held;
mod members;
mod placement;
mod repair;
mod stripes;
#[cfg(test)]
mod tests;

pub use capability::{Capability, Right, to_create, to_read};
pub use clock::{Clock, Draw, TICK};
pub use digest::{Digest, part_of};
pub use held::{Held, Holders, later, merged, newest};
pub use members::{GONE, Members, Told};
pub use placement::{Key, Store, key_of, missing, ranked};
pub use repair::{Order, Renewal, Repair, repair, required_replicas, surplus};
pub use stripes::{Stripes, WIDTH, WIDTH_MAX};
