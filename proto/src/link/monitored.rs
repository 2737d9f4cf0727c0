//! A connection that fails when its peer stops making progress.

use super::frames::Frames;
use super::throttle::Throttle;
use super::{Link, PROGRESS_MIN, socket};
use std::io;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;

/// The ping timeout for the HTTP/2 library above a [`MonitoredStream`] connection. The library still sends
/// the pings, but its timeout would ignore progress.
pub const PING_TIMEOUT_DISABLED: Duration = Duration::from_secs(24 * 3600);

const TICK: Duration = Duration::from_secs(1);
/// So many bytes between two ticks are a transfer.
const BULK: usize = 32 * 1024;
/// A transfer may stall this many times as long as a ping, because TCP backs off after losses.
const TRANSFER_FACTOR: u32 = 3;

/// An HTTP/2 connection that fails with `TimedOut` if a ping is unanswered or a write is blocked,
/// and no data moves for its timeout. It has no timer while it is idle.
#[derive(Debug)]
pub struct MonitoredStream<S> {
    stream: S,
    socket: Option<RawFd>,
    link: Link,
    throttle: Throttle,
    timeout: Duration,
    sent: Frames,
    received: Frames,
    is_blocked: bool,
    /// Bytes written since the last tick.
    written: usize,
    /// Bytes were read, or a blocked write went on, since the last tick.
    has_moved: bool,
    watch: Option<Watch>,
    has_failed: bool,
}

/// The state while a reply is awaited or a transfer runs.
#[derive(Debug)]
struct Watch {
    tick: Pin<Box<Sleep>>,
    /// Counted in ticks, so that a suspension of this process is not blamed on the peer.
    silent: Duration,
    is_transfer: bool,
    last: Option<socket::Counters>,
}

impl<S> MonitoredStream<S> {
    /// Wraps the client's end. `socket` is the TCP socket that `stream` owns, if any; `link` refers
    /// to it from now on.
    pub fn client(
        stream: S,
        socket: Option<RawFd>,
        link: &Link,
        timeout: Duration,
    ) -> MonitoredStream<S> {
        *link.socket() = socket;
        MonitoredStream {
            stream,
            socket,
            link: link.clone(),
            throttle: Throttle::new(socket),
            timeout,
            sent: Frames::new(true),
            received: Frames::new(false),
            is_blocked: false,
            written: 0,
            has_moved: false,
            watch: None,
            has_failed: false,
        }
    }

    /// As [`client`](Watched::client), for the server's end.
    pub fn server(
        stream: S,
        socket: Option<RawFd>,
        link: &Link,
        timeout: Duration,
    ) -> MonitoredStream<S> {
        let mut watched = MonitoredStream::client(stream, socket, link, timeout);
        std::mem::swap(&mut watched.sent, &mut watched.received);
        watched
    }

    fn is_waiting(&self) -> bool {
        self.is_blocked || self.sent.pings > self.received.ping_replies
    }

    /// Runs the ticks that are due, and registers for the next one.
    fn poll_watch(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let is_needed = self.is_waiting() || self.written >= BULK;
        match &self.watch {
            None if is_needed => {
                let (last, tick) = (self.socket.and_then(socket::counters), Box::pin(sleep(TICK)));
                let (silent, is_transfer) = (Duration::ZERO, self.written >= BULK);
                self.watch = Some(Watch { tick, silent, is_transfer, last });
                self.has_moved = false;
            }
            Some(watch) if !is_needed && !watch.is_transfer => self.watch = None,
            _ => {}
        }
        while self.watch.as_mut().is_some_and(|watch| watch.tick.as_mut().poll(cx).is_ready()) {
            self.tick();
        }
        match self.has_failed {
            true => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not respond")),
            false => Ok(()),
        }
    }

