//! Starts and fills a simulated cluster of any size, and connects clients to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use sierradb_io::sim::{SimConfig, SimHost, TaskCleanup, run};
use sierradb_io::{Io, Net, Stream};
use sierradb_protocol::Value;
use sierradb_server::Server;
use sierradb_server::config::{self, ConfigFile, Sources};
use uuid::Uuid;

use super::net::DelayedNet;
use crate::disks::DIR;
use crate::roles::reply::{field, items};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::wire::RespConnection;

const FIRST_CLIENT_PORT: u16 = 10_000;
const FIRST_CLUSTER_PORT: u16 = 20_000;
const PARTITIONS_PER_BUCKET: u16 = 4;
/// The number of events with which each partition starts.
pub(super) const EVENTS: usize = 8;
/// The time in which all nodes learn of new leaders, feature flags and groups.
pub(super) const SETTLE: Duration = Duration::from_secs(2);
/// A start or a request that takes longer fails.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A running cluster with three replicas of each bucket.
pub(super) struct Cluster {
    pub(super) nodes: u16,
    pub(super) buckets: u16,
    pub(super) hosts: Vec<SimHost>,
    pub(super) net: Arc<DelayedNet>,
    world: SimHost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    NoReplica,
}

/// A client's connection, which has no delay.
pub(super) struct Client {
    io: Io,
    wire: RespConnection<Box<dyn Stream>>,
}

impl Cluster {
    /// Runs `body` on a new cluster, which has 16 buckets for every 9 nodes.
    pub(super) fn run<T>(
        seed: u64,
        nodes: u8,
        body: impl AsyncFnOnce(&Self) -> CheckResult<T>,
    ) -> CheckResult<T> {
        run(seed, async |world| {
            let nodes = u16::from(nodes);
            // The sockets of a machine without power must stay open.
            let machine = SimConfig { dead_tasks: TaskCleanup::Hold, ..SimConfig::default() };
            let host = |host| SimHost::new(seed, SimConfig { host, ..machine.clone() });
            let hosts = (1..=u64::from(nodes)).map(host).collect();
            let net =
                DelayedNet { io: world.boot(), direct: world.net(), messages: Arc::default() };
            let cluster = Self { nodes, buckets: nodes * 16 / 9, hosts, net: Arc::new(net), world };
            let result = Box::pin(async {
                let starts = (0..).zip(&cluster.hosts).map(|(node, it)| cluster.start(node, it));
                let started = cluster.net.io.timeout(WAIT_MAX, try_join_all(starts)).await;
                let _servers =
                    started.ok_or_else(|| scale_violation("the cluster did not start"))??;
                cluster.sleep(SETTLE).await;
                try_join_all((0..cluster.partitions()).map(|it| cluster.fill_partition(it)))
                    .await?;
                cluster.sleep(SETTLE).await;
                body(&cluster).await
            })
            .await;
            let panics: Vec<String> = cluster.hosts.iter().flat_map(SimHost::panics).collect();
            cluster.hosts.iter().chain([&cluster.world]).for_each(SimHost::kill);
            cluster.hosts.iter().for_each(SimHost::drop_tasks);
            require(panics.is_empty(), "panic", "server", || panics.join("; ")).and(result)
        })
    }

