//! The RPC layer: adds the caller and operation ID to each request and handles its failures.
//!
//! It implements the retry rules of PROTOCOL appendix A. A call is resent with the same operation
//! ID until it gets a reply, so each change takes effect exactly once.

mod attempts;
mod call;
mod capabilities;
mod listing;
mod objects;
mod store_access;
mod store_client;
mod stores;
pub mod transaction;
mod users;

pub use listing::Pages;
pub use store_client::StoreClient;
pub use users::Requester;

use crate::config::{Config, RetryPolicy};
use crate::metrics::Metrics;
use crate::session::Session;
use crate::transport::Channels;
use crate::transport::direct::Direct;
use dfs_core::{BootTime, Result};
use dfs_proto::link::Link;
use dfs_proto::window::SharedWindow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

deprecated_names!(rpc);

/// A server that has been silent for this long does not delay a signal any further.
const STALLED: Duration = Duration::from_secs(2);
const STALL_CHECK: Duration = Duration::from_millis(50);

/// Sends calls. Cheap to clone.
#[derive(Clone)]
pub struct Rpc {
    channels: Channels,
    direct: Arc<Direct>,
    stores: Arc<stores::Stores>,
    store_access: Arc<store_access::StoreAccess>,
    /// Limits the file data in flight.
    pub(crate) window: SharedWindow,
    /// Per-user authentication, if each user has their own Kerberos ticket.
    users: Option<Arc<users::Users>>,
    session: Arc<Session>,
    metrics: Arc<Metrics>,
    retry_policy: RetryPolicy,
    lease_wait: Duration,
    /// False from a failed attempt to reach the server or the file stores until the next reply.
    answering: Arc<watch::Sender<bool>>,
    /// The latest renewal of the session when an attempt to reach the server last failed.
    renewal_before_failure: Arc<watch::Sender<Option<BootTime>>>,
}

impl Rpc {
    /// Creates an RPC layer with its own connections, opened on first use. Must be called inside
    /// the runtime that will drive them.
    pub fn new(config: &Config, session: Arc<Session>, metrics: Arc<Metrics>) -> Result<Rpc> {
        Ok(Rpc {
            channels: Channels::new(&config.server)?,
            direct: Arc::new(Direct::new(&config.server, config.threads)),
            stores: Arc::new(stores::Stores::new(config.server.clone())),
            store_access: Arc::default(),
            window: SharedWindow::default(),
            users: config
                .multiuser
                .then(|| Arc::new(users::Users::new(&config.server, session.table.clone()))),
            session,
            metrics,
            retry_policy: config.patience,
            lease_wait: config.lease_wait,
            answering: Arc::new(watch::Sender::new(true)),
            renewal_before_failure: Arc::default(),
        })
    }

    /// Records whether the server is responding.
    fn set_answering(&self, now: bool) {
        self.set_progressing(now);
        if now {
            self.session.is_disconnected.store(false, Ordering::Relaxed);
        } else {
            self.renewal_before_failure.send_replace(Some(self.session.renewed_at()));
        }
    }

    /// Records whether calls get replies, without a verdict about the server.
    fn set_progressing(&self, now: bool) {
        self.answering.send_if_modified(|answering| std::mem::replace(answering, now) != now);
    }

    /// Whether the session was renewed after the last failed attempt. A repeated call may get no
    /// reply for a long time, because it waits for a lock.
    pub(crate) fn is_renewed_since_failure(&self) -> bool {
        *self.renewal_before_failure.borrow() != Some(self.session.renewed_at())
    }

    /// Whether the server is believed to be responding.
    pub(crate) fn is_answering(&self) -> bool {
        *self.answering.borrow()
    }

    /// Speeds up the replies to calls sent ahead, because a caller is about to wait for them.
    pub(crate) fn poll_replies_now(&self) {
        self.direct.poll_replies_now();
    }

    /// Returns when the server is found to be unresponsive.
    pub(crate) async fn silence(&self) {
        // Fails only if the sender is gone, which is ours.
        let _ = self.answering.subscribe().wait_for(|answering| !*answering).await;
    }

    /// Ends when a link drops packets, or when no link has carried data for [`STALLED`]. This
    /// polls.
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

    /// The channel to the server, for the libraries' own calls.
    pub fn server(&self) -> Channel {
        self.channels.names().clone()
    }

    /// How often each call was sent, including retries.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.metrics.rpcs()
    }
}
