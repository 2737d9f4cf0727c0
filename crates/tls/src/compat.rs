//! Deprecated names of earlier releases.

use crate::{Connector, Identity, Ticket, TicketOwner, VerifiedTicket};
use dfs_core::Result;
use std::time::SystemTime;

#[deprecated = "use `IdentitiesLock`"]
#[doc(hidden)]
pub use crate::IdentitiesLock as Changing;
#[deprecated = "use `IdentityDir`"]
#[doc(hidden)]
pub use crate::IdentityDir as Place;
#[deprecated = "use `TicketOwner`"]
#[doc(hidden)]
pub use crate::TicketOwner as Bearer;
#[deprecated = "use `VerifiedTicket`"]
#[doc(hidden)]
pub use crate::VerifiedTicket as Shown;

impl Connector {
    dfs_core::renamed! {
        fn unproven() -> Result<Connector> = unverified;
    }
}

impl Identity {
    dfs_core::renamed! {
        fn is_over(self: &Self, now: SystemTime) -> Result<bool> = is_expired;
    }
}

impl VerifiedTicket {
    dfs_core::renamed! {
        fn by(token: &[u8], binding: &[u8]) -> Result<VerifiedTicket> = verify;
        fn over_http(token: &[u8]) -> Result<VerifiedTicket> = verify_http;
    }
}

impl Ticket {
    dfs_core::renamed! {
        fn show(host: &str, binding: &[u8], of: Option<&TicketOwner>)
            -> Result<(Vec<u8>, Ticket)> = initiate;
        fn is_answered(self: Self, token: &[u8]) -> Result<()> = verify_reply;
    }
}
