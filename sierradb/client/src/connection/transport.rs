//! Opens the byte streams to the nodes, and measures how long each has been silent.
//!
//! The `redis` crate can only limit the whole time of a request, which a large page on a slow network would always exceed.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::{ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::limits::{KEEPALIVE, KEEPALIVE_PROBES_MAX};
use crate::base::sync::lock;
use crate::base::system::Stopwatch;

pub(crate) const TLS_FEATURE_MISSING: &str =
    "a rediss:// address needs the Cargo feature tls of sierradb-client";

#[expect(clippy::disallowed_types, reason = "a client runs in an application, not in a simulation")]
type Socket = tokio::net::TcpStream;

/// An open byte stream to a server, such as a TCP or TLS connection.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// The options of a client that say how to reach its nodes.
#[derive(Clone, Default)]
pub(crate) struct TransportOptions {
    #[cfg(feature = "tls")]
    pub(crate) tls: super::tls::Certificates,
}

impl TransportOptions {
    /// Returns true if certificates are set, which all addresses must then use.
    pub(crate) fn requires_tls(&self) -> bool {
        cfg_select! {
            feature = "tls" => !self.tls.is_empty(),
            _ => false,
        }
    }

    /// Returns the endpoint of each node, or says what is wrong with the options.
    pub(crate) fn endpoints(&self, nodes: &[ConnectionInfo]) -> Result<Vec<Endpoint>, String> {
        let mut endpoints = Vec::new();
        #[cfg(feature = "tls")]
        let mut connector = None;
        for node in nodes {
            let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) =
                node.addr()
            else {
                return Err("the server listens only on TCP: use redis:// or rediss://".into());
            };
            let is_tls = matches!(node.addr(), ConnectionAddr::TcpTls { .. });
            if !is_tls && self.requires_tls() {
                return Err(
                    "a redis:// address would ignore the certificates: use rediss://".into()
                );
            }
            // Another crate can make `redis` accept the address.
            if is_tls && !cfg!(feature = "tls") {
                return Err(TLS_FEATURE_MISSING.into());
            }
            #[cfg(feature = "tls")]
            if is_tls && connector.is_none() {
                let invalid = |error| format!("a certificate is invalid: {error}");
                connector = Some(self.tls.connector().map_err(invalid)?);
            }
            // Do not send `CLIENT SETINFO`. Most restricted users lack the permission, and each denial would appear in
            // `ACL LOG`.
            let login = node.redis_settings().clone().set_skip_set_lib_name();
            endpoints.push(Endpoint {
                host: host.clone(),
                port: *port,
                login: login.set_protocol(ProtocolVersion::RESP3),
                #[cfg(feature = "tls")]
                tls: connector.clone().filter(|_| is_tls),
            });
        }
        Ok(endpoints)
    }
}

/// An address with its login.
pub(crate) struct Endpoint {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) login: RedisConnectionInfo,
    #[cfg(feature = "tls")]
    tls: Option<tokio_rustls::TlsConnector>,
}

impl Endpoint {
    pub(super) async fn open(&self, traffic: &Arc<Traffic>) -> io::Result<Box<dyn Transport>> {
        let socket = connect(&self.host, self.port).await?;
        configure(&SockRef::from(&socket))?;
        let stream = MeteredSocket::new(socket, traffic);
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let name = self.host.clone().try_into().map_err(io::Error::other)?;
            return Ok(Box::new(tls.connect(name, stream).await?));
        }
        Ok(Box::new(stream))
    }
}

fn configure(socket: &SockRef<'_>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket.set_tcp_notsent_lowat(super::limits::UNSENT_MAX_BYTES) {
        tracing::debug!(%error, "failed to limit the unsent bytes of a socket");
    }
    socket.set_tcp_nodelay(true)?;
    // A dead host sends nothing, so a connection that only receives needs keepalives to detect the failure.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES_MAX))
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

struct MeteredSocket<S> {
    socket: S,
    traffic: Arc<Traffic>,
    was_full: bool,
}

impl<S> MeteredSocket<S> {
    /// Wraps a socket that has just connected, which counts as progress.
    fn new(socket: S, traffic: &Arc<Traffic>) -> Self {
        traffic.record_progress();
        Self { socket, traffic: Arc::clone(traffic), was_full: false }
    }
}

impl<S: Transport> AsyncRead for MeteredSocket<S> {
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

impl<S: Transport> AsyncWrite for MeteredSocket<S> {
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
