//! A server process of any product with a memory cap, for the comparisons with etcd and UmaDB.

use super::load::{self, Load, Source, StopCondition};
use super::process::Process;
use super::server::{REQUEST_TIMEOUT, Server};
use crate::error::Failure;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Protects the machine from a runaway server. The benchmarks need much less.
const MEMORY_BYTES_MAX: u64 = 6 * 1024 * 1024 * 1024;

/// A running server, which is killed when this is dropped.
pub(super) struct Node {
    pub(super) address: SocketAddr,
    pub(super) process: Process,
}

impl Node {
    pub(super) fn sierradb(server: Server) -> Result<Self, Failure> {
        Self::capped(server.address, server.process)
    }

    /// Spawns a server that will listen on `address`, with its output in the file `log`.
    pub(super) fn spawn(
        command: &mut Command,
        address: SocketAddr,
        log: &Path,
    ) -> Result<Self, Failure> {
        let file = File::create(log).map_err(Failure::file(log))?;
        command.stdout(file.try_clone().map_err(Failure::file(log))?).stderr(file);
        Self::capped(address, Process::spawn(command)?)
    }

    fn capped(address: SocketAddr, process: Process) -> Result<Self, Failure> {
        process.cap_memory(MEMORY_BYTES_MAX)?;
        Ok(Self { address, process })
    }

    /// Waits until the server answers a request from `probe`. A failure includes the content of `log`.
    pub(super) fn wait(
        &mut self,
        name: &str,
        mut probe: impl Source,
        log: &Path,
    ) -> Result<(), Failure> {
        let once = Load { clients: 1, pipeline: 1, until: StopCondition::Requests(1) };
        let since = Instant::now();
        while let Err(failure) = load::run(&[self.address], once, &mut probe) {
            if self.process.has_ended()? || since.elapsed() > REQUEST_TIMEOUT {
                let what = format!("{}{failure}", std::fs::read_to_string(log).unwrap_or_default());
                return Err(Failure::Output { command: name.to_owned(), what });
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}