    fn tick(&mut self) {
        let Some(mut watch) = self.watch.take() else { return };
        let now = self.socket.and_then(socket::counters);
        let mut has_moved = std::mem::take(&mut self.has_moved);
        let mut is_sending = std::mem::take(&mut self.written) >= BULK;
        self.throttle.remeasure();
        if let (Some(now), Some(last)) = (now, watch.last) {
            let delivered = now.acknowledged - last.acknowledged;
            has_moved |= delivered + (now.received - last.received) >= PROGRESS_MIN;
            is_sending |= watch.is_transfer && now.backlog > 0;
        }
        let is_silent = self.is_waiting() && !has_moved;
        watch.silent = if is_silent { watch.silent + TICK } else { Duration::ZERO };
        (watch.is_transfer, watch.last) = (is_sending, now);
        let factor = if is_sending || self.is_blocked { TRANSFER_FACTOR } else { 1 };
        self.has_failed = watch.silent >= self.timeout * factor;
        if !self.has_failed && (is_sending || self.is_waiting()) {
            watch.tick.set(sleep(TICK));
            self.watch = Some(watch);
        }
    }

    fn wrote<'a>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
        offered: impl Iterator<Item = &'a [u8]>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(mut left)) = result {
            self.written = self.written.saturating_add(left);
            self.throttle.spend(left);
            for bytes in offered {
                let len = left.min(bytes.len());
                self.sent.scan(&bytes[..len]);
                left -= len;
            }
        }
        self.after_write(cx, result)
    }

    fn after_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.has_moved |= self.is_blocked && result.is_ready();
        self.is_blocked = result.is_pending();
        self.poll_watch(cx)?;
        result
    }
}

impl<S> Drop for MonitoredStream<S> {
    fn drop(&mut self) {
        // The link may already belong to the next connection.
        self.link.socket().take_if(|socket| Some(*socket) == self.socket);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if result.is_pending() {
            self.poll_watch(cx)?;
        } else {
            self.received.scan(&buf.filled()[before..]);
            self.has_moved = true;
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = match self.throttle.poll_credit(cx, buf.len()) {
            Poll::Ready(len) => Pin::new(&mut self.stream).poll_write(cx, &buf[..len]),
            Poll::Pending => Poll::Pending,
        };
        self.wrote(cx, result, [buf].into_iter())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = bufs.iter().map(|buf| buf.len()).sum();
        if self.throttle.poll_credit(cx, len) != Poll::Ready(len) {
            let first = bufs.iter().find(|buf| !buf.is_empty());
            return self.poll_write(cx, first.map_or(&[], |buf| buf));
        }
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.wrote(cx, result, bufs.iter().map(|buf| &**buf))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.after_write(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.after_write(cx, result)
    }
}

impl<S: Connected> Connected for MonitoredStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::ping;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::timeout;

    const LIMIT: Duration = Duration::from_secs(2);

    /// A server's end that has sent a ping, and its client.
    async fn pinged() -> (MonitoredStream<DuplexStream>, DuplexStream) {
        let (ours, mut peer) = duplex(64);
        let mut ours = MonitoredStream::server(ours, None, &Link::default(), LIMIT);
        peer.write_all(&[0; 24]).await.unwrap();
        ours.write_all(&ping(false)).await.unwrap();
        (ours, peer)
    }

    #[tokio::test]
    async fn unanswered_ping_fails_the_connection() {
        let (mut ours, _peer) = pinged().await;
        let error = ours.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn reply_behind_slow_data_keeps_the_connection_also_when_it_is_idle_afterwards() {
        let (mut ours, mut peer) = pinged().await;
        let trickle = async {
            peer.write_all(&[0, 0, 16, 0, 0, 0, 0, 0, 1]).await.unwrap();
            let mut pace = tokio::time::interval(LIMIT / 8);
            for _ in 0..16 {
                pace.tick().await;
                peer.write_all(b"x").await.unwrap();
            }
            peer.write_all(&ping(true)).await.unwrap();
        };
        let mut all = Vec::new();
        let (read, ()) = tokio::join!(timeout(LIMIT * 4, ours.read_to_end(&mut all)), trickle);
        assert!(read.is_err(), "the connection ended: {read:?}");
        assert!(ours.watch.is_none(), "an idle connection has a timer");
    }

    #[tokio::test]
    async fn write_that_is_never_read_fails_the_connection() {
        let (ours, _peer) = duplex(64);
        let mut ours = MonitoredStream::client(ours, None, &Link::default(), TICK);
        assert_eq!(ours.write_all(&[0; 100]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
