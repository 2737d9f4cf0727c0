//! Liveness of a connection, judged by progress (`docs/internals/design/slow-links.md`).
//!
//! On a slow link a ping, a request or a reply can wait for minutes behind bulk data. A fixed
//! timeout would take that for a dead peer and restart the transfer forever. [`MonitoredStream`] wraps one
//! HTTP/2 connection and fails it when the peer stops making progress. A [`Link`] is a handle to
//! the current connection of a channel, with which callers extend their own timeouts.

mod frames;
mod monitored;
mod socket;
mod throttle;
mod window;

pub use monitored::{MonitoredStream, PING_TIMEOUT_DISABLED};

use socket::Counters;
use std::os::fd::RawFd;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

/// Fewer bytes are pings and window updates, not a transfer.
pub(crate) const PROGRESS_MIN: u64 = 512;

/// The TCP socket of a channel's current connection. Without one there is never any progress, and
/// timeouts are fixed. Clones share the socket.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<Mutex<Option<RawFd>>>);

/// A channel and the link below it.
#[derive(Clone, Debug)]
pub struct Route {
    /// Carries the calls.
    pub channel: Channel,
    /// Shows their progress.
    pub link: Link,
}

impl From<Channel> for Route {
    fn from(channel: Channel) -> Route {
        Route { channel, link: Link::default() }
    }
}

impl Link {
    /// Waits for `work`, and fails after a period of `limit` in which the link carried no data.
    pub async fn timeout<F: Future>(&self, limit: Duration, work: F) -> Result<F::Output, Elapsed> {
        let mut work = pin!(work);
        // Most work ends early, and so costs no system call.
        let mut period = limit / 8;
        if let Ok(output) = timeout(period, &mut work).await {
            return Ok(output);
        }
        period = limit - period;
        loop {
            let before = self.transferred();
            match timeout(period, &mut work).await {
                Err(_) if self.transferred().abs_diff(before) >= PROGRESS_MIN => period = limit,
                result => return result,
            }
        }
    }

    /// Bytes that the current connection has delivered in both directions.
    pub fn transferred(&self) -> u64 {
        self.counters().map_or(0, |counters| counters.acknowledged + counters.received)
    }

    /// Whether the peer has acknowledged nothing for a whole retransmission timeout.
    pub fn is_retransmitting(&self) -> bool {
        self.counters().is_some_and(|counters| counters.is_retransmitting)
    }

    /// Whether the current connection uses TCP.
    pub fn is_tcp(&self) -> bool {
        self.socket().is_some()
    }

    fn counters(&self) -> Option<Counters> {
        // The lock keeps the owner from closing the socket meanwhile.
        self.socket().and_then(socket::counters)
    }

    fn socket(&self) -> MutexGuard<'_, Option<RawFd>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the settings of every client connection over a [`MonitoredStream`]
/// (`docs/internals/design/connection-limits.md`).
pub fn monitored_endpoint(endpoint: Endpoint) -> Endpoint {
    // A late reply to a cancelled call counts as a stream error, and the count never decreases.
    endpoint.http2_max_local_error_reset_streams(None).keep_alive_timeout(PING_TIMEOUT_DISABLED)
}

/// Waits until the server at the other end of a new connection sends anything. The host of a frozen
/// process still accepts connections. The connection is of no further use.
pub async fn greet(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    // The preface of HTTP/2 and an empty SETTINGS frame, which a server answers also without TLS.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
    stream.read_u8().await.map(drop)
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::MonitoredStream as Watched;
