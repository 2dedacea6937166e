//! Bytes between processes: the RESP connections of SierraDB, and the links between its nodes.
//!
//! [`Decoder`] turns bytes of a client into requests, within limits; [`Encoder`] turns replies into bytes of RESP2 or
//! RESP3. Both are free of sockets. [`Outgoing`] keeps the order and the byte budgets of what waits to be written,
//! [`Connection`] moves bytes between all these and a socket, and [`Acceptor`] lets clients in. [`TlsAcceptor`] encrypts
//! for them.
//!
//! [`Links`] keeps nodes connected.
//!
//! Nothing in here knows the store; which commands exist is the business of `sierradb-protocol`.

mod budget;
mod connection;
pub mod limits;
mod link;
mod listener;
mod outgoing;
mod peeked;
mod resp;
mod tls;

pub use budget::{OutputBudget, OutputLease, WaitCount, Waiting};
pub use connection::{Connection, Reading, Turn};
pub use link::{
    Call, LinkOptions, LinkPort, Links, ProbeError, host_and_port, multiaddr, socket_addr,
};
#[cfg(feature = "libp2p")]
pub use link::{Finding, P2pOptions};
pub use listener::{Acceptor, Client, ClientCounts, ClientPlace};
pub use outgoing::{Outgoing, PushClosed, PushSender, Replies};
pub use peeked::peek;
pub use resp::{Access, Decoder, Dialect, Encoder, ProtocolError};
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use tls::parse_certificates;
pub use tls::{Pems, TlsAcceptor, TlsConnector, TlsError, TlsFiles, Validity};
