//! One server or a cluster, and the faults of its nodes.

use super::driver::STEP_TIMEOUT;
use crate::bench::StopKind;
use crate::clients::host::{Fault, Host};
use crate::error::Failure;
use crate::shell;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// This is long enough for an election, and for an attempt of a random transfer to time out.
const PAUSE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

pub(super) struct Database {
    pub(super) dir: PathBuf,
    pub(super) nodes: Vec<Host>,
}

impl Database {
    pub(super) fn start(
        binary: &Path,
        dir: PathBuf,
        node_count: usize,
        key_rule: &'static str,
    ) -> Result<Self, Failure> {
        let settings = vec![
            ("SIERRA_PARTITION__KEY_RULE", key_rule),
            ("SIERRA_MEMORY__LIMIT_BYTES", "268435456"),
            ("SIERRA_SEGMENT__SIZE_BYTES", "4194304"),
            ("SIERRA_SEGMENT__PREALLOCATE", "reserve"),
        ];
        let database = Self { nodes: Host::start_nodes(binary, &dir, node_count, &settings)?, dir };
        // This read succeeds once every bucket has a leader.
        eventually(|| database.send_command(&["EALL", "0"]))?;
        Ok(database)
    }

    /// Sends a command to a node that is up.
    pub(super) fn send_command(&self, words: &[&str]) -> Result<Value, Failure> {
        let node = self.nodes.iter().find(|it| it.server().is_some());
        node.ok_or_else(|| Failure::Scenario("all nodes are down".to_owned()))?.send_command(words)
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
        self.nodes.iter().filter(|it| it.server().is_some()).map(count).sum()
    }

    pub(super) fn start_stopped_nodes(&mut self) -> Result<(), Failure> {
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
            "stop" if is_alone => host.inject_fault(Fault::Stop),
            "kill" if is_alone => host.inject_fault(Fault::Kill),
            "stop" => host.stop(StopKind::Polite),
            "kill" => host.stop(StopKind::Kill),
            "transfer" | "spread" if is_alone => Ok(()),
            "transfer" | "spread" => {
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
