//! Links between nodes: one connection per pair, frames in order, whoever connected first.

mod address;
mod calls;
mod dial;
#[cfg(feature = "libp2p")]
mod finder;
mod frame;
mod handshake;
mod introduction;
mod links;
#[cfg(feature = "libp2p")]
mod p2p;
mod rivals;
#[cfg(feature = "libp2p")]
mod secure;
mod session;
mod state;
#[cfg(test)]
mod tests;
mod wires;

pub use address::{host_and_port, multiaddr, socket_addr};
pub use calls::{Call, ProbeError};
#[cfg(feature = "libp2p")]
pub use finder::Finding;
pub use links::{LinkOptions, Links};
#[cfg(feature = "libp2p")]
pub use p2p::P2pOptions;
pub use wires::LinkPort;
