//! Starts a cluster, optionally behind proxies, and sends requests to the leaders of its buckets.
//!
//! Nodes tell each other their real addresses, and dial them unless they are connected. To keep every link on a proxy,
//! the nodes start one by one, and each dials the proxies of all earlier nodes at once. A long delay at startup lets
//! these handshakes end before any real address arrives. A link that breaks later can come back without the proxy, so
//! measurements check the links again at their end.

use super::proxy::Proxy;
use crate::connection::{Connection, REQUEST_TIMEOUT, info_number};
use crate::context::Bench;
use crate::load::{self, LightClient, Load, Sample, Until};
use crate::request::{EVENT_NAME, PAYLOAD, command};
use crate::usage::cpu_time;
use anyhow::{Result, ensure};
use ci::server::{Server, StartingServer, free_address};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

pub(super) const BUCKETS: usize = 16;
pub(super) const PARTITIONS: usize = 64;
const PIPELINE: u64 = 64;
/// The time in which all nodes learn of new leaders, feature flags and groups.
pub(super) const SETTLE: Duration = Duration::from_secs(2);
const STARTUP_ROUND_TRIP_MS: u32 = 300;
const POLL: Duration = Duration::from_millis(20);

/// A running cluster; killed when dropped.
pub(super) struct Nodes {
    pub(super) servers: Vec<Server>,
    /// The ports on which the nodes listen for each other.
    pub(super) ports: Vec<u16>,
    proxies: Vec<Proxy>,
}

impl Nodes {
    /// Starts `count` nodes. They connect through proxies if a round-trip time is given.
    pub(super) fn start(bench: &Bench, count: u16, round_trip_ms: Option<u32>) -> Result<Self> {
        let mut nodes = Self { servers: Vec::new(), ports: Vec::new(), proxies: Vec::new() };
        let (buckets, partitions) = (BUCKETS.to_string(), PARTITIONS.to_string());
        let settings = [
            ("SIERRA_BUCKET__COUNT", buckets.as_str()),
            ("SIERRA_PARTITION__COUNT", &partitions),
            ("SIERRA_MEMORY__LIMIT_BYTES", "536870912"),
            ("SIERRA_SEGMENT__PREALLOCATE", "reserve"),
            ("SIERRA_NETWORK__MDNS", "false"),
        ];
        let (mut starting, mut common) = (Vec::new(), vec![format!("--node-count={count}")]);
        for index in 0..count {
            let mut address = free_address()?;
            let own = [
                format!("--node-index={index}"),
                format!("--cluster-address=/ip4/127.0.0.1/tcp/{}", address.port()),
            ];
            let dir = bench.dir.join(format!("{count}-{index}-{}", address.port()));
            let flags = [common.as_slice(), &own].concat();
            let server = StartingServer::spawn(&bench.ours()?.binary, &dir, 0, &flags, &settings)?;
            starting.push(server);
            retry(|| Ok(TcpStream::connect(address)?))?;
            nodes.ports.push(address.port());
            if round_trip_ms.is_some() {
                let proxy = Proxy::start(address, STARTUP_ROUND_TRIP_MS)?;
                address = proxy.address;
                nodes.proxies.push(proxy);
            }
            common.push(format!("--seed=/ip4/127.0.0.1/tcp/{}", address.port()));
        }
        nodes.servers =
            starting.into_iter().map(StartingServer::wait_ready).collect::<Result<_, _>>()?;
        nodes.delay(round_trip_ms.unwrap_or(0));
        thread::sleep(SETTLE);
        retry(|| nodes.check_proxies())?;
        nodes.leaders()?;
        Ok(nodes)
    }

    pub(super) fn delay(&self, round_trip_ms: u32) {
        self.proxies.iter().for_each(|proxy| proxy.delay(round_trip_ms));
    }

    /// Checks that the proxies carry the one link of each pair of nodes.
    pub(super) fn check_proxies(&self) -> Result<()> {
        let pairs: usize = (0..self.proxies.len()).sum();
        let links: usize = self.proxies.iter().map(Proxy::connections).sum();
        ensure!(links == pairs, "the proxies carry {links} links instead of {pairs}");
        Ok(())
    }

