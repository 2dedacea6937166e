//! Three servers with one bucket and two partitions, each on its own simulated machine.
//!
//! They share one network in memory, so their ports are not those of the test machine.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join3;
use sierradb_io::sim::{MemNet, SimConfig, SimHost, run};
use sierradb_io::{
    Class, ClusterLink, Fut, LinkEvent, Listener, Net, NetFut, NodeId, SendError, Shutdown, Stream,
};
use sierradb_server::Server;
use sierradb_server::config::Transport;

use super::{SimClient, SimServer};
use crate::resp::{Fields, integer};
use crate::wire::harness::configure;

/// How long a read waits for the local replica before it asks another node.
pub(super) const READ_WAIT: Duration = Duration::from_millis(200);
// These ids apply if every node has a replica.
const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// Every node has a replica.
    Replicated,
    /// Only the leader has a replica.
    OneReplica,
    /// Like `Replicated`, but the leader announces no support for the feature flag `group-settings`.
    OldLeader,
}

pub(super) struct SimCluster {
    pub(super) leader: SimServer,
    pub(super) follower: SimServer,
    leader_id: NodeId,
    net: Arc<SharedNet>,
}

impl SimCluster {
    /// Runs `test` with a new cluster, a connection to its leader, and a connection to its follower.
    pub(super) fn run(setup: Setup, test: impl AsyncFnOnce(&Self, SimClient, SimClient)) {
        run(1, async |host| {
            let net = Arc::new(SharedNet {
                net: host.net(),
                setup,
                is_cut: Arc::default(),
                full: Arc::default(),
                sent: Arc::default(),
            });
            let servers = Box::pin(join3(start(&net, 0), start(&net, 1), start(&net, 2))).await;
            let mut servers = <[SimServer; 3]>::from(servers);
            let mut client = servers[0].connect().await;
            let mut leader_id = LEADER;
            if setup == Setup::OneReplica {
                let holder = integer(&client.succeed("ECLUSTER WHERE 0").await.list("replicas")[0]);
                leader_id = NodeId(u32::try_from(holder).unwrap() + 1);
                servers.swap(0, usize::try_from(holder).unwrap());
            } else {
                client.succeed("ECLUSTER TRANSFER 0 0").await;
            }
            let [leader, follower, third] = servers;
            let cluster = Self { leader, follower, leader_id, net };
            cluster.sleep(Duration::from_secs(2)).await;
            test(&cluster, cluster.leader.connect().await, cluster.follower.connect().await).await;
            for server in [cluster.leader, cluster.follower, third] {
                assert_eq!(server.host.panics(), [""; 0]);
            }
        });
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.leader.io.sleep(duration).await;
    }

    /// Drops the Raft messages to the follower from now on. It can still send requests to the other nodes.
    pub(super) fn stop_replication(&self) {
        self.net.is_cut.store(true, Ordering::Relaxed);
    }

    /// Leaves the leader no room for requests and replies on its links for a while.
    pub(super) async fn fill_links(&self, duration: Duration) {
        let drained = Shutdown::new();
        *self.net.full.lock().unwrap() = Some((self.leader_id, drained.clone()));
        self.sleep(duration).await;
        *self.net.full.lock().unwrap() = None;
        drained.cancel();
    }

    /// Returns how often `text` has occurred in the messages between the nodes.
    pub(super) fn times_sent(&self, text: &str) -> usize {
        self.net
            .sent
            .lock()
            .unwrap()
            .windows(text.len())
            .filter(|it| *it == text.as_bytes())
            .count()
    }
}

async fn start(net: &Arc<SharedNet>, index: u64) -> SimServer {
    let factor = if net.setup == Setup::OneReplica { 1 } else { 3 };
    let addresses = [9191, 9192, 9193].map(|port| format!("/ip4/127.0.0.1/tcp/{port}"));
    let settings = format!(
        "bucket.count = 1
         partition.count = 2
         node.count = 3
         node.index = {index}
         cluster.seeds = {addresses:?}
         network.cluster_address = '{}'
         network.mdns = false
         replication.factor = {factor}
         replication.buffer_timeout_ms = {}",
        addresses[usize::try_from(index).unwrap()],
        READ_WAIT.as_millis()
    );
    let mut config = configure(Path::new("/"), &settings);
    config.cluster.as_mut().unwrap().transport = Transport::Tcp;
    let host = SimHost::new(1, SimConfig { host: index, ..SimConfig::default() });
    let io = host.boot().with_net(Arc::<SharedNet>::clone(net));
    let server = Server::start(io.clone(), config).await.unwrap();
    SimServer { host, io, server }
}

#[derive(Clone)]
struct SharedNet {
    net: MemNet,
    setup: Setup,
    is_cut: Arc<AtomicBool>,
    /// The node whose links have no room for replies, and the signal that ends that.
    full: Arc<Mutex<Option<(NodeId, Shutdown)>>>,
    sent: Arc<Mutex<Vec<u8>>>,
}

impl Net for SharedNet {
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        self.net.bind(addr)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        self.net.connect(host, port)
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        self.net.resolve(host, port)
    }

    fn wrap_link(&self, link: Arc<dyn ClusterLink>) -> Arc<dyn ClusterLink> {
        Arc::new(FilteredLink { link, net: self.clone() })
    }
}

struct FilteredLink {
    link: Arc<dyn ClusterLink>,
    net: SharedNet,
}

impl FilteredLink {
    fn full_until(&self, class: Class) -> Option<Shutdown> {
        let (node, drained) = self.net.full.lock().unwrap().clone()?;
        (node == self.local() && class == Class::Rpc).then_some(drained)
    }
}

impl ClusterLink for FilteredLink {
    fn try_send(&self, peer: NodeId, class: Class, body: Bytes) -> Result<(), SendError> {
        if peer == FOLLOWER && class == Class::Raft && self.net.is_cut.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.full_until(class).is_some() {
            return Err(SendError::Full);
        }
        let (mut body, flag) = (body.to_vec(), b"group-settings");
        if self.net.setup == Setup::OldLeader
            && self.local() == LEADER
            && let Some(at) = body.windows(flag.len()).position(|it| it == flag)
        {
            body[at] = b'x';
        }
        self.net.sent.lock().unwrap().extend(&body);
        self.link.try_send(peer, class, body.into())
    }

    fn local(&self) -> NodeId {
        self.link.local()
    }

    fn set_peers(&self, peers: &[(NodeId, String)]) {
        self.link.set_peers(peers);
    }

    fn ready(&self, peer: NodeId, class: Class) -> Fut<'_, ()> {
        match self.full_until(class) {
            Some(drained) => Box::pin(async move { drained.cancelled().await }),
            None => self.link.ready(peer, class),
        }
    }

    fn recv(&self) -> Fut<'_, LinkEvent> {
        self.link.recv()
    }
}
