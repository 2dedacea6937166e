//! Links between the nodes of a cluster: the production implementation of `ClusterLink`.
//!
//! A node [dials](dial) its seeds, the last known address of each member, and addresses that it learns from mDNS or from
//! another node's [introduction]. A connection is plain TCP ([`transport`]), or is secured by the Noise handshake of libp2p.
//! Both sides then send a greeting ([`handshake`]), after which the [`session`] carries checksummed [frames](frame).
//! A server that is not a member yet can [`visit`] a node.
//!
//! # Invariants
//!
//! - One connection per pair of nodes is in use, whichever side dialed.
//! - Frames of one class reach a peer in order. Frames may be lost when a connection ends.
//! - Without a cluster secret, a new node on another machine gets no link and cannot visit ([`admission`]).
//! - A node of another cluster gets no link, and a second process cannot take over the link of a live, trusted peer
//!   ([`id_conflicts`]).

mod address;
mod admission;
mod dial;
#[cfg(feature = "libp2p")]
mod discovery;
mod foreign;
mod foreign_dials;
mod frame;
mod handshake;
mod id_conflicts;
mod introduction;
mod links;
#[cfg(feature = "libp2p")]
mod p2p;
#[cfg(feature = "libp2p")]
mod secure;
mod session;
mod state;
#[cfg(test)]
mod tests;
mod transport;
mod visit;

pub use address::{host_and_port, multiaddr, socket_addr, split_address};
pub use admission::{Admission, is_same_machine};
#[cfg(feature = "libp2p")]
pub use discovery::MdnsMode;
pub use foreign_dials::{ForeignDial, ProbeError};
pub use handshake::{Candidate, DirectoryState};
pub use links::{LinkOptions, Links};
#[cfg(feature = "libp2p")]
pub use p2p::P2pOptions;
pub use transport::LinkPort;
pub use visit::Visited;
