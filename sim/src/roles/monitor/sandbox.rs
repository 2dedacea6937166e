//! A single-node server that only this role uses, on a machine with in-memory sockets and a [manual clock](clock).
//!
//! Nothing happens there unless a step causes it, so every duration and journal line is predictable. After about every
//! other step, [`verify`] compares `INFO` and `/metrics` with the disk and with the injected faults.

mod clients;
mod clock;
mod connection;
mod health;
mod journal;
mod lifecycle;
mod script;
mod scrub;
mod traffic;
mod verify;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sierradb_io::sim::SimHost;
use sierradb_io::{Io, Prng};
use sierradb_server::Server;

use self::clock::{ManualClock, SECOND};
use self::connection::Connection;
use self::journal::RequestLog;
use self::lifecycle::SandboxSettings;
pub use self::script::run_script;
use super::compare::{ensure, pick};
use super::disk_contents::DiskContents;
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

const PORT: u16 = 9090;

/// The id of the control connection: the first connection to each server process. It uses RESP3 and stays open.
const CONTROL: u64 = 1;

/// The uptime after which the sandbox restarts its server. This prevents the periodic scrub, which starts after ten
/// minutes of uptime, from disturbing other checks.
const UPTIME_BEFORE_SCRUB_US: u64 = 300 * SECOND;

/// An action on the sandbox server. Each is described at the method that runs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Append,
    FillSegment,
    SlowAppend,
    Read,
    Transaction,
    BlockingRead,
    BadRequest,
    Flood,
    Administer,
    Crowd,
    FailLogin,
    Wait,
    RequestHttp,
    RunTools,
    FillDisk,
    FailDisk,
    StallDisk,
    Scrub,
    PeriodicScrub,
    Restart,
    Conflict,
}

/// The sandbox actions, each with its relative probability of being chosen.
#[rustfmt::skip]
pub(super) const ACTIONS: [(Action, usize); 21] = {
    use Action::*;
    [
        (Append, 8), (FillSegment, 3), (SlowAppend, 5), (Read, 4), (Transaction, 2), (BlockingRead, 2), (BadRequest, 2),
        (Flood, 1), (Administer, 2), (Crowd, 1), (FailLogin, 1), (Wait, 5), (RequestHttp, 2), (RunTools, 1),
        (FillDisk, 1), (FailDisk, 1), (StallDisk, 1), (Scrub, 2), (PeriodicScrub, 1), (Restart, 1), (Conflict, 1),
    ]
};

pub(super) struct Sandbox {
    host: SimHost,
    clock: std::sync::Arc<ManualClock>,
    io: Io,
    settings: SandboxSettings,
    server: Option<Server>,
    process: ProcessModel,
    connections: BTreeMap<u64, Connection>,
    contents: DiskContents,
    requests: RequestLog,
    /// The expected lines of the `events` ring log, excluding `bucket` and `damage` events.
    events: Vec<serde_json::Value>,
    /// The `run_id`, `database_id` and `peer_id` of the running process.
    identity: [String; 3],
    /// Sent requests that have not yet been added to the simulation's command coverage.
    pub(super) sent: Vec<String>,
}

/// The model of one server process. A restart resets it.
#[derive(Debug, Default)]
struct ProcessModel {
    started_us: u64,
    started_wall_us: u64,
    /// The number of accepted connections, which is also the id of the latest one.
    accepted: u64,
    /// The number of connections refused since the server last sampled its state.
    refused: u64,
    /// The ids of the connections opened by command-line tools.
    tool_ids: Vec<u64>,
    /// The monotonic and wall-clock times at which the server last sampled its state for the journal. It samples once a
    /// second.
    sampled_us: (u64, u64),
    /// The number of stored appends. This is also the expected number of fsyncs, because the sandbox sends appends one
    /// at a time.
    appends: u64,
    refusing: usize,
    /// The bucket, segment and offset of the corrupt frame that the server has found.
    corrupt: Option<(u16, u64, u64)>,
    scrub_passes: u64,
    scrub_bytes: u64,
}

/// Lets all tasks run until they block. Sleeping achieves this, because simulated time advances only when all tasks are
/// blocked.
async fn run_until_idle() {
    sleep_ms(1).await;
}

impl Sandbox {
    pub(super) async fn step(&mut self, action: Action, rng: &mut Prng) -> CheckResult {
        if self.settings.has_periodic_scrub() && self.uptime_us() > UPTIME_BEFORE_SCRUB_US {
            self.restart(rng).await?;
        }
        let mut result = Box::pin(self.run_action(action, rng)).await;
        if result.is_ok() && rng.chance(1, 2) {
            result = self.verify(rng).await;
        }
        let panics = self.host.panics();
        ensure(panics.is_empty(), "sandbox/panic", || panics.join("; "))?;
        result
    }

    async fn run_action(&mut self, action: Action, rng: &mut Prng) -> CheckResult {
        match action {
            Action::Append => self.append(rng).await,
            Action::FillSegment => self.fill_segment(rng).await,
            Action::SlowAppend => self.slow_append(rng).await,
            Action::Read => self.read(rng).await,
            Action::Transaction => self.run_transaction(rng).await,
            Action::BlockingRead => self.blocking_read(rng).await,
            Action::BadRequest => self.bad_request(rng).await,
            Action::Flood => self.flood_request_log(rng).await,
            Action::Administer => self.send_admin_requests().await,
            Action::Crowd => self.test_client_limit(rng).await,
            Action::FailLogin => self.fail_login().await,
            Action::Wait => self.wait(rng).await,
            Action::RequestHttp => self.test_http(rng).await,
            Action::RunTools => self.run_tools(rng).await,
            Action::FillDisk => self.fill_disk(rng).await,
            Action::FailDisk => self.fail_disk(rng).await,
            Action::StallDisk => self.stall_disk(rng).await,
            Action::Scrub => self.scrub(rng).await,
            Action::PeriodicScrub => self.periodic_scrub(rng).await,
            Action::Restart => self.restart(rng).await,
            Action::Conflict => self.test_startup_error(rng).await,
        }
    }

    fn uptime_us(&self) -> u64 {
        self.clock.now_us() - self.process.started_us
    }

    /// Lets time pass, sometimes after a jump of the wall clock.
    async fn wait(&mut self, rng: &mut Prng) -> CheckResult {
        if rng.chance(1, 4) {
            self.clock.jump_wall_clock(pick(rng, &[-5_000, -1_000, -999, 999, 1_000, 60_000]));
        }
        let longest = if self.settings.has_periodic_scrub() { 70 } else { 100_000 };
        let to_sample = self.until_sample_us();
        let anything = rng.below(3 * SECOND);
        let choices =
            [anything, to_sample, to_sample + 499_999, to_sample + 500_000, longest * SECOND];
        self.advance_clock(pick(rng, &choices)).await
    }

    pub(super) async fn shut_down(mut self, rng: &mut Prng) -> CheckResult {
        self.verify(rng).await?;
        self.stop(true).await
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.host.kill();
    }
}
