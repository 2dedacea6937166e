//! Implements the product's `Net` trait on turmoil's simulated TCP.
//!
//! turmoil does not retransmit, so a stream that loses a segment stalls forever. Callers must therefore use a deadline
//! and reconnect, which the contract of `Net` requires anyway.
//!
//! turmoil has no bandwidth limit either. Its file system is not used, because it tears only prefixes and has no failed
//! fsyncs.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use sierradb_io::sim::ChunkedStream;
use sierradb_io::{ClusterLink, Listener, Net, NetError, NetErrorKind, NetFut, Prng, Stream};
use turmoil::net::{TcpListener, TcpStream};

use crate::link::addresses::ClusterAddresses;
use crate::link::filter::{FilteredLink, MessageDrops};
use crate::workload::session::PORT;

/// A connection between two hosts.
pub type TurmoilStream = ChunkedStream<TcpStream>;

/// Creates sockets on the turmoil host that runs the calling task.
#[derive(Debug, Default)]
pub struct TurmoilNet {
    seed: u64,
    chunk_bytes: u32,
    streams: AtomicU64,
    /// Set once the client port accepts connections.
    is_serving: Arc<AtomicBool>,
    losses: Arc<MessageDrops>,
    addresses: Arc<ClusterAddresses>,
}

impl TurmoilNet {
    /// Creates a network whose sockets read at most `chunk_bytes` at once. Zero means no limit.
    pub fn new(seed: u64, chunk_bytes: u32) -> Self {
        Self { seed, chunk_bytes, ..Self::default() }
    }

    /// Makes the network set `is_serving` once the client port accepts connections.
    #[must_use]
    pub fn with_serving_flag(self, is_serving: Arc<AtomicBool>) -> Self {
        Self { is_serving, ..self }
    }

    /// Makes the cluster link on this network lose the messages that `losses` selects.
    #[must_use]
    pub fn with_drops(self, losses: Arc<MessageDrops>) -> Self {
        Self { losses, ..self }
    }

    /// Makes connections to other nodes follow the moves in `addresses`.
    #[must_use]
    pub fn with_addresses(self, addresses: Arc<ClusterAddresses>) -> Self {
        Self { addresses, ..self }
    }

    fn wrap(&self, stream: TcpStream) -> io::Result<TurmoilStream> {
        let (mut local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        // Simulated clients are also operators, so a server sees them on its own machine, as through an SSH tunnel. Other
        // servers (`n1` and so on) stay on other machines, and so need a login or the secret to join.
        let is_client =
            || turmoil::reverse_lookup(peer.ip()).is_some_and(|it| !it.starts_with('n'));
        if local.port() == PORT && is_client() {
            local.set_ip(peer.ip());
        }
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        let rng = Prng::new(self.seed ^ (number << 20) ^ 0x736f_636b);
        // Do not split writes: each becomes a message, and turmoil scans all queued messages on every send.
        Ok(ChunkedStream::new(stream, self.chunk_bytes, rng, local, peer).without_write_splits())
    }

    /// Connects to `host` and `port`. Simulated clients use this too.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub async fn dial(&self, host: &str, port: u16) -> Result<TurmoilStream, NetError> {
        let stream = match self.addresses.route(host, port) {
            Some(owner) => TcpStream::connect((owner.as_str(), port)).await,
            // A vacant address either drops packets or refuses the connection.
            None if self.seed.is_multiple_of(2) => std::future::pending().await,
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        let error = |error| net_error("connect", &format!("{host}:{port}"), &error);
        stream.and_then(|stream| self.wrap(stream)).map_err(error)
    }
}

/// Returns whether `name` is a simulated host name, such as `n1` for a server or `c1` for a client.
fn is_host_name(name: &str) -> bool {
    name.strip_prefix(['n', 'c']).is_some_and(|number| number.parse::<u8>().is_ok())
}

fn net_error(op: &'static str, addr: &str, error: &io::Error) -> NetError {
    let kind = match error.kind() {
        io::ErrorKind::AddrInUse => NetErrorKind::AddressInUse,
        io::ErrorKind::AddrNotAvailable => NetErrorKind::AddressUnavailable,
        io::ErrorKind::ConnectionRefused => NetErrorKind::Refused,
        io::ErrorKind::ConnectionReset => NetErrorKind::Reset,
        _ => NetErrorKind::Other(error.to_string()),
    };
    NetError { op, addr: addr.to_owned(), kind, errno: None }
}

impl Net for TurmoilNet {
    fn wrap_link(&self, link: Arc<dyn ClusterLink>) -> Arc<dyn ClusterLink> {
        let losses = Arc::clone(&self.losses);
        let filter = move |peer, class, body: Bytes| {
            (!losses.should_drop(peer, class, &body)).then_some(body)
        };
        Arc::new(FilteredLink { link, filter, has_watchdog: true })
    }

    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        Box::pin(async move {
            // turmoil binds only to the unspecified address.
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await;
            let listener =
                listener.map_err(|error| net_error("bind", &addr.to_string(), &error))?;
            let local = SocketAddr::new(addr.ip(), listener.local_addr().unwrap_or(addr).port());
            let net = Self::new(self.seed, self.chunk_bytes)
                .with_serving_flag(Arc::clone(&self.is_serving));
            Ok(Box::new(TurmoilListener { listener, local, net }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        Box::pin(async move { Ok(Box::new(self.dial(host, port).await?) as Box<dyn Stream>) })
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        Box::pin(async move {
            // Pass only simulated host names to turmoil, because an unknown name would abort the simulation.
            let found = if is_host_name(host) { Ok(turmoil::lookup(host)) } else { host.parse() };
            let found = found.map(|ip| vec![SocketAddr::new(ip, port)]);
            let kind = NetErrorKind::UnknownHost;
            found.map_err(|_| NetError { op: "resolve", addr: host.to_owned(), kind, errno: None })
        })
    }
}

struct TurmoilListener {
    listener: TcpListener,
    local: SocketAddr,
    net: TurmoilNet,
}

impl Listener for TurmoilListener {
    fn accept(&self) -> NetFut<'_, (Box<dyn Stream>, SocketAddr)> {
        Box::pin(async move {
            if self.local.port() == PORT {
                self.net.is_serving.store(true, Ordering::Relaxed);
            }
            let error = |error| net_error("accept", &self.local.to_string(), &error);
            let (stream, peer) = self.listener.accept().await.map_err(error)?;
            let stream = self.net.wrap(stream).map_err(error)?;
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}
