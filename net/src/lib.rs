//! Networking for SierraDB: RESP connections from clients, and links between nodes.
//!
//! [`Acceptor`] accepts clients up to a limit, and [`TlsAcceptor`] adds TLS. A [`Connection`] moves bytes between a socket
//! and two buffers: the [`Decoder`], which parses requests, and [`OutputBuffer`], which holds replies and pushes that an
//! [`Encoder`] has written as RESP2 or RESP3. An [`OutputBudget`] limits the output memory of all connections together.
//!
//! [`RespClient`] is the other end of such a connection. [`Links`] keeps one connection to each other node of a cluster.
//!
//! # Invariants
//!
//! - The decoder and the encoder perform no I/O.
//! - The size of a request or frame is checked against a [limit](limits) before it is buffered.
//! - This crate knows neither the store nor what a command does; `sierradb-protocol` defines the commands.

mod budget;
mod client;
mod connection;
pub mod limits;
mod link;
mod listener;
mod outgoing;
mod peeked;
mod resp;
mod tls;

// Only the benchmarks use it, so Cargo would report it as unused.
#[cfg(feature = "bench")]
use criterion as _;

pub use budget::{OutputBudget, OutputLease};
pub use client::{Endpoint, REPLY_TIMEOUT, RespClient, RespError};
pub use connection::{Connection, IoEvent, ReadMode};
pub use link::{
    Admission, Candidate, DirectoryState, ForeignDial, LinkOptions, LinkPort, Links, ProbeError,
    Visited, host_and_port, is_same_machine, multiaddr, socket_addr, split_address,
};
#[cfg(feature = "libp2p")]
pub use link::{MdnsMode, P2pOptions};
pub use listener::{Acceptor, Client, ClientCounts, ClientSlot};
pub use outgoing::{OutputBuffer, PushClosed, PushSender, ReplyWriter};
pub use peeked::peek;
pub use resp::{AuthState, Decoder, Dialect, Encoder, InvalidReply, ProtocolError, ReplyDecoder};
#[cfg(feature = "fuzzing")]
pub use tls::parse_certificates;
pub use tls::{PemFiles, TlsAcceptor, TlsConnector, TlsError, TlsFiles, Validity};
