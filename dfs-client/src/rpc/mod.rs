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
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;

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

    /// What leads to the server, for calls of programs.
    pub fn server(&self) -> Channel {
        self.channels.names().clone()
    }

    /// How often each call was sent, repeats included.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.metrics.rpcs()
    }
}
