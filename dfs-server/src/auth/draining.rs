//! A connection that can be read to its end after the peer has died.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// Requests that a client sent before it died must still be executed
/// (`docs/internals/design/delegated-directories.md`), but HTTP/2 drops a connection and its unread data as
/// soon as a write fails. This wrapper discards failed writes instead, so the peer's death shows
/// only after all its bytes were read.
#[derive(Debug)]
pub struct DrainingStream<S> {
    stream: S,
    /// A write has failed.
    gone: bool,
}

impl<S> DrainingStream<S> {
    /// Wraps a connection.
    pub fn new(stream: S) -> DrainingStream<S> {
        DrainingStream { stream, gone: false }
    }

    /// Replaces a write error with `instead` and marks the peer as gone.
    fn wrote<T>(&mut self, done: io::Result<T>, instead: T) -> io::Result<T> {
        Ok(done.unwrap_or_else(|error| {
            tracing::debug!(%error, "the peer is gone; draining its remaining data");
            self.gone = true;
            instead
        }))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DrainingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DrainingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.gone {
            return Poll::Ready(Ok(buf.len()));
        }
        let done = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        Poll::Ready(self.wrote(done, buf.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = bufs.iter().map(|buf| buf.len()).sum();
        if self.gone {
            return Poll::Ready(Ok(len));
        }
        let done = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs));
        Poll::Ready(self.wrote(done, len))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gone {
            return Poll::Ready(Ok(()));
        }
        let done = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        Poll::Ready(self.wrote(done, ()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for DrainingStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use super::DrainingStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    #[tokio::test]
    async fn lasting_connection_is_read_to_its_end_after_its_peer_died() {
        let (mut peer, stream) = UnixStream::pair().unwrap();
        let mut stream = DrainingStream::new(stream);
        peer.write_all(b"the last words").await.unwrap();
        stream.write_all(b"never read").await.unwrap();
        drop(peer);
        stream.write_all(b"an answer").await.unwrap();
        stream.flush().await.unwrap();
        let mut heard = vec![0; 14];
        stream.read_exact(&mut heard).await.unwrap();
        assert_eq!(heard, b"the last words");
        // If the peer died with unread bytes, the end shows as an error instead of end of file.
        assert!(!matches!(stream.read(&mut heard).await, Ok(1..)));
    }
}
