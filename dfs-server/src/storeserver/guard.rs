//! Authorization at a file store (PROTOCOL 6.2). It serves other servers, and clients with a
//! capability signed by the name server. Every heartbeat reply refreshes the keys and lists that
//! this needs.

use crate::auth::{Peer, StoreRole};
use dfs_core::stores::{Capability, Right};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Trust;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The retry delay for requests that arrive before the authorization data.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The latest authorization data from the name server. Clones share it.
#[derive(Clone, Default)]
pub struct Guard(Arc<Mutex<Option<Authorization>>>);

struct Authorization {
    trust: Trust,
    at: Instant,
    /// The name server has refused this store since.
    is_revoked: bool,
}

impl Guard {
    /// Stores new authorization data.
    pub fn update(&self, trust: Option<Trust>) {
        if let Some(trust) = trust {
            *self.0.lock() = Some(Authorization { trust, at: Instant::now(), is_revoked: false });
        }
    }

    /// The name server refuses this store, so no reader would find new data here.
    pub(super) fn revoke(&self) {
        if let Some(data) = &mut *self.0.lock() {
            data.is_revoked = true;
        }
    }

    /// Time until the name server may be asked again; zero if it may be asked now.
    pub fn refresh_delay(&self) -> Duration {
        let data = self.0.lock();
        data.as_ref().map_or(Duration::ZERO, |data| RETRY_DELAY.saturating_sub(data.at.elapsed()))
    }

    fn with_data<T>(&self, check: impl FnOnce(&Authorization) -> Result<T>) -> Result<T> {
        let data = self.0.lock();
        let text = "this file store has not heard from the name server yet";
        check(data.as_ref().ok_or_else(|| FsError::new(Code::Grace(RETRY_DELAY), text))?)
    }

    /// Fails unless the peer is a server of this cluster.
    pub fn is_server(&self, peer: &Peer) -> Result<()> {
        match peer.at_store() {
            StoreRole::Trusted => Ok(()),
            StoreRole::Store(pin) => self.with_data(|data| {
                let is_known = data.trust.stores.iter().any(|one| **one == pin.0);
                // A store that has just joined becomes known soon; a revoked one never does.
                let text = "the name server does not list this file store";
                is_known.then_some(()).ok_or_else(|| FsError::new(Code::Grace(RETRY_DELAY), text))
            }),
            StoreRole::Client(_) | StoreRole::Nobody => {
                Err(FsError::new(Code::NotPermitted, "for other servers only"))
            }
        }
    }

    /// Fails unless the peer has `right` on `name`; `shown` is its capability.
    pub fn admit(&self, peer: &Peer, right: Right, name: &str, shown: &[u8]) -> Result<()> {
        if right == Right::Create && self.with_data(|data| Ok(data.is_revoked)) == Ok(true) {
            fail!(Io, "the name server refuses this file store");
        }
        let StoreRole::Client(holder) = peer.at_store() else { return self.is_server(peer) };
        self.with_data(|data| {
            let Trust { now, keys, ended, .. } = &data.trust;
            let text = dfs_tls::opened(keys.iter().map(|key| &**key), shown).ok_or_else(|| {
                let text = format!("{holder} has no capability from the name server for {name}");
                FsError::new(Code::NotPermitted, text)
            })?;
            let ended = ended.iter().filter(|ended| ended.name == holder).map(|ended| ended.at);
            let now = now + data.at.elapsed().as_secs();
            text.parse::<Capability>()?.allow((holder, right, name), now, ended.max())
        })
    }
}
