//! Starts the servers that are compared.

use crate::connection::{self, REQUEST_TIMEOUT};
use crate::{etcd, umadb};
use anyhow::{Result, bail};
use ci::process::{Process, StopKind};
use ci::server::{ANY_PORT, Server, StartingServer, free_address, node_flags};
use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Product {
    SierraDb,
    /// Redis or Valkey.
    Redis,
    Postgres,
    Etcd,
    UmaDb,
}

/// A server binary, with its name in the report.
#[derive(Clone)]
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) product: Product,
    pub(crate) binary: PathBuf,
}

/// A running server, which is killed when this is dropped.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) product: Product,
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
}

impl Side {
    /// Returns the same binary under another name, and so with other data.
    pub(crate) fn named(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    fn node(&self, Server { address, process }: Server) -> Node {
        Node { name: self.name.clone(), product: self.product, address, process }
    }

    /// Spawns a peer that will listen on `address`, with its output in the file `log`.
    pub(crate) fn spawn(
        &self,
        command: &mut Command,
        address: SocketAddr,
        log: &Path,
    ) -> Result<Node> {
        let file = File::create(log)?;
        let process = Process::spawn(command.stdout(file.try_clone()?).stderr(file))?;
        Ok(self.node(Server { address, process }))
    }
}

impl Node {
    /// Waits until `probe` succeeds. A failure includes the content of `log`.
    pub(crate) fn wait<T>(
        &mut self,
        log: &Path,
        probe: impl Fn(SocketAddr) -> Result<T>,
    ) -> Result<()> {
        let since = Instant::now();
        while let Err(error) = probe(self.address) {
            if self.process.has_ended()? || since.elapsed() > REQUEST_TIMEOUT {
                bail!(
                    "failed to start {}: {error:#}\n{}",
                    self.name,
                    std::fs::read_to_string(log)?
                );
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    pub(crate) fn stop(mut self, end: StopKind) -> Result<()> {
        Ok(self.process.stop(end)?)
    }
}

pub(crate) fn start(side: &Side, dir: &Path, variables: &[(String, String)]) -> Result<Node> {
    std::fs::create_dir_all(dir)?;
    match side.product {
        Product::SierraDb => Ok(side.node(Server::start(&side.binary, dir, &borrow(variables))?)),
        Product::Redis => start_redis(side, dir),
        Product::UmaDb => umadb::start(side, dir),
        Product::Postgres | Product::Etcd => unreachable!("{} has its own module", side.name),
    }
}

/// Starts a local cluster with one folder in `dir` per node, and waits until all nodes are ready.
pub(crate) fn start_cluster(
    side: &Side,
    dir: &Path,
    count: u16,
    variables: &[(String, String)],
) -> Result<Vec<Node>> {
    if side.product == Product::Etcd {
        return etcd::start(side, dir, count);
    }
    let ports = Vec::from_iter(free_addresses(count)?.iter().map(SocketAddr::port));
    let variables = [vec![("SIERRA_NETWORK__MDNS", "false")], borrow(variables)].concat();
    // Spawn all nodes before waiting, because the nodes of a new cluster wait for each other.
    let mut starting = Vec::new();
    for index in 0..ports.len() {
        let (dir, flags) = (dir.join(index.to_string()), node_flags(index, &ports));
        starting.push(StartingServer::spawn(&side.binary, &dir, ANY_PORT, &flags, &variables)?);
    }
    starting.into_iter().map(|it| Ok(side.node(it.wait_ready()?))).collect()
}

fn start_redis(side: &Side, dir: &Path) -> Result<Node> {
    let (address, log) = (free_address()?, dir.join("log"));
    let mut command = Command::new(&side.binary);
    command
        .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
        .arg("--dir")
        .arg(dir);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
    // Disable AOF rewrites, which would unfairly slow Redis down during a measurement.
    command.args(["--auto-aof-rewrite-percentage", "0"]);
    let mut node = side.spawn(&mut command, address, &log)?;
    node.wait(&log, |address| connection::call(address, "PING"))?;
    Ok(node)
}

pub(crate) fn free_addresses(count: u16) -> Result<Vec<SocketAddr>> {
    let mut addresses = BTreeSet::new();
    while addresses.len() < count.into() {
        addresses.insert(free_address()?);
    }
    Ok(Vec::from_iter(addresses))
}

pub(crate) fn processes<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<&'a Process> {
    nodes.into_iter().map(|node| &node.process).collect()
}

fn borrow(variables: &[(String, String)]) -> Vec<(&str, &str)> {
    variables.iter().map(|(name, value)| (&**name, &**value)).collect()
}
