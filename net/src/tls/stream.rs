//! A socket after its TLS handshake. Unlike a plain socket it buffers writes, so it must be flushed.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use sierradb_io::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::explain::with_explanation;

pub(super) struct EncryptedStream(pub(super) TlsStream<Box<dyn Stream>>);

impl Stream for EncryptedStream {
    fn peer_addr(&self) -> SocketAddr {
        self.0.get_ref().0.peer_addr()
    }

    fn local_addr(&self) -> SocketAddr {
        self.0.get_ref().0.local_addr()
    }

    fn set_nodelay(&self, on: bool) {
        self.0.get_ref().0.set_nodelay(on);
    }

    fn set_keepalive_secs(&self, secs: u32) {
        self.0.get_ref().0.set_keepalive_secs(secs);
    }

    fn set_max_unsent_bytes(&self, bytes: u32) {
        self.0.get_ref().0.set_max_unsent_bytes(bytes);
    }

    fn is_peer_closed(&self) -> bool {
        self.0.get_ref().0.is_peer_closed()
    }
}

impl AsyncRead for EncryptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Treat an unexpected EOF as a normal close, because most clients do not send `close_notify`. This is safe,
        // because RESP framing reveals a truncated message.
        Pin::new(&mut self.0).poll_read(context, buffer).map(|read| match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read.map_err(with_explanation),
        })
    }
}

impl AsyncWrite for EncryptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
