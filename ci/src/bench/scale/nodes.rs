//! Starts a cluster, optionally behind proxies, and sends requests to the leaders of its buckets.
//!
//! Nodes tell each other their real addresses, and dial them unless they are connected. To keep every link on a proxy,
//! the nodes start one by one, and each dials the proxies of all earlier nodes at once. A long delay at startup lets
//! these handshakes end before any real address arrives. A link that breaks later can come back without the proxy, so
//! measurements check the links again at their end.

use super::proxy::Proxy;
use crate::bench::connection::Connection;
use crate::bench::load::{self, Load, LoadResult, Source, StopCondition};
use crate::bench::request::{EVENT_NAME, PAYLOAD_BYTES, command};
use crate::bench::server::{REQUEST_TIMEOUT, Server, StartingServer, free_address};
use crate::bench::sides::Bench;
use crate::error::Failure;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

pub(super) const BUCKETS: usize = 16;
pub(super) const PARTITIONS: usize = 64;
const PIPELINE: usize = 64;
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

pub(super) struct Client {
    pub(super) connection: Connection,
    address: SocketAddr,
}

/// The strings and numbers of a reply, in order.
pub(super) struct Reply(Vec<String>);

/// A list of requests for each client, which it sends in turn. Lists are reused if there are more clients.
pub(super) struct RequestLists(pub(super) Vec<Vec<Vec<u8>>>);

