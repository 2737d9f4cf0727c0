//! The name server's modules of earlier releases.

#[doc(hidden)]
#[doc(hidden)]
pub mod needed;

old_modules! {
    mod changes {
        pub use crate::nameserver::coherence::changes::{ChangedItems as Told, Changes, Listener};
    }
    mod collect {
        #[allow(deprecated)]
        pub use super::needed::Needed;
    }
    mod content {
        pub use crate::nameserver::data::content::{ContentRequest as Wanted, Found, HeldObjects};
    }
    mod guests { pub use crate::nameserver::session::ephemeral::EphemeralSession as Guest; }
    mod holders {
        pub use crate::nameserver::coherence::holders::{WatchGuard as Watching, Watchers};
    }
    mod leases {
        pub use crate::nameserver::locks::leases::{grant_to, guard};
        pub use crate::nameserver::locks::request::LeaseRequest as Wish;
    }
    mod moment { pub use crate::nameserver::snapshot::Snapshot as Moment; }
    mod mutate {}
    mod numbers { pub use crate::nameserver::committer::numbers::Numbers; }
    mod reads { pub use crate::nameserver::coherence::promises::Promised; }
    mod recovery {}
    mod sessions { pub use crate::nameserver::session::control::StoresFor; }
    mod traffic { pub use crate::nameserver::session::traffic::{Counts, Traffic}; }
}
