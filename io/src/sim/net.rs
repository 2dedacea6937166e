//! In-memory sockets of one machine, for tests of a server.
//!
//! Every host name resolves to this machine, and listeners are identified by port. Delivery is immediate and never
//! fails. Network partitions, delays and other machines belong to the `sim` package.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::DuplexStream;
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use super::chunked_stream::ChunkedStream;
use super::num::mix_seed;
use crate::limits::{SIM_ACCEPT_QUEUE, SIM_STREAM_BYTES};
use crate::{Listener, Net, NetError, NetErrorKind, NetFut, Prng, Stream};

type MemStream = ChunkedStream<DuplexStream>;

type IncomingConnection = (MemStream, SocketAddr);

/// Listeners of one machine.
#[derive(Debug)]
pub(crate) struct Sockets {
    state: Mutex<NetState>,
    root: u64,
    chunk_bytes: u32,
}

#[derive(Debug)]
struct NetState {
    listeners: BTreeMap<u16, mpsc::Sender<IncomingConnection>>,
    next_port: u16,
    streams: u64,
}

/// The first ephemeral port, for clients and for listeners that bind port 0.
const FIRST_FREE_PORT: u16 = 49_152;

impl Sockets {
    pub(crate) fn new(root: u64, chunk_bytes: u32) -> Arc<Self> {
        let state = NetState { listeners: BTreeMap::new(), next_port: FIRST_FREE_PORT, streams: 0 };
        Arc::new(Self { state: Mutex::new(state), root: mix_seed(root, 0x006e_6574), chunk_bytes })
    }

    fn state(&self) -> MutexGuard<'_, NetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes all listeners, as when their process exits.
    pub(crate) fn close(&self) {
        let closed = std::mem::take(&mut self.state().listeners);
        drop(closed);
    }

    /// Creates an in-memory connection, and returns its client end and its server end.
    fn connected_pair(&self, client: SocketAddr, server: SocketAddr) -> (MemStream, MemStream) {
        let number = {
            let mut state = self.state();
            state.streams += 1;
            state.streams
        };
        let (near, far) = tokio::io::duplex(SIM_STREAM_BYTES);
        let end = |inner, local, peer, side| {
            let draw = Prng::new(mix_seed(mix_seed(self.root, number), side));
            ChunkedStream::new(inner, self.chunk_bytes, draw, local, peer)
        };
        (end(near, client, server, 0), end(far, server, client, 1))
    }
}

impl NetState {
    fn free_port(&mut self) -> u16 {
        loop {
            let port = self.next_port;
            self.next_port = self.next_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
            if !self.listeners.contains_key(&port) {
                return port;
            }
        }
    }
}

/// Sockets of one machine, in memory.
#[derive(Debug, Clone)]
pub struct MemNet {
    sockets: Arc<Sockets>,
}

impl MemNet {
    pub(crate) fn new(sockets: Arc<Sockets>) -> Self {
        Self { sockets }
    }

    fn listen(&self, addr: SocketAddr) -> Result<MemListener, NetError> {
        let mut state = self.sockets.state();
        let port = if addr.port() == 0 { state.free_port() } else { addr.port() };
        if state.listeners.contains_key(&port) {
            return Err(net_error("bind", &addr.to_string(), NetErrorKind::AddressInUse));
        }
        let (sender, arrivals) = mpsc::channel(SIM_ACCEPT_QUEUE);
        state.listeners.insert(port, sender.clone());
        let local = SocketAddr::new(addr.ip(), port);
        let sockets = Arc::clone(&self.sockets);
        Ok(MemListener { sockets, local, sender, arrivals: AsyncMutex::new(arrivals) })
    }

    fn dial(&self, host: &str, port: u16) -> Result<MemStream, NetError> {
        let refused = || net_error("connect", &format!("{host}:{port}"), NetErrorKind::Refused);
        let (listener, client_port) = {
            let mut state = self.sockets.state();
            let listener = state.listeners.get(&port).cloned().ok_or_else(refused)?;
            (listener, state.free_port())
        };
        let (client, server) = (local_addr(client_port), local_addr(port));
        let (near, far) = self.sockets.connected_pair(client, server);
        listener.try_send((far, client)).map_err(|_| refused())?;
        Ok(near)
    }
}

fn local_addr(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

fn net_error(op: &'static str, addr: &str, kind: NetErrorKind) -> NetError {
    NetError { op, addr: addr.to_owned(), kind, errno: None }
}

impl Net for MemNet {
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        Box::pin(async move { Ok(Box::new(self.listen(addr)?) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        Box::pin(async move { Ok(Box::new(self.dial(host, port)?) as Box<dyn Stream>) })
    }

    fn resolve<'a>(&'a self, _host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        Box::pin(async move { Ok(vec![local_addr(port)]) })
    }
}

/// An in-memory listener, which closes when it is dropped or its process exits.
struct MemListener {
    sockets: Arc<Sockets>,
    local: SocketAddr,
    sender: mpsc::Sender<IncomingConnection>,
    arrivals: AsyncMutex<mpsc::Receiver<IncomingConnection>>,
}

impl Listener for MemListener {
    fn accept(&self) -> NetFut<'_, (Box<dyn Stream>, SocketAddr)> {
        Box::pin(async move {
            let arrival = self.arrivals.lock().await.recv().await;
            match arrival {
                Some((stream, peer)) => Ok((Box::new(stream) as Box<dyn Stream>, peer)),
                None => Err(net_error("accept", &self.local.to_string(), NetErrorKind::Reset)),
            }
        })
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

impl Drop for MemListener {
    fn drop(&mut self) {
        let mut state = self.sockets.state();
        let own = |sender: &mpsc::Sender<IncomingConnection>| sender.same_channel(&self.sender);
        if state.listeners.get(&self.local.port()).is_some_and(own) {
            state.listeners.remove(&self.local.port());
        }
    }
}
