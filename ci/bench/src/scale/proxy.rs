//! A TCP proxy on 127.0.0.1 that delays the connections between nodes.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 64 << 10;
/// The chunks in flight in one direction of a connection. At the limit, the sender waits.
const CHUNKS_MAX: usize = 1_024;

/// The proxy in front of one node. It stops listening when it is dropped.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    round_trip_ms: AtomicU64,
    connections: AtomicUsize,
    is_closed: AtomicBool,
}

impl Proxy {
    pub(super) fn start(target: SocketAddr, round_trip_ms: u32) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { address: listener.local_addr()?, shared: Arc::default() };
        proxy.delay(round_trip_ms);
        let shared = Arc::clone(&proxy.shared);
        thread::spawn(move || {
            while let Ok((near, _)) = listener.accept()
                && !shared.is_closed.load(Relaxed)
            {
                let shared = Arc::clone(&shared);
                // An error closes the connection, and the node dials again.
                thread::spawn(move || shared.serve(&near, &TcpStream::connect(target)?));
            }
        });
        Ok(proxy)
    }

    pub(super) fn delay(&self, round_trip_ms: u32) {
        self.shared.round_trip_ms.store(round_trip_ms.into(), Relaxed);
    }

    pub(super) fn connections(&self) -> usize {
        self.shared.connections.load(Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Relaxed);
        TcpStream::connect(self.address).ok(); // wakes the listener, unless it has already ended
    }
}

impl Shared {
    fn serve(&self, near: &TcpStream, far: &TcpStream) -> io::Result<()> {
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        self.connections.fetch_add(1, Relaxed);
        thread::scope(|scope| {
            for (mut from, mut to) in [(near, far), (far, near)] {
                let (sender, in_flight) = sync_channel(CHUNKS_MAX);
                scope.spawn(move || {
                    let mut buffer = vec![0; CHUNK_BYTES];
                    while let Ok(len @ 1..) = from.read(&mut buffer) {
                        let delay = Duration::from_millis(self.round_trip_ms.load(Relaxed)) / 2;
                        let chunk = buffer.get(..len).unwrap_or_default().to_vec();
                        if sender.send((Instant::now() + delay, chunk)).is_err() {
                            break;
                        }
                    }
                });
                scope.spawn(move || {
                    let written = in_flight.into_iter().try_for_each(|(due, chunk)| {
                        thread::sleep(due.saturating_duration_since(Instant::now()));
                        to.write_all(&chunk)
                    });
                    written.and(to.shutdown(Shutdown::Both))
                });
            }
        });
        self.connections.fetch_sub(1, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_delays_both_directions_and_passes_on_a_close() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Proxy::start(listener.local_addr().unwrap(), 40).unwrap();
        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut server, start) = (listener.accept().unwrap().0, Instant::now());
        client.write_all(b"ping").unwrap();
        server.read_exact(&mut [0; 4]).unwrap();
        assert_eq!(proxy.connections(), 1);
        server.write_all(b"pong").unwrap();
        drop(server);
        assert_eq!(io::read_to_string(client).unwrap(), "pong");
        assert!(start.elapsed() >= Duration::from_millis(40));
    }
}
