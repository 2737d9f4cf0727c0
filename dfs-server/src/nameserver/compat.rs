//! The name server's modules of earlier releases.

pub(crate) mod needed;

#[deprecated]
#[doc(hidden)]
pub mod changes {
    pub use crate::nameserver::coherence::changes::{ChangedItems as Told, Changes, Listener};
}

#[deprecated]
#[doc(hidden)]
pub mod collect {
    #[allow(deprecated)]
    pub use super::needed::Needed;
}

#[deprecated]
#[doc(hidden)]
pub mod content {
    pub use crate::nameserver::data::content::{ContentRequest as Wanted, Found, HeldObjects};
}

#[deprecated]
#[doc(hidden)]
pub mod guests {
    pub use crate::nameserver::session::ephemeral::EphemeralSession as Guest;
}

#[deprecated]
#[doc(hidden)]
pub mod holders {
    pub use crate::nameserver::coherence::holders::{WatchGuard as Watching, Watchers};
}

#[deprecated]
#[doc(hidden)]
pub mod leases {
    pub use crate::nameserver::locks::leases::{grant_to, guard};
    pub use crate::nameserver::locks::request::LeaseRequest as Wish;
}

#[deprecated]
#[doc(hidden)]
pub mod moment {
    pub use crate::nameserver::snapshot::Snapshot as Moment;
}

#[deprecated]
#[doc(hidden)]
pub mod mutate {}

#[deprecated]
#[doc(hidden)]
pub mod numbers {
    pub use crate::nameserver::committer::numbers::Numbers;
}

#[deprecated]
#[doc(hidden)]
pub mod reads {
    pub use crate::nameserver::coherence::promises::Promised;
}

#[deprecated]
#[doc(hidden)]
pub mod recovery {}

#[deprecated]
#[doc(hidden)]
pub mod sessions {
    pub use crate::nameserver::session::control::StoresFor;
}

#[deprecated]
#[doc(hidden)]
pub mod traffic {
    pub use crate::nameserver::session::traffic::{Counts, Traffic};
}
