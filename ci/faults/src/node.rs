//! A server process with its disk and its log.

use crate::disk::Disk;
use crate::{network, shell};
use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub(crate) const NODE_COUNT: usize = 3;
/// Ports can be fixed, because each node has its own network namespace.
pub(crate) const CLIENT_PORT: u16 = 9090;
const CLUSTER_PORT: u16 = 9191;
/// A server that allocates more than this aborts, which fails the run.
const MAX_DATA_BYTES: u64 = 4 << 30;
/// With the smallest segments, power cuts also hit the sealing and indexing of segments.
const SETTINGS: [(&str, &str); 4] = [
    ("SIERRA_CLUSTER__SECRET", "the secret of the fault test"),
    ("SIERRA_SEGMENT__SIZE_BYTES", "131072"),
    ("SIERRA_MEMORY__LIMIT_BYTES", "268435456"),
    ("SIERRA_NETWORK__MDNS", "false"),
];

pub(crate) struct Node {
    pub(crate) index: usize,
    binary: String,
    disk: Disk,
    log: File,
    process: Option<Child>,
}

impl Node {
    pub(crate) fn create(index: usize, binary: &str, out: &Path) -> Result<Self> {
        let log = File::create(out.join(format!("node-{index}.log")))?;
        Ok(Self {
            index,
            binary: binary.to_owned(),
            disk: Disk::create(index)?,
            log,
            process: None,
        })
    }

    /// Starts the server, unless it is running.
    pub(crate) fn start(&mut self) -> Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let index = self.index;
        let peer = |node| format!("/ip4/{}/tcp/{CLUSTER_PORT}", network::address(node));
        // `ip netns exec` would copy the mounts, and so keep the old images of the other nodes in use.
        let process = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", network::namespace(index)))
            .args(["prlimit", &format!("--data={MAX_DATA_BYTES}"), &self.binary])
            .arg(format!("--dir={}/data", self.disk.mount_point))
            .args([format!("--node-index={index}"), format!("--node-count={NODE_COUNT}")])
            .arg(format!("--client-address={}:{CLIENT_PORT}", network::address(index)))
            .arg(format!("--cluster-address={}", peer(index)))
            .args((0..NODE_COUNT).map(|node| format!("--seed={}", peer(node))))
            .envs(SETTINGS)
            // One thread selects single-worker mode, which syncs in another way.
            .env("SIERRA_THREADS__SERVE", fastrand::u8(1..=2).to_string())
            .current_dir("/run")
            .stdin(Stdio::null())
            .stdout(self.log.try_clone()?)
            .stderr(self.log.try_clone()?)
            .spawn();
        self.process = Some(process.context("failed to run nsenter")?);
        Ok(())
    }

    /// Fails if the server has exited by itself.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && let Some(status) = process.try_wait()?
        {
            bail!("node {0} ended with {status}; see node-{0}.log", self.index);
        }
        Ok(())
    }

    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.check_running()?;
        if let Some(process) = &self.process {
            kill_process(Pid::from_child(process), signal)?;
        }
        Ok(())
    }

    pub(crate) fn cut_power(&mut self) -> Result<()> {
        self.kill()?;
        self.disk.cut_power()
    }

    /// Kills the server, and copies its files into `out`.
    pub(crate) fn save_data(&mut self, out: &Path) -> Result<()> {
        self.kill()?;
        shell::run_command(Command::new("cp").args(["-r", &self.disk.mount_point]).arg(out))
    }

    fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }
}
