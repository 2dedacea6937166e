//! Opens the byte streams of a store, and measures how long each has been silent.
//!
//! The `redis` crate can only limit the whole time of a request, which a large page on a slow network would always exceed.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::{ConnectionAddr, ConnectionInfo};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::store::session::lock;
use crate::connection::dial::Transport;
use crate::base::system::Stopwatch;

#[expect(clippy::disallowed_types, reason = "a client runs in an application, not in a simulation")]
type Socket = tokio::net::TcpStream;

/// An address with its login.
pub(crate) struct Endpoint {
    pub(crate) info: ConnectionInfo,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<tokio_rustls::TlsConnector>,
}

impl Endpoint {
    pub(crate) async fn open(&self, traffic: &Arc<Traffic>) -> io::Result<Box<dyn Transport>> {
        let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) =
            self.info.addr()
        else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let socket = connect(host, *port).await?;
        self.configure(&SockRef::from(&socket))?;
        traffic.record_progress();
        let stream = MeteredSocket { socket, traffic: Arc::clone(traffic), was_full: false };
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let name = host.clone().try_into().map_err(io::Error::other)?;
            return Ok(Box::new(tls.connect(name, stream).await?));
        }
        Ok(Box::new(stream))
    }

    fn configure(&self, socket: &SockRef<'_>) -> io::Result<()> {
        let settings = self.info.tcp_settings();
        #[cfg(target_os = "linux")]
        if let Err(error) = socket.set_tcp_notsent_lowat(crate::store::limits::UNSENT_MAX_BYTES) {
            tracing::debug!(%error, "failed to limit the unsent bytes of a socket");
        }
        socket.set_tcp_nodelay(settings.nodelay())?;
        settings.keepalive().map_or(Ok(()), |it| socket.set_tcp_keepalive(it))
    }
}

/// Tries all addresses of a host at once, because one that drops packets would use up the time limit.
async fn connect(host: &str, port: u16) -> io::Result<Socket> {
    let addresses = tokio::net::lookup_host((host, port)).await?;
    let attempts: Vec<_> = addresses.map(|it| Box::pin(Socket::connect(it))).collect();
    if attempts.is_empty() {
        return Err(io::Error::other(format!("the host {host} has no address")));
    }
    Ok(select_ok(attempts).await?.0)
}

/// The times at which bytes last moved on a connection.
pub(crate) struct Traffic(Mutex<Times>);

struct Times {
    progress: Stopwatch,
    /// It starts with the first write after the last progress.
    unanswered: Option<Stopwatch>,
}

impl Traffic {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Times { progress: Stopwatch::start(), unanswered: None }))
    }

    /// Returns the time since the other side last sent or accepted bytes.
    pub(crate) fn silence(&self) -> Duration {
        lock(&self.0).progress.elapsed()
    }

    /// Returns how much of that time a request has been waiting, even if its caller has given up.
    pub(crate) fn unanswered(&self) -> Duration {
        lock(&self.0).unanswered.map_or(Duration::ZERO, |it| it.elapsed())
    }

    fn record_progress(&self) {
        *lock(&self.0) = Times { progress: Stopwatch::start(), unanswered: None };
    }
}

struct MeteredSocket {
    socket: Socket,
    traffic: Arc<Traffic>,
    was_full: bool,
}

impl AsyncRead for MeteredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.traffic.record_progress();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        if written.is_ready() {
            // The kernel also takes bytes for a frozen node. Only new room in a full buffer shows that the node reads.
            if self.was_full {
                self.traffic.record_progress();
            }
            lock(&self.traffic.0).unanswered.get_or_insert_with(Stopwatch::start);
        }
        self.was_full = written.is_pending();
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
