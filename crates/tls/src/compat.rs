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
    #[deprecated = "use `unverified`"]
    #[doc(hidden)]
    pub fn unproven() -> Result<Connector> {
        Self::unverified()
    }
}

impl Identity {
    #[deprecated = "use `is_expired`"]
    #[doc(hidden)]
    pub fn is_over(&self, now: SystemTime) -> Result<bool> {
        self.is_expired(now)
    }
}

impl VerifiedTicket {
    #[deprecated = "use `verify`"]
    #[doc(hidden)]
    pub fn by(token: &[u8], binding: &[u8]) -> Result<VerifiedTicket> {
        Self::verify(token, binding)
    }

    #[deprecated = "use `verify_http`"]
    #[doc(hidden)]
    pub fn over_http(token: &[u8]) -> Result<VerifiedTicket> {
        Self::verify_http(token)
    }
}

impl Ticket {
    #[deprecated = "use `initiate`"]
    #[doc(hidden)]
    pub fn show(host: &str, binding: &[u8], of: Option<&TicketOwner>) -> Result<(Vec<u8>, Ticket)> {
        Self::initiate(host, binding, of)
    }

    #[deprecated = "use `verify_reply`"]
    #[doc(hidden)]
    pub fn is_answered(self, token: &[u8]) -> Result<()> {
        self.verify_reply(token)
    }
}
