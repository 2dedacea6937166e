//! The traits for TCP sockets, and their errors.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::{ClusterLink, Fut};

/// Future of a network operation.
pub type NetFut<'a, T> = Fut<'a, Result<T, NetError>>;

/// Opens TCP sockets and resolves host names.
///
/// # Contract
/// `connect` and streams have no timeout of their own and can stay half-open forever, so every request and subscription
/// must set one. A successful write does not imply delivery.
pub trait Net: Send + Sync {
    /// Listens on `addr`; port 0 picks a free one.
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>>;

    /// Like [`Net::bind`], but an IPv6 address never accepts IPv4 connections.
    fn bind_one_family(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        self.bind(addr)
    }

    /// Connects to a host name or address.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>>;

    /// Resolves a host name to at least one address, in the resolver's order.
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>>;

    /// Lets the simulator lose single messages of a cluster link that runs on this network.
    fn wrap_link(&self, link: Arc<dyn ClusterLink>) -> Arc<dyn ClusterLink> {
        link
    }
}

/// A listening socket.
pub trait Listener: Send + Sync {
    /// Accepts the next connection, and returns it with the peer's address.
    fn accept(&self) -> NetFut<'_, (Box<dyn Stream>, SocketAddr)>;

    /// Accepts the next connection with a reserved file descriptor, sends it `why` and closes it. Call this after
    /// [`NetErrorKind::Exhausted`]. Returns whether `why` was sent.
    fn turn_away(&self, _why: &'static [u8]) -> Fut<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    fn local_addr(&self) -> SocketAddr;
}

/// A connected socket. It has no timeout and can stay half-open forever. A successful write does not imply delivery.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns the remote address.
    fn peer_addr(&self) -> SocketAddr;

    /// Returns the local address.
    fn local_addr(&self) -> SocketAddr;

    /// Switches Nagle's delay off (`true`) or on; best effort.
    fn set_nodelay(&self, on: bool);

    /// Sends keep-alive probes after this many idle seconds; best effort.
    fn set_keepalive_secs(&self, secs: u32);

    /// Limits the socket's unsent data to about this many bytes, above which writes wait. Best effort.
    fn set_max_unsent_bytes(&self, _bytes: u32) {}

    /// Whether the peer is known to have closed its sending side, even if there is unread data. It costs a system call.
    fn is_peer_closed(&self) -> bool {
        false
    }
}

/// A failed network operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{op} {addr}: {kind}", addr = if addr.is_empty() { "socket" } else { addr })]
pub struct NetError {
    /// The operation that failed: `bind`, `accept`, `connect` or `resolve`.
    pub op: &'static str,
    /// The address that the operation used.
    pub addr: String,
    /// The category of the error.
    pub kind: NetErrorKind,
    /// The system's error number.
    pub errno: Option<i32>,
}

/// Class of a network error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetErrorKind {
    /// Another socket has this address.
    AddressInUse,
    /// The address does not belong to this machine, or this process is not permitted to use it.
    AddressUnavailable,
    /// The connection was refused, because nothing listens at the address.
    Refused,
    /// The connection was reset or is gone.
    Reset,
    /// The operation timed out.
    TimedOut,
    /// The name does not resolve.
    UnknownHost,
    /// The system is out of file descriptors or memory, which may be temporary.
    Exhausted,
    /// Any other error, with the system's message.
    Other(String),
}

impl fmt::Display for NetErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AddressInUse => "Address already in use",
            Self::AddressUnavailable => "Address not available",
            Self::Refused => "Connection refused",
            Self::Reset => "Connection reset",
            Self::TimedOut => "Timed out",
            Self::UnknownHost => "Unknown host",
            Self::Exhausted => "Out of file descriptors",
            Self::Other(text) => text,
        })
    }
}
