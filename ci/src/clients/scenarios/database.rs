//! One server or a cluster, and the faults of its nodes.

use super::driver::STEP_TIMEOUT;
use crate::clients::host::{Fault, Host, send_command};
use crate::clients::tls_server::create_certificates;
use crate::error::Failure;
use crate::shell;
use ci::process::StopKind;
use rustix::process::Signal;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// This is long enough for an election, and for an attempt of a random transfer to time out.
const PAUSE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);
/// With TLS, the certificate of this node has expired.
const EXPIRED_NODE: usize = 1;
/// This read succeeds once every bucket has a leader that can commit.
const READ_ALL_BUCKETS: [&str; 3] = ["EALL", "LATEST", "ORDERED"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Setup {
    pub(super) node_count: usize,
    pub(super) key_rule: &'static str,
    /// Whether the nodes accept TLS beside plain connections.
    pub(super) has_tls: bool,
}

pub(super) struct Database {
    pub(super) dir: PathBuf,
    pub(super) nodes: Vec<Host>,
    freeze: Option<Freeze>,
}

/// A node that has got SIGSTOP.
struct Freeze {
    node: usize,
    /// The time after which the other nodes answered again.
    recovery: Arc<OnceLock<Duration>>,
}

impl Database {
    pub(super) fn start(binary: &Path, dir: PathBuf, setup: Setup) -> Result<Self, Failure> {
        let Setup { node_count, key_rule, has_tls } = setup;
        let mut settings = vec![
            ("SIERRA_PARTITION__KEY_RULE", key_rule),
            ("SIERRA_MEMORY__LIMIT_BYTES", "268435456"),
            ("SIERRA_SEGMENT__SIZE_BYTES", "4194304"),
            ("SIERRA_SEGMENT__PREALLOCATE", "reserve"),
        ];
        if has_tls {
            create_certificates(&dir)?;
            for node in 0..node_count {
                let own = dir.join(node.to_string());
                let name = if node == EXPIRED_NODE { "expired.crt" } else { "server.crt" };
                std::fs::create_dir(&own)
                    .and_then(|()| std::fs::copy(dir.join(name), own.join("node.crt")))
                    .map_err(Failure::file(own))?;
            }
            settings.push(("SIERRA_TLS_CERTIFICATE_FILE", "node.crt"));
            settings.push(("SIERRA_TLS_KEY_FILE", "../server.key"));
        }
        let nodes = Host::start_nodes(binary, &dir, node_count, &settings)?;
        let database = Self { dir, nodes, freeze: None };
        eventually(|| database.send_command(&READ_ALL_BUCKETS))?;
        Ok(database)
    }

    /// Sends a command to a node that is up.
    pub(super) fn send_command(&self, words: &[&str]) -> Result<Value, Failure> {
        let node = self.live_nodes().next();
        node.ok_or_else(|| Failure::Scenario("all nodes are down".to_owned()))?.send_command(words)
    }

    fn live_nodes(&self) -> impl Iterator<Item = &Host> {
        let frozen = self.freeze.as_ref().map(|it| it.node);
        let nodes = self.nodes.iter().enumerate();
        nodes
            .filter(move |(index, it)| it.server().is_some() && frozen != Some(*index))
            .map(|(_, it)| it)
    }

    /// If a node is frozen, waits until the others answer again, and returns how long that took from the freeze.
    pub(super) fn recovery(&self) -> Option<Duration> {
        self.freeze.as_ref().map(|it| *it.recovery.wait())
    }

    /// Returns the sum of `total_forwarded_requests` of the nodes that are up.
    pub(super) fn forwarded(&self) -> Result<u64, Failure> {
        let count = |node: &Host| {
            let port = node.port.to_string();
            let info = shell::output(&self.dir, "redis-cli", &["-p", &port, "INFO", "stats"])?;
            let count = info.lines().find_map(|it| {
                it.strip_prefix("total_forwarded_requests:")?.trim().parse::<u64>().ok()
            });
            count.ok_or_else(|| Failure::Output { command: "INFO stats".to_owned(), what: info })
        };
        self.live_nodes().map(count).sum()
    }

    pub(super) fn start_stopped_nodes(&mut self) -> Result<(), Failure> {
        if let Some(server) = self.freeze.take().and_then(|it| self.nodes.get(it.node)?.server()) {
            server.signal(Signal::CONT)?;
        }
        self.nodes.iter_mut().try_for_each(Host::ensure_running)
    }

    /// Injects a fault. A single server is restarted at once, but a cluster has to do without its node.
    pub(super) fn inject_fault(&mut self, fault: &str, node: usize) -> Result<(), Failure> {
        self.start_stopped_nodes()?;
        let count = self.nodes.len();
        let (index, is_alone) = (node % count, count == 1);
        let host = self.nodes.get_mut(index).expect("the index is below the length");
        match fault {
            "cut" => host.inject_fault(Fault::Cut),
            "pause" => host.server().expect("the node is running").pause(PAUSE),
            "freeze" => self.freeze(index),
            "stop" if is_alone => host.inject_fault(Fault::Stop),
            "kill" if is_alone => host.inject_fault(Fault::Kill),
            "stop" => host.stop(StopKind::Polite),
            "kill" => host.stop(StopKind::Kill),
            "transfer" | "spread" if is_alone => Ok(()),
            "transfer" | "spread" => {
                // A node that was frozen must first learn that it no longer leads.
                eventually(|| host.send_command(&READ_ALL_BUCKETS))?;
                let leaders = host.send_command(&["ECLUSTER", "LEADERS"])?;
                for (offset, leader) in leaders.as_array().into_iter().flatten().enumerate() {
                    let index = if fault == "spread" { (index + offset) % count } else { index };
                    let (bucket, node) = (leader["bucket"].to_string(), index.to_string());
                    eventually(|| host.send_command(&["ECLUSTER", "TRANSFER", &bucket, &node]))?;
                }
                Ok(())
            }
            "restore" => {
                host.restore()?;
                self.nodes = vec![self.nodes.swap_remove(index)];
                Ok(())
            }
            _ => Err(Failure::Scenario(format!("unknown fault of a server: {fault}"))),
        }
    }

    fn freeze(&mut self, node: usize) -> Result<(), Failure> {
        let server = self.nodes.get(node).and_then(Host::server);
        server.expect("the node is running").signal(Signal::STOP)?;
        let (since, recovery) = (Instant::now(), Arc::<OnceLock<Duration>>::default());
        self.freeze = Some(Freeze { node, recovery: Arc::clone(&recovery) });
        let ports = Vec::from_iter(self.live_nodes().map(|it| it.port));
        thread::spawn(move || {
            for port in ports {
                // If the nodes never answer, the drivers' calls fail and report that.
                eventually(|| send_command(Path::new("."), port, &READ_ALL_BUCKETS)).ok();
            }
            recovery.get_or_init(|| since.elapsed());
        });
        Ok(())
    }
}

/// Repeats `attempt` while it gets an unexpected reply, for at most `STEP_TIMEOUT`.
pub(super) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(Failure::Mismatch(_) | Failure::Output { .. })
                if started.elapsed() < STEP_TIMEOUT =>
            {
                thread::sleep(POLL)
            }
            outcome => return outcome,
        }
    }
}
