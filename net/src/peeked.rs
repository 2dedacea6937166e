//! A socket whose first byte has been inspected and can still be read.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use sierradb_io::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// Waits for the first byte of `stream`. Returns that byte and a stream that still begins with it.
///
/// # Errors
/// Fails if the read fails, or with `UnexpectedEof` if the stream is empty.
pub async fn peek(mut stream: Box<dyn Stream>) -> io::Result<(u8, Box<dyn Stream>)> {
    let first = stream.read_u8().await?;
    Ok((first, Box::new(PeekedStream { first: Some(first), stream })))
}

struct PeekedStream {
    first: Option<u8>,
    stream: Box<dyn Stream>,
}

impl Stream for PeekedStream {
    fn peer_addr(&self) -> SocketAddr {
        self.stream.peer_addr()
    }

    fn local_addr(&self) -> SocketAddr {
        self.stream.local_addr()
    }

    fn set_nodelay(&self, on: bool) {
        self.stream.set_nodelay(on);
    }

    fn set_keepalive_secs(&self, secs: u32) {
        self.stream.set_keepalive_secs(secs);
    }

    fn set_max_unsent_bytes(&self, bytes: u32) {
        self.stream.set_max_unsent_bytes(bytes);
    }

    fn is_peer_closed(&self) -> bool {
        self.stream.is_peer_closed()
    }
}

impl AsyncRead for PeekedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(first) = self.first.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for PeekedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