impl Nodes {
    /// Starts `count` nodes. They connect through proxies if a round-trip time is given.
    pub(super) fn start(
        bench: &Bench<'_>,
        count: u16,
        round_trip_ms: Option<u32>,
    ) -> Result<Self, Failure> {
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
            retry(|| TcpStream::connect(address).map_err(failed(address)))?;
            nodes.ports.push(address.port());
            if round_trip_ms.is_some() {
                let proxy =
                    Proxy::start(address, STARTUP_ROUND_TRIP_MS).map_err(failed(address))?;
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
    pub(super) fn check_proxies(&self) -> Result<(), Failure> {
        let pairs: usize = (0..self.proxies.len()).sum();
        match self.proxies.iter().map(Proxy::connections).sum::<usize>() {
            links if links == pairs => Ok(()),
            links => Err(invalid(format!("the proxies carry {links} links instead of {pairs}"))),
        }
    }

    /// Returns the leader of each bucket, once each has exactly one.
    pub(super) fn leaders(&self) -> Result<Vec<&Server>, Failure> {
        retry(|| {
            let mut leaders = Vec::new();
            for server in &self.servers {
                let leads = Client::open(server)?.send_command("HELLO 3 LAYOUT")?.numbers("leads");
                leaders.extend(leads.into_iter().map(|bucket| (bucket, server)));
            }
            leaders.sort_by_key(|(bucket, _)| *bucket);
            if !leaders.iter().map(|(bucket, _)| *bucket).eq(0..BUCKETS) {
                return Err(invalid("the buckets have no stable leaders"));
            }
            Ok(leaders.into_iter().map(|(_, server)| server).collect())
        })
    }

    /// Appends with one pipelining client per bucket. Each connects to its bucket's leader, and writes to all
    /// partitions that this node leads.
    pub(super) fn append_to_leaders(&self, until: StopCondition) -> Result<LoadResult, Failure> {
        let leaders = Vec::from_iter(self.leaders()?.iter().map(|it| it.address));
        let list = |leader| {
            let led = (0..PARTITIONS).filter(|it| leaders.get(it % BUCKETS) == Some(leader));
            led.map(|it| encode(&append(it))).collect()
        };
        let load = Load { clients: BUCKETS, pipeline: PIPELINE, until };
        load::run(&leaders, load, &mut RequestLists(leaders.iter().map(list).collect()))
    }

    /// Appends this many events to each partition, in turn.
    pub(super) fn fill(&self, events: u64) -> Result<(), Failure> {
        let addresses = Vec::from_iter(self.servers.iter().map(|it| it.address));
        let until = StopCondition::Requests(events * PARTITIONS as u64);
        let list = (0..PARTITIONS).map(|it| encode(&append(it))).collect();
        let load = Load { clients: 16, pipeline: PIPELINE, until };
        load::run(&addresses, load, &mut RequestLists(vec![list])).map(drop)
    }

    pub(super) fn cpu_micros(&self) -> Result<Vec<f64>, Failure> {
        self.servers.iter().map(|it| Ok(it.process.cpu_time()?.as_secs_f64() * 1e6)).collect()
    }

    /// Returns the sum of a field of `INFO stats`, or `None` if a node does not report it.
    pub(super) fn total(&self, field: &str) -> Option<u64> {
        self.servers.iter().map(|it| it.info_number("stats", field).ok()).sum()
    }
}

impl Client {
    pub(super) fn open(server: &Server) -> Result<Self, Failure> {
        let address = server.address;
        let mut client =
            Self { connection: Connection::open(address).map_err(failed(address))?, address };
        client.send_command("HELLO 3")?;
        Ok(client)
    }

    /// Sends a request whose arguments are separated by spaces. Fails on an error reply.
    pub(super) fn send_command(&mut self, line: &str) -> Result<Reply, Failure> {
        let mut values = Vec::new();
        self.connection.send(&encode(line)).map_err(failed(self.address))?;
        let received =
            self.connection.receive(|it| values.push(String::from_utf8_lossy(it).into_owned()));
        received.map(|()| Reply(values)).map_err(failed(self.address))
    }

    /// Returns the milliseconds that a request takes. Its reply must contain this many events.
    pub(super) fn time(&mut self, line: &str, events: usize) -> Result<f64, Failure> {
        let start = Instant::now();
        match self.send_command(line)?.0.iter().filter(|it| *it == EVENT_NAME).count() {
            found if found == events => Ok(start.elapsed().as_secs_f64() * 1e3),
            found => Err(invalid(format!("`{line}` returned {found} events instead of {events}"))),
        }
    }

    /// Returns the buckets that `node` follows, and those of which it has no replica.
    pub(super) fn followed_and_absent(&mut self, node: usize) -> Result<[Vec<usize>; 2], Failure> {
        let (mut followed, mut absent) = (Vec::new(), Vec::new());
        for bucket in 0..BUCKETS {
            let place = self.send_command(&format!("ECLUSTER WHERE {bucket}"))?;
            if !place.numbers("replicas").contains(&node) {
                absent.push(bucket);
            } else if place.numbers("leader") != [node] {
                followed.push(bucket);
            }
        }
        Ok([followed, absent])
    }
}

impl Reply {
    /// Returns the value of the first `key`, or an empty text.
    pub(super) fn text(&self, key: &str) -> &str {
        self.0.iter().skip_while(|it| *it != key).nth(1).map_or("", String::as_str)
    }

    fn numbers(&self, key: &str) -> Vec<usize> {
        self.0.iter().skip_while(|it| *it != key).skip(1).map_while(|it| it.parse().ok()).collect()
    }
}

impl Source for RequestLists {
    fn request(&mut self, sent: u64, client: usize) -> &[u8] {
        let list = self.0.get(client % self.0.len());
        let request = list.and_then(|it| it.get(usize::try_from(sent).ok()? % it.len()));
        request.expect("a remainder is within its list")
    }
}

/// Returns a UUID whose hash selects `partition`.
pub(super) fn key(partition: usize) -> String {
    format!("00000000-0000-0000-{:04x}-{:04x}00000001", partition / 4, (partition % 4) << 14)
}

pub(super) fn append(partition: usize) -> String {
    let (key, payload) = (key(partition), "x".repeat(PAYLOAD_BYTES));
    format!("EAPPEND s{partition} {EVENT_NAME} PARTITION_KEY {key} PAYLOAD {payload}")
}

/// Returns a request for the first event of a partition's stream.
pub(super) fn scan(partition: usize) -> String {
    format!("ESCAN s{partition} - + PARTITION_KEY {} COUNT 1", key(partition))
}

pub(super) fn encode(line: &str) -> Vec<u8> {
    command(&Vec::from_iter(line.split(' ')))
}

pub(super) fn failed(address: SocketAddr) -> impl Fn(io::Error) -> Failure {
    move |source| Failure::Load { addresses: vec![address], source }
}

pub(super) fn invalid(what: impl Into<String>) -> Failure {
    Failure::Measurement { what: what.into() }
}

fn retry<T>(attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < REQUEST_TIMEOUT / 3 => thread::sleep(POLL),
            result => return result,
        }
    }
}
