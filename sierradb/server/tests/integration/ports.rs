//! Ports for servers that must know their address before they start, or keep it across restarts.

use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// The ports to reserve from. They are below the ephemeral port ranges of Linux and macOS, so the OS never assigns them
/// to other sockets. `cargo ci clients`, which may run at the same time, takes the ports above them.
const RANGE: Range<u16> = 20_000..24_000;

/// UDP sockets that act as locks: each keeps other tests and test processes from picking the same TCP port until this
/// process ends.
static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Reserves a TCP port on 127.0.0.1 that is free now.
pub(crate) fn reserve() -> u16 {
    let try_port = |port| {
        let reservation = UdpSocket::bind(("127.0.0.1", port)).ok()?;
        // The probe does not listen, because a process that another thread starts holds a copy until its `exec`.
        let probe = tokio::net::TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind(SocketAddr::from(([127, 0, 0, 1], port))).ok().map(|()| (port, reservation))
    };
    let (port, reservation) = RANGE.into_iter().find_map(try_port).expect("a port is free");
    RESERVED.lock().expect("no holder panics").push(reservation);
    port
}

/// Reserves a port and returns its loopback address.
pub(crate) fn address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], reserve()))
}
