//! The rules for a cluster of file stores (PROTOCOL 6): placement, striping, gossip, repair,
//! removal of stale replicas, and capabilities.
//!
//! Placement is a pure function of the object name and the member list, and records merge by taking
//! the maximum. Name servers and stores therefore reach the same decisions from the same facts.

mod balance;
mod capability;
mod clock;
mod compat;
mod digest;
mod maintenance;
mod members;
mod naming;
mod placement;
mod record;
mod repair;
mod space;
mod stripes;
#[cfg(test)]
mod tests;

pub use balance::{Balance, Load, Move};
pub use capability::{Capability, Right, to_create, to_create_any, to_read};
pub use clock::{Allocation, Clock, TICK};
pub use digest::{Digest, part_of};
pub use maintenance::{MAINTENANCE_MAX, Maintenance, can_await_return};
pub use members::{MEMBER_TIMEOUT, MemberReport, Members};
pub use naming::{Naming, PathRecord, PathReport};
pub use placement::{Key, Store, key_of, missing, ranked};
pub use record::{Holders, ReplicaRecord, later, merged, newest};
pub use repair::{Order, Renewal, Repair, repair, required_replicas, surplus, write_quorum};
pub use space::{Capacity, capacity};
pub use stripes::{Stripes, WIDTH, WIDTH_MAX};

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{
    Allocation as Draw, MEMBER_TIMEOUT as GONE, MemberReport as Told, ReplicaRecord as Held,
};

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::Unused;