    async fn start(&self, node: u16, host: &SimHost) -> CheckResult<Server> {
        let text = format!(
            "dir = '{DIR}'
             node = {{ count = {}, index = {node} }}
             bucket.count = {}
             partition.count = {}
             segment = {{ size_bytes = 1048576, preallocate = 'reserve' }}
             cluster.seeds = ['/ip4/127.0.0.1/tcp/{FIRST_CLUSTER_PORT}']
             network.client_address = '127.0.0.1:{}'
             network.cluster_address = '/ip4/127.0.0.1/tcp/{}'",
            self.nodes,
            self.buckets,
            self.partitions(),
            FIRST_CLIENT_PORT + node,
            FIRST_CLUSTER_PORT + node,
        );
        let file = Some(ConfigFile { name: "sim.toml".to_owned(), text });
        let loaded =
            config::load(&Sources { file, ..Sources::default() }).map_err(scale_violation)?;
        let machine =
            config::MachineInfo { cores: 2, process_id: 1, ..config::MachineInfo::default() };
        let mut config = config::check(loaded, &machine).map_err(scale_violation)?;
        if let Some(cluster) = &mut config.cluster {
            (cluster.transport, cluster.call_wait) = (config::Transport::Tcp, Duration::ZERO);
        }
        host.make_dir(DIR);
        let io = host.boot().with_net(Arc::<DelayedNet>::clone(&self.net));
        Server::start(io, config).await.map_err(scale_violation)
    }

    async fn fill_partition(&self, partition: u16) -> CheckResult {
        let mut client = self.connect(partition % self.nodes).await?;
        for _ in 0..EVENTS {
            client.request(&append_request(partition)).await?;
        }
        Ok(())
    }

    pub(super) fn partitions(&self) -> u16 {
        self.buckets * PARTITIONS_PER_BUCKET
    }

    pub(super) fn now(&self) -> Duration {
        self.world.sim_time()
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.net.io.sleep(duration).await;
    }

    pub(super) async fn connect(&self, node: u16) -> CheckResult<Client> {
        let stream = self.net.direct.connect("127.0.0.1", FIRST_CLIENT_PORT + node).await;
        let wire = RespConnection::new(stream.map_err(scale_violation)?);
        let mut client = Client { io: self.net.io.clone(), wire };
        client.request("HELLO 3").await?;
        Ok(client)
    }

    /// Returns the first partition of a bucket in which `node` has `role`, if there is one.
    pub(super) async fn find_partition(&self, node: u16, role: Role) -> CheckResult<Option<u16>> {
        let mut client = self.connect(node).await?;
        let layout = client.request("HELLO 3 LAYOUT").await?;
        let has = |map: &Value, key, item: u16| {
            items(field(map, key)).contains(&Value::Integer(item.into()))
        };
        for bucket in (0..self.buckets).map(|it| (it + node) % self.buckets) {
            let place = client.request(&format!("ECLUSTER WHERE {bucket}")).await?;
            let found = match (has(&layout, "leads", bucket), has(&place, "replicas", node)) {
                (true, _) => Role::Leader,
                (false, true) => Role::Follower,
                (false, false) => Role::NoReplica,
            };
            if found == role {
                return Ok(Some(bucket));
            }
        }
        Ok(None)
    }
}

impl Client {
    /// Sends a request whose arguments are separated by spaces. An error reply is a violation.
    pub(super) async fn request(&mut self, line: &str) -> CheckResult<Value> {
        let words = line.split(' ').map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
        self.wire.send(&[words]).await.map_err(scale_violation)?;
        match self.io.timeout(WAIT_MAX, self.wire.next()).await {
            None => Err(scale_violation(format!("`{line}` got no reply"))),
            Some(Ok(Value::Error { text, .. })) => {
                Err(scale_violation(format!("`{line}` failed: {text}")))
            }
            Some(reply) => reply.map_err(scale_violation),
        }
    }
}

/// Returns a UUID whose hash selects `partition`.
pub(super) fn partition_key(partition: u16) -> Uuid {
    Uuid::from_u128((u128::from(partition) << 46) | 1)
}

pub(super) fn append_request(partition: u16) -> String {
    format!("EAPPEND s{partition} Happened PARTITION_KEY {}", partition_key(partition))
}

pub(super) fn scan_request(partition: u16) -> String {
    format!("ESCAN s{partition} - + PARTITION_KEY {} COUNT {EVENTS}", partition_key(partition))
}

pub(super) fn scale_violation(cause: impl ToString) -> Violation {
    Violation::new("scale", "failed", cause.to_string())
}
