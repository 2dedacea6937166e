//! A stream wrapper that splits reads and writes into small chunks, as networks do.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::num::to_usize;
use crate::{Prng, Stream};

/// A stream that transfers a random, limited number of bytes per read or write.
#[derive(Debug)]
pub struct ChunkedStream<S> {
    inner: S,
    /// The maximum chunk size, or 0 for no limit.
    chunk_bytes: u64,
    writes_whole: bool,
    prng: Prng,
    local: SocketAddr,
    peer: SocketAddr,
}

impl<S> ChunkedStream<S> {
    /// Wraps `inner`, a connection between `local` and `peer`. Chunks have up to `chunk_bytes` bytes, where 0 means no
    /// limit.
    pub fn new(
        inner: S,
        chunk_bytes: u32,
        prng: Prng,
        local: SocketAddr,
        peer: SocketAddr,
    ) -> Self {
        let chunk_bytes = u64::from(chunk_bytes);
        Self { inner, chunk_bytes, writes_whole: false, prng, local, peer }
    }

    /// Splits only reads, for simulated networks in which each write is expensive.
    #[must_use]
    pub fn without_write_splits(mut self) -> Self {
        self.writes_whole = true;
        self
    }

    /// Chooses how many of `len` bytes the next read or write transfers.
    fn next_chunk_len(&mut self, len: usize) -> usize {
        if self.chunk_bytes == 0 || len == 0 {
            return len;
        }
        to_usize(self.prng.between(1, self.chunk_bytes)).min(len)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ChunkedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.chunk_bytes == 0 {
            return Pin::new(&mut self.inner).poll_read(cx, buf);
        }
        let limit = self.next_chunk_len(buf.remaining());
        let mut piece = vec![0; limit];
        let mut part = ReadBuf::new(&mut piece);
        match Pin::new(&mut self.inner).poll_read(cx, &mut part) {
            Poll::Ready(Ok(())) => {
                buf.put_slice(part.filled());
                Poll::Ready(Ok(()))
            }
            other => other,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ChunkedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let limit = if self.writes_whole { buf.len() } else { self.next_chunk_len(buf.len()) };
        let piece = buf.get(..limit).unwrap_or(buf);
        Pin::new(&mut self.inner).poll_write(cx, piece)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for ChunkedStream<S> {
    fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn set_nodelay(&self, _on: bool) {}

    fn set_keepalive_secs(&self, _secs: u32) {}
}
