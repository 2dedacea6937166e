//! Cables between nodes that can be cut: each node reaches each other one through a relay of its own. While a cable is
//! cut, bytes and new connections wait in it, as a network repeats what is lost until it arrives.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How soon those who wait notice that a cable is whole again.
const PAUSE: Duration = Duration::from_millis(5);

/// Cables of all pairs of nodes, by who connects and to whom.
pub(crate) struct Cables(BTreeMap<(usize, usize), Cable>);

struct Cable {
    /// Where the node connects that uses it.
    entry: SocketAddr,
    is_cut: Arc<AtomicBool>,
}

impl Cables {
    /// Cables between nodes that listen at `nodes`.
    pub(crate) fn between(nodes: &[SocketAddr]) -> Self {
        let pairs = (0..nodes.len()).flat_map(|from| (0..nodes.len()).map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from != to);
        Self(pairs.map(|(from, to)| ((from, to), Cable::to(nodes[to]))).collect())
    }

    /// Where node `from` reaches the others.
    pub(crate) fn of(&self, from: usize) -> Vec<SocketAddr> {
        let own = self.0.iter().filter(|((it, _), _)| *it == from);
        own.map(|(_, cable)| cable.entry).collect()
    }

    /// Cuts all cables of a node, or joins them again.
    pub(crate) fn cut(&self, node: usize, is_cut: bool) {
        let own = self.0.iter().filter(|((from, to), _)| *from == node || *to == node);
        own.for_each(|(_, cable)| cable.is_cut.store(is_cut, Ordering::SeqCst));
    }
}

impl Cable {
    fn to(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (entry, is_cut) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let cut = Arc::clone(&is_cut);
        std::thread::spawn(move || {
            for near in listener.incoming() {
                let (near, cut) = (near.unwrap(), Arc::clone(&cut));
                std::thread::spawn(move || {
                    wait(&cut);
                    let Ok(far) = TcpStream::connect(node) else { return }; // it is down: hang up
                    let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
                    let cut_back = Arc::clone(&cut);
                    std::thread::spawn(move || relay(back.0, back.1, &cut_back));
                    relay(near, far, &cut);
                });
            }
        });
        Self { entry, is_cut }
    }
}

fn wait(is_cut: &AtomicBool) {
    while is_cut.load(Ordering::SeqCst) {
        std::thread::sleep(PAUSE);
    }
}

/// Passes bytes on until either end hangs up.
fn relay(mut from: TcpStream, mut to: TcpStream, is_cut: &AtomicBool) {
    to.set_nodelay(true).ok(); // if it is gone already, writing to it fails
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        wait(is_cut);
        if to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    // Either may be gone already.
    from.shutdown(std::net::Shutdown::Both).ok();
    to.shutdown(std::net::Shutdown::Both).ok();
}