    /// Returns the leader of each bucket, once each has exactly one.
    pub(super) fn leaders(&self) -> Result<Vec<&Server>> {
        retry(|| {
            let mut leaders = Vec::new();
            for server in &self.servers {
                let leads =
                    Connection::open(server.address)?.call("HELLO 3 LAYOUT")?.numbers("leads");
                leaders.extend(leads.into_iter().map(|bucket| (bucket, server)));
            }
            leaders.sort_by_key(|(bucket, _)| *bucket);
            let buckets = leaders.iter().map(|(bucket, _)| *bucket);
            ensure!(buckets.eq(0..BUCKETS), "the buckets have no stable leaders");
            Ok(leaders.into_iter().map(|(_, server)| server).collect())
        })
    }

    /// Appends with one pipelining client per bucket. Each connects to its bucket's leader, and writes to all
    /// partitions that this node leads.
    pub(super) fn append_to_leaders(&self, until: Until) -> Result<Sample> {
        let leaders = Vec::from_iter(self.leaders()?.iter().map(|it| it.address));
        let connect = async |leader| {
            let led = (0..PARTITIONS).filter(|it| leaders[it % BUCKETS] == leader);
            let requests = Vec::from_iter(led.map(|it| command(&append(it))));
            Ok((LightClient::connect(leader).await?, requests))
        };
        let load = Load { clients: BUCKETS, pipeline: PIPELINE, until };
        load::run(&leaders, load, connect, async |(client, requests), numbers| {
            numbers.for_each(|sent| client.out.extend(&requests[sent as usize % requests.len()]));
            client.exchange(PIPELINE, |_| {}).await.map(drop)
        })
    }

    /// Appends this many events to each partition, in turn.
    pub(super) fn fill(&self, events: u64) -> Result<()> {
        let addresses = Vec::from_iter(self.servers.iter().map(|it| it.address));
        let request =
            |sent, out: &mut Vec<u8>| out.extend(command(&append(sent as usize % PARTITIONS)));
        load::resp(&addresses, Load::fill(events * PARTITIONS as u64), None, request).map(drop)
    }

    pub(super) fn cpu_micros(&self) -> Result<Vec<f64>> {
        self.servers.iter().map(|it| Ok(cpu_time(&[&it.process])?.as_secs_f64() * 1e6)).collect()
    }

    /// Returns the sum of a field of `INFO stats`.
    pub(super) fn total(&self, field: &str) -> Result<u64> {
        self.servers.iter().map(|it| info_number(it.address, "stats", field)).sum()
    }
}

/// Opens a RESP3 connection.
pub(super) fn connect(server: &Server) -> Result<Connection> {
    let mut connection = Connection::open(server.address)?;
    connection.call("HELLO 3")?;
    Ok(connection)
}

/// Returns the buckets that the server with the index `node` follows, and those of which it has no replica.
pub(super) fn followed_and_absent(server: &Server, node: usize) -> Result<[Vec<usize>; 2]> {
    let (mut client, mut followed, mut absent) = (connect(server)?, Vec::new(), Vec::new());
    for bucket in 0..BUCKETS {
        let place = client.call(&format!("ECLUSTER WHERE {bucket}"))?;
        if !place.numbers("replicas").contains(&node) {
            absent.push(bucket);
        } else if place.numbers("leader") != [node] {
            followed.push(bucket);
        }
    }
    Ok([followed, absent])
}

/// Returns a UUID whose hash selects `partition`.
pub(super) fn key(partition: usize) -> String {
    format!("00000000-0000-0000-{:04x}-{:04x}00000001", partition / 4, (partition % 4) << 14)
}

pub(super) fn append(partition: usize) -> String {
    format!("EAPPEND s{partition} {EVENT_NAME} PARTITION_KEY {} PAYLOAD {PAYLOAD}", key(partition))
}

/// Returns a request for the first event of a partition's stream.
pub(super) fn scan(partition: usize) -> String {
    format!("ESCAN s{partition} - + PARTITION_KEY {} COUNT 1", key(partition))
}

fn retry<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < REQUEST_TIMEOUT / 3 => thread::sleep(POLL),
            result => return result,
        }
    }
}
