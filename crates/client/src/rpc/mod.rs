//! Calls to the server: who asks, which operation it is, and what follows from each failure.
//!
//! Owns the fixed reactions of PROTOCOL appendix A. A call is sent again with the same operation
//! number until it has an answer, so each change takes place once however often it was sent.

mod backoff;
mod call;
mod capabilities;
mod listing;
mod objects;
mod stores;
pub mod transaction;
mod users;

pub(crate) use call::Order;
pub use listing::Pages;
pub use users::Asker;

use crate::config::{Config, Patience};
use crate::metrics::Metrics;
use crate::session::Session;
use crate::transport::Channels;
use crate::transport::direct::Direct;
use dfs_core::Result;
use dfs_proto::link::Link;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

/// A server that has been silent for this long does not delay a signal any further.
const STALLED: Duration = Duration::from_secs(2);
const STALL_CHECK: Duration = Duration::from_millis(50);

/// Sends calls. Cheap to clone.
#[derive(Clone)]
pub struct Rpc {
    channels: Channels,
    direct: Arc<Direct>,
    stores: Arc<stores::Stores>,
    /// If each acts by his own ticket.
    users: Option<Arc<users::Users>>,
    session: Arc<Session>,
    metrics: Arc<Metrics>,
    patience: Patience,
    lease_wait: Duration,
    /// False from an attempt that reached nobody until an answer.
    answering: Arc<watch::Sender<bool>>,
}

impl Rpc {
    /// Calls over connections of their own, made when first used. Must be called inside the runtime
    /// that shall drive the connections.
    pub fn new(config: &Config, session: Arc<Session>, metrics: Arc<Metrics>) -> Result<Rpc> {
        Ok(Rpc {
            channels: Channels::new(&config.server)?,
            direct: Arc::new(Direct::new(&config.server, config.threads)),
            stores: Arc::new(stores::Stores::new(config.server.clone())),
            users: config.multiuser.then(|| Arc::new(users::Users::new(&config.server))),
            session,
            metrics,
            patience: config.patience,
            lease_wait: config.lease_wait,
            answering: Arc::new(watch::Sender::new(true)),
        })
    }

    /// Notes whether the server answers.
    fn answers(&self, now: bool) {
        self.answering.send_if_modified(|answering| std::mem::replace(answering, now) != now);
    }

    /// Whether the server answers, as far as is known.
    pub(crate) fn is_answering(&self) -> bool {
        *self.answering.borrow()
    }

    /// Somebody is about to wait for answers of calls that were only sent.
    pub(crate) fn hurry(&self) {
        self.direct.hurry();
    }

    /// Ends when the server is found not to answer.
    pub(crate) async fn silence(&self) {
        // Fails only if the sender is gone, which is ours.
        let _ = self.answering.subscribe().wait_for(|answering| !*answering).await;
    }

    /// Ends when a link drops packets, or when no link has carried data for [`STALLED`]. This polls.
    pub(crate) async fn stall(&self) {
        let (mut transferred, mut since) = (0, Instant::now());
        loop {
            let mut links = self.stores.links();
            links.extend([self.channels.link().clone(), self.channels.data().link]);
            let now = links.iter().map(Link::transferred).sum();
            if std::mem::replace(&mut transferred, now) != now || !links.iter().any(Link::is_tcp) {
                since = Instant::now();
            }
            if links.iter().any(Link::is_retransmitting) || since.elapsed() >= STALLED {
                return;
            }
            tokio::time::sleep(STALL_CHECK).await;
        }
    }

    /// What leads to the server, for calls of programs.
    pub fn server(&self) -> Channel {
        self.channels.names().clone()
    }

    /// How often each call was sent, repeats included.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.metrics.rpcs()
    }
}
