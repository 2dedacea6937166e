//! Servers on simulated machines that have their own IP addresses, and the encrypted links of production.
//!
//! The machines share the ports of one network in memory, so server `n` uses the ports 9090 + n and 9190 + n.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use sierradb_io::sim::{ChunkedStream, MemNet, SimConfig, SimHost, run};
use sierradb_io::{ClusterLink, Io, Listener, Net, NetFut, Prng, Shutdown, Stream, TaskName};
use sierradb_protocol::Value;
use sierradb_server::config::{
    Config, ConfigFile, MachineInfo, MdnsScope, Sources, Transport, check, load,
};

use super::SimClient;

/// Long enough for any start, join or replacement.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Routes {
    /// The machine and the bound address of each listening port.
    listeners: BTreeMap<u16, (IpAddr, IpAddr)>,
    /// The source and destination address of the connection from each port.
    connections: BTreeMap<u16, (IpAddr, IpAddr)>,
    /// The attempts to connect to a loopback address.
    loopback_dials: usize,
    /// The links that mDNS would announce, each with its machine.
    announced: Vec<(IpAddr, Weak<dyn ClusterLink>)>,
}

/// The network as one machine sees it.
#[derive(Clone)]
struct MachineNet {
    ip: IpAddr,
    net: MemNet,
    routes: Arc<Mutex<Routes>>,
    /// Whether to play mDNS for the nodes on this machine.
    discovers: bool,
}

fn with_ips(stream: Box<dyn Stream>, local: IpAddr, peer: IpAddr) -> Box<dyn Stream> {
    let local = SocketAddr::new(local, stream.local_addr().port());
    let peer = SocketAddr::new(peer, stream.peer_addr().port());
    Box::new(ChunkedStream::new(stream, 0, Prng::new(0), local, peer))
}

impl Net for MachineNet {
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        Box::pin(async move {
            let listener = self.net.bind(addr).await?;
            let port = listener.local_addr().port();
            self.routes.lock().unwrap().listeners.insert(port, (self.ip, addr.ip()));
            Ok(Box::new(MachineListener(listener, self.routes.clone())) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        Box::pin(async move {
            let to: IpAddr = host.parse().unwrap();
            let (from, machine) = if to.is_loopback() { (to, self.ip) } else { (self.ip, to) };
            self.routes.lock().unwrap().loopback_dials += usize::from(to.is_loopback());
            let listener = self.routes.lock().unwrap().listeners.get(&port).copied();
            let is_open = listener.is_some_and(|(at, bound)| {
                at == machine && (bound.is_unspecified() || bound == to)
            });
            let stream = self.net.connect(host, if is_open { port } else { 1 }).await?;
            self.routes.lock().unwrap().connections.insert(stream.local_addr().port(), (from, to));
            Ok(with_ips(stream, from, to))
        })
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        Box::pin(async move { Ok(vec![SocketAddr::new(host.parse().unwrap(), port)]) })
    }

    fn wrap_link(&self, link: Arc<dyn ClusterLink>) -> Arc<dyn ClusterLink> {
        if self.discovers {
            let announced = &mut self.routes.lock().unwrap().announced;
            let found =
                announced.iter().filter(|it| it.0 == self.ip).filter_map(|it| it.1.upgrade());
            let address = |it: Arc<dyn ClusterLink>| {
                (it.local(), format!("/ip4/{}/tcp/{}", self.ip, it.listens().unwrap().port()))
            };
            link.set_peers(&found.map(address).collect::<Vec<_>>());
            announced.push((self.ip, Arc::downgrade(&link)));
        }
        link
    }
}

struct MachineListener(Box<dyn Listener>, Arc<Mutex<Routes>>);

impl Listener for MachineListener {
    fn accept(&self) -> NetFut<'_, (Box<dyn Stream>, SocketAddr)> {
        Box::pin(async move {
            let (stream, peer) = self.0.accept().await?;
            let (from, to) = self.1.lock().unwrap().connections[&peer.port()];
            Ok((with_ips(stream, to, from), SocketAddr::new(from, peer.port())))
        })
    }

    fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }
}

/// Returns the configuration of a small server with these TOML settings.
pub(super) fn config_of(settings: &str) -> Config {
    let text = format!(
        "dir = '/db'\nbucket.count = 1\nstorage.min_free_bytes = 0
             segment = {{ size_bytes = 131072, preallocate = 'reserve' }}\n{settings}"
    );
    let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
    let loaded = load(&Sources { file, ..Sources::default() }).unwrap();
    check(loaded, &MachineInfo::default()).unwrap()
}

struct Process {
    host: SimHost,
    net: MachineNet,
    error: Arc<Mutex<Option<String>>>,
}

pub(super) struct Machines {
    io: Io,
    servers: Vec<Process>,
}

