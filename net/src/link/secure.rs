//! Mutual authentication of two nodes. Later traffic is encrypted, unless both nodes are on the same machine.
//!
//! Encryption accounts for a fifth of the cost of an append on three nodes. Within one machine it protects nothing,
//! because an attacker who can read or alter local traffic can also read the nodes' memory. A proxy can make a remote
//! connection look local to one side, so encryption is skipped only if both nodes see equal local and remote IP
//! addresses.
//!
//! Each node waits for a byte from its peer before it switches to plaintext, so that a buffered read never mistakes
//! plaintext for ciphertext.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use futures_util::io::BufReader;
use futures_util::{AsyncRead as Read, AsyncReadExt as _, AsyncWrite as Write, AsyncWriteExt as _};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::{PeerId, noise};
use sierradb_io::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::{LINK_READ_BYTES, P2P_READ_BYTES};

/// The libp2p protocol name of Noise. libp2p's upgrade API requires a name, although the nodes do not negotiate
/// protocols.
const NOISE_PROTOCOL: &str = "/noise";

/// The byte that a node sends after the handshake if the socket's local and remote IP addresses are equal.
const SAME_HOST: u8 = 1;

/// Runs the Noise handshake, and returns the peer's identity and the stream to use from then on.
pub(super) async fn noise_handshake(
    noise: noise::Config,
    socket: Box<dyn Stream>,
    is_dialer: bool,
) -> io::Result<(PeerId, Box<dyn Stream>)> {
    let (local, remote) = (socket.local_addr(), socket.peer_addr());
    let is_same = local.ip() == remote.ip();
    let lent = SharedSocket(Arc::new(Mutex::new(socket)));
    let reader = BufReader::with_capacity(LINK_READ_BYTES, lent.clone());
    let proven = match is_dialer {
        true => noise.upgrade_outbound(reader, NOISE_PROTOCOL).await,
        false => noise.upgrade_inbound(reader, NOISE_PROTOCOL).await,
    };
    let (peer, mut secured) = proven.map_err(|error| {
        io::Error::other(format!(
            "handshake failed ({error}): do both nodes have the same cluster.secret?"
        ))
    })?;
    let mut word = [u8::from(is_same)];
    if is_dialer {
        send_byte(&mut secured, word).await?;
        secured.read_exact(&mut word).await?;
    } else {
        secured.read_exact(&mut word).await?;
        word = [word[0] & u8::from(is_same)];
        send_byte(&mut secured, word).await?;
    }
    if word != [SAME_HOST] {
        let read = vec![0; P2P_READ_BYTES].into_boxed_slice();
        return Ok((peer, Box::new(EncryptedStream { stream: secured, read, local, remote })));
    }
    drop(secured);
    let mut plain = lent;
    if is_dialer {
        send_byte(&mut plain, word).await?;
    } else {
        plain.read_exact(&mut word).await?;
    }
    Ok((peer, plain.into_inner()?))
}

async fn send_byte(stream: &mut (impl Write + Unpin), word: [u8; 1]) -> io::Result<()> {
    stream.write_all(&word).await?;
    stream.flush().await
}

/// A shared socket, which can be taken back from Noise after the handshake.
#[derive(Clone)]
struct SharedSocket(Arc<Mutex<Box<dyn Stream>>>);

impl SharedSocket {
    fn lock(&self) -> MutexGuard<'_, Box<dyn Stream>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn into_inner(self) -> io::Result<Box<dyn Stream>> {
        let socket = Arc::into_inner(self.0).ok_or_else(|| io::Error::other("still in use"))?;
        Ok(socket.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Read for SharedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(bytes);
        ready!(Pin::new(&mut *self.lock()).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl Write for SharedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_flush(context)
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(context)
    }
}

/// Adapts an encrypted stream to our `Stream` trait.
struct EncryptedStream<S> {
    stream: S,
    /// A read buffer that is zeroed once, because libp2p reads only into initialized memory.
    read: Box<[u8]>,
    local: SocketAddr,
    remote: SocketAddr,
}

impl<S: Read + Unpin> AsyncRead for EncryptedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, read, .. } = self.get_mut();
        let len = read.len().min(buffer.remaining());
        let room = read.get_mut(..len).unwrap_or_default();
        let count = ready!(Pin::new(stream).poll_read(context, room))?;
        buffer.put_slice(room.get(..count).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl<S: Write + Unpin> AsyncWrite for EncryptedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(context)
    }
}

impl<S: Read + Write + Send + Unpin> Stream for EncryptedStream<S> {
    fn peer_addr(&self) -> SocketAddr {
        self.remote
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn set_nodelay(&self, _: bool) {}

    fn set_keepalive_secs(&self, _: u32) {}
}
