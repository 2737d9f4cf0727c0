//! Connections that count the bytes they write, to tell when a call has left the process.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// Counts the bytes written by successive connections to one server. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteCounter(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    has_reply: AtomicBool,
    /// The value of `written` at the last flush.
    flushed: watch::Sender<u64>,
}

impl WriteCounter {
    /// The bytes written so far.
    pub(super) fn count(&self) -> u64 {
        self.0.written.load(Ordering::Acquire)
    }

    /// Whether the server has sent anything.
    pub(super) fn has_reply(&self) -> bool {
        self.0.has_reply.load(Ordering::Relaxed)
    }

    /// Returns when `count` bytes are written and flushed.
    pub(super) async fn reaches(&self, count: u64) {
        // Fails only if the sender is gone, which is ours.
        let _ = self.0.flushed.subscribe().wait_for(|flushed| *flushed >= count).await;
    }
}

/// A connection that counts.
#[derive(Debug)]
pub(super) struct CountingStream<C> {
    inner: C,
    written: WriteCounter,
}

impl<C> CountingStream<C> {
    pub(super) fn new(inner: C, written: WriteCounter) -> CountingStream<C> {
        CountingStream { inner, written }
    }

    fn wrote(&self, result: io::Result<usize>) -> Poll<io::Result<usize>> {
        if let Ok(count) = &result {
            self.written.0.written.fetch_add(*count as u64, Ordering::AcqRel);
        }
        Poll::Ready(result)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for CountingStream<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.written.0.has_reply.store(true, Ordering::Relaxed);
        }
        result
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for CountingStream<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.inner).poll_write(cx, buf));
        self.wrote(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, bufs));
        self.wrote(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.inner).poll_flush(cx));
        if result.is_ok() {
            let count = self.written.count();
            let flushed = &self.written.0.flushed;
            flushed.send_if_modified(|flushed| std::mem::replace(flushed, count) != count);
        }
        Poll::Ready(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn written_is_what_the_other_side_can_read() {
        let written = WriteCounter::default();
        let (here, mut there) = duplex(8);
        let mut counted = CountingStream::new(here, written.clone());
        assert_eq!(counted.write(b"123456789").await.unwrap(), 8, "there is no more room");
        assert_eq!(written.count(), 8);
        let eight = written.reaches(8);
        tokio::pin!(eight);
        let pending = poll_fn(|cx| Poll::Ready(eight.as_mut().poll(cx).is_pending()));
        assert!(pending.await, "not flushed yet");
        counted.flush().await.unwrap();
        eight.await;
        there.read_exact(&mut [0; 8]).await.unwrap();
        // The next connection goes on counting.
        let (here, _there) = duplex(8);
        let mut next = CountingStream::new(here, written.clone());
        next.write_all(b"9").await.unwrap();
        next.flush().await.unwrap();
        written.reaches(9).await;
    }
}
