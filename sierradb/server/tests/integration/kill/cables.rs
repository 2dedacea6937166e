//! Simulates network partitions with one TCP proxy (a cable) for each ordered pair of nodes. While a cable is cut, it
//! delays data and new connections instead of dropping them, as TCP retransmission would.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The interval at which a blocked proxy thread checks whether the simulated network partition has ended.
const PAUSE: Duration = Duration::from_millis(5);

/// The proxies between all nodes, keyed by source and destination node.
pub(crate) struct Cables(BTreeMap<(usize, usize), Cable>);

struct Cable {
    /// The address at which the proxy listens for the source node.
    entry: SocketAddr,
    is_cut: Arc<AtomicBool>,
}

impl Cables {
    /// Starts the proxies between the nodes that listen at `nodes`.
    pub(crate) fn between(nodes: &[SocketAddr]) -> Self {
        let pairs = (0..nodes.len()).flat_map(|from| (0..nodes.len()).map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from != to);
        Self(pairs.map(|(from, to)| ((from, to), Cable::to(nodes[to]))).collect())
    }

    /// Returns the proxy addresses through which node `from` reaches its peers.
    pub(crate) fn of(&self, from: usize) -> Vec<SocketAddr> {
        let own = self.0.iter().filter(|((it, _), _)| *it == from);
        own.map(|(_, cable)| cable.entry).collect()
    }

    /// Cuts or restores all connections of a node.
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
                    let Ok(far) = TcpStream::connect(node) else { return }; // the node is down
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

/// Forwards bytes until either socket closes.
fn relay(mut from: TcpStream, mut to: TcpStream, is_cut: &AtomicBool) {
    to.set_nodelay(true).ok(); // a closed socket is detected by the next write
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        wait(is_cut);
        if to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    // Either socket may already be closed.
    from.shutdown(std::net::Shutdown::Both).ok();
    to.shutdown(std::net::Shutdown::Both).ok();
}
