//! What a secured name server tells its file stores: whom to serve, and what it has signed for whom (PROTOCOL 6.2).

use super::{Security, now};
use dfs_core::limits::CAPABILITY_TERM;
use dfs_core::stores::{Capability, Right};
use dfs_proto::v1::{Ended, Trust};
use dfs_tls::Seal;
use std::collections::HashMap;

/// A key is for capabilities that are given within so many seconds.
const KEY_TERM: u64 = 3600;

/// Who was let out, or may do something else since, and when.
#[derive(Default)]
pub struct Leavers(HashMap<String, u64>);

impl Leavers {
    /// Somebody was, now. Who has left long ago has no capability any more.
    pub fn add(&mut self, name: &str, now: u64) {
        self.0.retain(|_, at| *at + 2 * CAPABILITY_TERM.as_secs() > now);
        self.0.insert(name.to_owned(), now);
    }
}

impl Security {
    /// All name servers with the same authority have the same keys, also after a restart.
    fn key(&self, number: u64) -> [u8; 32] {
        self.authority.seal().derive(&format!("dfs capabilities {number}"))
    }

    /// A signed word that somebody may do that with what is called so, for a minute.
    pub fn capability(&self, holder: &str, right: Right, names: String) -> Vec<u8> {
        let capability = Capability { given: now(), right, holder: holder.to_owned(), names };
        Seal::new(&self.key(capability.given / KEY_TERM)).close(&capability.to_string())
    }

    /// What stores go by until they are told anew.
    pub fn trust(&self) -> Trust {
        let (now, known) = (now(), self.known());
        let number = now / KEY_TERM;
        let ended = known.leavers.0.iter().map(|(name, at)| Ended { name: name.clone(), at: *at });
        Trust {
            now,
            keys: (number - 1..=number + 1).map(|n| self.key(n).to_vec().into()).collect(),
            stores: known.stores.iter().map(|pin| pin.clone().into()).collect(),
            ended: ended.collect(),
        }
    }
}
