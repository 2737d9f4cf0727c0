//! Authorization at a file store (PROTOCOL 6.2). It serves other servers, and clients with a
//! capability signed by the name server. Every heartbeat reply refreshes the keys and lists that
//! this needs.

use crate::auth::{AtStore, Peer};
use dfs_core::stores::{Capability, Right};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Trust;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The retry delay for requests that arrive before the authorization data.
const SOON: Duration = Duration::from_millis(300);

/// The latest authorization data from the name server. Clones share it.
#[derive(Clone, Default)]
pub struct Guard(Arc<Mutex<Option<Told>>>);

struct Told {
    trust: Trust,
    at: Instant,
}

impl Guard {
    /// Stores new authorization data.
    pub fn told(&self, trust: Option<Trust>) {
        if let Some(trust) = trust {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Told { trust, at: Instant::now() });
        }
    }

    /// Time until the name server may be asked again; zero if it may be asked now.
    pub fn refresh_delay(&self) -> Duration {
        let told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        told.as_ref().map_or(Duration::ZERO, |told| SOON.saturating_sub(told.at.elapsed()))
    }

    fn ask<T>(&self, question: impl FnOnce(&Told) -> Result<T>) -> Result<T> {
        let told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let text = "this file store has not heard from the name server yet";
        question(told.as_ref().ok_or_else(|| FsError::new(Code::Grace(SOON), text))?)
    }

    /// Fails unless the peer is a server of this cluster.
    pub fn is_server(&self, peer: &Peer) -> Result<()> {
        match peer.at_store() {
            AtStore::Trusted => Ok(()),
            AtStore::Store(pin) => self.ask(|told| {
                let is_known = told.trust.stores.iter().any(|one| **one == pin.0);
                // A store that has just joined becomes known soon; a revoked one never does.
                let text = "the name server does not list this file store";
                is_known.then_some(()).ok_or_else(|| FsError::new(Code::Grace(SOON), text))
            }),
            AtStore::Client(_) | AtStore::Nobody => {
                Err(FsError::new(Code::NotPermitted, "for other servers only"))
            }
        }
    }

    /// Fails unless the peer has `right` on `name`; `shown` is its capability.
    pub fn admit(&self, peer: &Peer, right: Right, name: &str, shown: &[u8]) -> Result<()> {
        let AtStore::Client(holder) = peer.at_store() else { return self.is_server(peer) };
        self.ask(|told| {
            let Trust { now, keys, ended, .. } = &told.trust;
            let text = dfs_tls::opened(keys.iter().map(|key| &**key), shown).ok_or_else(|| {
                let text = format!("{holder} has no capability from the name server for {name}");
                FsError::new(Code::NotPermitted, text)
            })?;
            let ended = ended.iter().filter(|ended| ended.name == holder).map(|ended| ended.at);
            let now = now + told.at.elapsed().as_secs();
            text.parse::<Capability>()?.allow((holder, right, name), now, ended.max())
        })
    }
}
