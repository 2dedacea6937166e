//! Any number of cluster nodes, each on its own simulated machine.
//!
//! They share one network in memory, so their ports are not those of the test machine.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sierradb_io::Io;
use sierradb_io::sim::{SimConfig, SimHost, run};
use sierradb_protocol::Value;
use sierradb_server::Server;
use sierradb_server::config::Transport;

use super::net::SharedNet;
use super::{SimClient, SimServer};
use crate::resp::{Fields, integer};
use crate::wire::harness::configure;

pub(super) struct SimNodes {
    /// The clock of the test, which runs even while nodes are paused.
    pub(super) io: Io,
    pub(super) net: SharedNet,
    pub(super) hosts: Vec<SimHost>,
    pub(super) servers: Vec<Option<SimServer>>,
    /// The TOML settings for each node's next start.
    pub(super) settings: Vec<String>,
}

impl SimNodes {
    /// Runs `test` with a new cluster that has a node for each entry of `settings`.
    pub(super) fn run(settings: &[impl ToString], test: impl AsyncFnOnce(&mut Self)) {
        run(1, async |host| {
            let settings = settings.iter().map(ToString::to_string).collect();
            let mut nodes = Self::start(&host, SharedNet::new(host.net()), settings, true).await;
            nodes.sleep_ms(2_000).await;
            test(&mut nodes).await;
            nodes.assert_no_panic();
        });
    }

    /// Starts the nodes. Unless `is_new`, they have keys already, so the cluster counts as an upgraded one.
    pub(super) async fn start(
        world: &SimHost,
        net: SharedNet,
        settings: Vec<String>,
        is_new: bool,
    ) -> Self {
        let host = |host| SimHost::new(1, SimConfig { host, ..SimConfig::default() });
        let hosts = (0..).take(settings.len()).map(host).collect();
        let mut nodes = Self { io: world.boot(), net, hosts, servers: Vec::new(), settings };
        for (byte, host) in (1..).zip(&nodes.hosts).filter(|_| !is_new) {
            host.put_file("/db/node.key", &[byte; 32]);
        }
        let servers = join_all((0..nodes.hosts.len()).map(|it| nodes.launch(it))).await;
        nodes.servers = servers.into_iter().map(Some).collect();
        nodes
    }

    async fn launch(&self, index: usize) -> SimServer {
        let (count, host) = (self.hosts.len(), self.hosts[index].clone());
        let addresses =
            Vec::from_iter((9191..).take(count).map(|port| format!("/ip4/127.0.0.1/tcp/{port}")));
        let settings = format!(
            "node.count = {count}
             node.index = {index}
             cluster.seeds = {addresses:?}
             network.cluster_address = '{}'
             network.mdns = false
             {}",
            addresses[index], self.settings[index]
        );
        let mut config = configure(Path::new("/"), &settings);
        config.cluster.as_mut().unwrap().transport = Transport::Tcp;
        let io = host.boot().with_net(Arc::new(self.net.clone()));
        let server = Server::start(io.clone(), config).await.unwrap();
        SimServer { host, io, server }
    }

    pub(super) async fn stop(&mut self, index: usize) {
        self.servers[index].take().unwrap().stop().await;
        self.hosts[index].kill();
        self.hosts[index].drop_tasks();
    }

    pub(super) async fn start_again(&mut self, index: usize) {
        self.servers[index] = Some(self.launch(index).await);
    }

    pub(super) async fn connect(&self, index: usize) -> SimClient {
        self.servers[index].as_ref().unwrap().connect().await
    }

    /// Sends a command that must succeed to a node.
    pub(super) async fn call(&self, index: usize, line: &str) -> Value {
        self.connect(index).await.succeed(line).await
    }

    /// Returns the nodes that hold a partition, according to node 0.
    pub(super) async fn holders(&self, partition: usize) -> Vec<usize> {
        let replicas = self.call(0, &format!("ECLUSTER WHERE {partition}")).await.list("replicas");
        replicas.iter().map(|it| usize::try_from(integer(it)).unwrap()).collect()
    }

    pub(super) async fn sleep_ms(&self, ms: u64) {
        self.io.sleep(Duration::from_millis(ms)).await;
    }

    pub(super) fn assert_no_panic(&self) {
        self.hosts.iter().for_each(|it| assert_eq!(it.panics(), [""; 0]));
    }
}
