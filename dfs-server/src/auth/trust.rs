//! Capabilities, and the data that file stores need to verify them (PROTOCOL 6.2).

use super::{Security, now};
use dfs_core::limits::CAPABILITY_TERM;
use dfs_core::stores::{Capability, Right};
use dfs_proto::v1::{Ended, Trust};
use dfs_tls::Seal;
use std::collections::HashMap;

/// The rotation interval of the signing key, in seconds.
const KEY_TERM: u64 = 3600;

/// The revocation list: when each member's access ended or changed.
#[derive(Default)]
pub struct RevocationList(HashMap<String, u64>);

impl RevocationList {
    /// Revokes a member's capabilities as of `now`, and prunes entries that no valid capability
    /// predates.
    pub fn add(&mut self, name: &str, now: u64) {
        self.0.retain(|_, at| *at + 2 * CAPABILITY_TERM.as_secs() > now);
        self.0.insert(name.to_owned(), now);
    }
}

impl Security {
    /// All name servers with the same CA derive the same keys, also after a restart.
    fn key(&self, number: u64) -> [u8; 32] {
        self.authority.seal().derive(&format!("dfs capabilities {number}"))
    }

    /// Signs a capability that grants `holder` the `right` on `names` for one minute.
    pub fn capability(&self, holder: &str, right: Right, names: String) -> Vec<u8> {
        let capability = Capability { given: now(), right, holder: holder.to_owned(), names };
        Seal::new(&self.key(capability.given / KEY_TERM)).close(&capability.to_string())
    }

    /// The authorization data that stores use until the next update.
    pub fn trust(&self) -> Trust {
        let (now, known) = (now(), self.known.lock());
        let number = now / KEY_TERM;
        let ended = known.revoked.0.iter().map(|(name, at)| Ended { name: name.clone(), at: *at });
        Trust {
            now,
            keys: (number - 1..=number + 1).map(|n| self.key(n).to_vec().into()).collect(),
            stores: known.stores.iter().map(|pin| pin.clone().into()).collect(),
            ended: ended.collect(),
        }
    }
}