impl Machines {
    /// Runs `test` with stopped servers. Server `n` is on the machine `10.0.0.{machines[n]}`.
    pub(super) fn run(machines: &[u8], test: impl AsyncFnOnce(&mut Self)) {
        run(1, async |world| {
            let routes = Arc::<Mutex<Routes>>::default();
            let process = |(host, machine): (_, &u8)| Process {
                host: SimHost::new(1, SimConfig { host, ..SimConfig::default() }),
                net: MachineNet {
                    ip: [10, 0, 0, *machine].into(),
                    net: world.net(),
                    routes: routes.clone(),
                    discovers: false,
                },
                error: Arc::default(),
            };
            let servers = (1..).zip(machines).map(process).collect();
            let mut machines = Self { io: world.boot(), servers };
            test(&mut machines).await;
            machines.servers.iter().for_each(|it| assert_eq!(it.host.panics(), [""; 0]));
        });
    }

    pub(super) fn disk(&self, server: usize) -> &SimHost {
        &self.servers[server].host
    }

    /// Returns the settings of a server that other machines can reach, with a password.
    pub(super) fn reachable(server: usize) -> String {
        format!(
            "network.client_address = '0.0.0.0:909{server}'
             network.cluster_address = '/ip4/0.0.0.0/tcp/919{server}'
             auth.password = 'pw'\n"
        )
    }

    /// Like `reachable`, for one of three founders that have the servers `seeds` as seeds.
    pub(super) fn founder(&self, server: usize, seeds: [usize; 3]) -> String {
        let seeds = seeds.map(|it| format!("/ip4/{}/tcp/919{it}", self.servers[it].net.ip));
        let (index, own) = (server % 3, Self::reachable(server));
        format!("{own}node.count = 3\nnode.index = {index}\ncluster.seeds = {seeds:?}\n")
    }

    /// Starts or restarts a server with these TOML settings.
    pub(super) fn start(&mut self, server: usize, settings: &str) {
        self.kill(server);
        let mut config = config_of(settings);
        let Process { host, net, error } = &mut self.servers[server];
        let seeker = config.cluster.as_mut().filter(|it| it.mdns_scope != MdnsScope::Off);
        // libp2p would send real multicast.
        net.discovers = seeker.map(|it| it.transport = Transport::Tcp).is_some();
        *error = Arc::default();
        let (io, error) = (host.boot().with_net(Arc::new(net.clone())), error.clone());
        let served = sierradb_server::run(io.clone(), config, Shutdown::new());
        let body = async move {
            let ended = served.await;
            *error.lock().unwrap() = ended.err().map(|it| it.to_string());
        };
        io.spawner().spawn(TaskName { role: "server", key: 0 }, Box::pin(body));
    }

    pub(super) fn kill(&mut self, server: usize) {
        self.disk(server).kill();
        self.disk(server).drop_tasks();
    }

    pub(super) fn wipe(&mut self, server: usize) {
        self.kill(server);
        self.disk(server).wipe();
    }

    pub(super) fn loopback_dials(&self) -> usize {
        self.servers[0].net.routes.lock().unwrap().loopback_dials
    }

    /// Gives the servers time to do whatever they are going to do.
    pub(super) async fn settle(&self) {
        self.io.sleep(PATIENCE).await;
    }

    /// Asserts that a server has ended with an error that contains `words`.
    pub(super) fn assert_failed(&self, server: usize, words: &str) {
        let error = self.servers[server].error.lock().unwrap().clone();
        assert!(error.as_ref().is_some_and(|it| it.contains(words)), "{server}: {error:?}");
    }

    /// Sends a command from the server's own machine. Returns `None` if its client port is closed.
    pub(super) async fn call(&self, server: usize, line: &str) -> Option<Value> {
        let port = 9090 + u16::try_from(server).unwrap();
        let stream = self.servers[server].net.connect("127.0.0.1", port).await.ok()?;
        let mut client = SimClient { stream, input: Vec::new() };
        client.call("AUTH pw").await; // fails on a server without a password
        Some(client.call(line).await)
    }

    /// Connects from the machine of the server `from` to the public address of `server`.
    pub(super) async fn connect(&self, from: usize, server: usize) -> SimClient {
        let (ip, port) = (self.servers[server].net.ip, 9090 + u16::try_from(server).unwrap());
        let stream = self.servers[from].net.connect(&ip.to_string(), port).await.unwrap();
        SimClient { stream, input: Vec::new() }
    }

    /// Returns the servers that can store an event.
    pub(super) async fn serving(&self) -> Vec<usize> {
        let mut serving = Vec::new();
        for server in 0..self.servers.len() {
            let reply = self.call(server, "EAPPEND orders Placed").await;
            serving.extend(reply.filter(|it| !matches!(it, Value::Error { .. })).map(|_| server));
        }
        serving
    }
}
