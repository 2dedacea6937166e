//! Starts and stops the sandbox server, and checks the startup errors that `process.md` lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use sierradb_io::sim::{OpFault, SimConfig, SimHost};
use sierradb_io::{DiskOp, Prng};
use sierradb_server::Server;
use sierradb_server::config::{self, Config, MachineInfo, Sources};

use super::clock::ManualClock;
use super::journal::RequestLog;
use super::{CONTROL, PORT, ProcessModel, Sandbox, run_until_idle};
use crate::disks::DIR;
use crate::roles::monitor::compare::{ensure, ensure_eq, field, pick, text, violation};
use crate::roles::monitor::disk_contents::DiskContents;
use crate::roles::monitor::http::HTTP_PORT;
use crate::violation::CheckResult;

pub(super) const MIN_FREE_BYTES: u64 = 1 << 20;
pub(super) const SEGMENT_BYTES: u64 = 128 << 10;
pub(super) const REQUEST_LOG_BYTES: u64 = 1 << 20;

/// The fake `/proc/self/status`, from which the server reads its memory usage.
const STATUS: &str = "Name:\tsierradb\nVmHWM:\t  7000 kB\nVmRSS:\t  5000 kB\nRssAnon:\t  3000 kB\n";

/// The fake `/proc/self/stat`: 1.5 s of user time and 0.07 s of system time.
const STAT: &str = "4711 (sierra) db) S 1 2 3 4 5 6 7 8 9 10 150 7 0 0 20";

/// The sandbox's ACL users: `second` has all permissions, `reader` may access only the stream `s0` and may not run
/// `DBSIZE`, and `mute` has no permissions.
const USERS: &str = "user second on nopass ~* &* +@all\n\
                     user reader on nopass ~s0 +@all -dbsize\n\
                     user mute on nopass -@all";

type SettingValues = BTreeMap<&'static str, String>;

#[derive(Debug)]
pub(super) struct SandboxSettings {
    values: SettingValues,
    /// The server's open file limit, and the number of file descriptors in use after startup recovery.
    open_files: (u64, u64),
    /// The effective `network.max_clients`, after the server has lowered it to fit the open file limit.
    pub(super) max_clients: u64,
}

fn config_sources(chosen: &SettingValues) -> Sources {
    let text = format!(
        "dir = '{DIR}'
        auth.users = {USERS:?}
        segment.size_bytes = {SEGMENT_BYTES}
        storage.min_free_bytes = {MIN_FREE_BYTES}
        debug.op_log_bytes = {REQUEST_LOG_BYTES}
        network.client_address = '127.0.0.1:{PORT}'
        http.address = '127.0.0.1:{HTTP_PORT}'"
    );
    let file = Some(config::ConfigFile { name: "monitor.toml".to_owned(), text });
    let flags = chosen.iter().map(|(name, value)| ("--flag", *name, value.clone())).collect();
    Sources { file, flags, ..Sources::default() }
}

impl SandboxSettings {
    /// Returns the `chosen` settings, and an open file limit high enough not to restrict the number of
    /// clients.
    pub(super) fn from_values(values: SettingValues) -> Self {
        Self { values, open_files: (400, 0), max_clients: u64::MAX }
    }

    fn generate(rng: &mut Prng) -> Self {
        let (buckets, max_clients) = (pick(rng, &[1, 1, 2, 4]), rng.between(5, 8));
        let numbers = [
            ("bucket.count", buckets),
            ("partition.count", buckets * rng.between(1, 3)),
            ("network.max_clients", max_clients),
            ("network.default_protocol", rng.between(2, 3)),
            ("memory.limit_bytes", rng.between(64, 3_000) << 20),
            ("replication.buffer_size", pick(rng, &[1, 1_000])),
            ("replication.buffer_timeout_ms", rng.between(4_000, 20_000)),
            ("scrub.interval_hours", pick(rng, &[0, 10, 10])),
            ("scrub.bytes_per_second", rng.between(1, 4) << 20),
        ];

        let mut values =
            SettingValues::from(numbers.map(|(name, number)| (name, number.to_string())));
        values.insert("segment.preallocate", pick(rng, &["zero", "reserve"]).to_owned());
        // The server reserves file handles for new data files: an eighth of the limit, but at least 16 plus two per
        // bucket.
        let (limit, in_use) = (pick(rng, &[40, 400]), rng.between(1, 9));
        let reserved = (limit / 8).max(16 + 2 * buckets);
        let left = rng.between(4, 9).min(limit - reserved - in_use);
        let open_files = (limit, limit - reserved - left);
        Self { values, open_files, max_clients: max_clients.min(left) }
    }

    /// Returns the value of the numeric setting `name`, or 0 if it is not set.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.values.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    pub(super) fn buckets(&self) -> u16 {
        u16::try_from(self.number("bucket.count")).unwrap_or(1)
    }

    pub(super) fn has_periodic_scrub(&self) -> bool {
        self.number("scrub.interval_hours") > 0
    }

    fn config(&self, sources: &Sources) -> CheckResult<Config> {
        let machine = MachineInfo { cores: 4, process_id: 4_711, ..MachineInfo::default() };
        let config = config::load(sources).and_then(|loaded| config::check(loaded, &machine));
        let mut config = config.map_err(|error| violation("settings/refused", error.0))?;
        config.cap_clients_by_fd_limit(self.open_files.0);
        Ok(config)
    }
}

impl Sandbox {
    /// Starts a server on a new machine with the same deliberate bugs enabled as the host `like`.
    pub(in crate::roles::monitor) async fn start(like: &SimHost, seed: u64) -> CheckResult<Self> {
        let mut rng = Prng::new(seed);
        let config = SimConfig {
            host: 200,
            capacity_bytes: 1 << 30,
            syncs_share_thread: false,
            least_knobs: if rng.chance(1, 2) { crate::config::EARLY_MERGES } else { &[] },
            mutants: like.config().mutants.clone(),
            ..SimConfig::default()
        };
        Self::start_on(SimHost::new(seed, config), SandboxSettings::generate(&mut rng)).await
    }

    pub(super) async fn start_on(host: SimHost, settings: SandboxSettings) -> CheckResult<Self> {
        host.make_dir(DIR);
        host.put_file("/proc/self/status", STATUS.as_bytes());
        host.put_file("/proc/self/stat", STAT.as_bytes());
        (0..settings.open_files.1).for_each(|it| host.put_file(format!("/proc/self/fd/{it}"), &[]));
        let mut sandbox = Self {
            io: host.boot(),
            host,
            clock: Arc::new(ManualClock::new()),
            contents: DiskContents::new(DIR, 0..settings.buckets()),
            settings,
            server: None,
            process: ProcessModel::default(),
            connections: Default::default(),
            requests: RequestLog::default(),
            events: Vec::new(),
            identity: Default::default(),
            sent: Vec::new(),
        };
        sandbox.boot().await?;
        Ok(sandbox)
    }

    async fn try_start(
        &self,
        sources: &Sources,
        clock: Arc<ManualClock>,
    ) -> CheckResult<Result<Server, String>> {
        let io = self.io.clone().with_clock(clock.clone());
        let started = clock.run_advancing(Server::start(io, self.settings.config(sources)?)).await;
        let started = started.ok_or_else(|| violation("sandbox/start", "the startup hangs"))?;
        Ok(started.map_err(|error| error.to_string()))
    }

    /// Starts the server and opens the control connection.
    pub(super) async fn boot(&mut self) -> CheckResult {
        self.io = self.host.boot().with_clock(self.clock.clone());
        let server =
            self.try_start(&config_sources(&self.settings.values), self.clock.clone()).await?;
        self.server = Some(server.map_err(|error| violation("sandbox/start", error))?);
        let (started_us, started_wall_us) = (self.clock.now_us(), self.clock.wall_us());
        let sampled_us = (started_us, started_wall_us);
        self.process =
            ProcessModel { started_us, started_wall_us, sampled_us, ..ProcessModel::default() };
        self.connect().await?;
        self.contents.refresh(&self.host);
        let hello = self.request(CONTROL, "HELLO 3").await?;
        let info = self.info("server").await?;
        let run_id = info.get("server.run_id").unwrap_or_default();
        let now = [run_id, text(field(&hello, "database_id")), text(field(&hello, "peer_id"))];
        let [old_run, old_ids @ ..] = std::mem::replace(&mut self.identity, now.map(str::to_owned));
        let [_, ids @ ..] = &self.identity;
        let is_right =
            run_id.len() == 40 && run_id != old_run && (old_run.is_empty() || *ids == old_ids);
        ensure(is_right, "info/identity", || format!("{now:?} follows {old_run} and {old_ids:?}"))?;
        let start = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "run_id": run_id,
            "address": format!("127.0.0.1:{PORT}"),
            "buckets": self.settings.buckets(),
            "partitions": self.settings.number("partition.count"),
        });
        self.expect_event("start", start);
        Ok(())
    }

    /// Shuts the server down or kills it, and checks its debug journal.
    pub(super) async fn stop(&mut self, is_clean: bool) -> CheckResult {
        self.connections.clear();
        run_until_idle().await;
        self.flush_journal().await?;
        if let Some(server) = self.server.take().filter(|_| is_clean) {
            self.expect_event("stop", json!({}));
            let stopped = self.clock.run_advancing(server.stop()).await;
            ensure(stopped.is_some(), "sandbox/stop", || {
                "an idle server does not stop".to_owned()
            })?;
            run_until_idle().await;
            let is_open = self.dial(HTTP_PORT).await.is_ok() || self.dial(PORT).await.is_ok();
            ensure_eq("sandbox/stop", "an open port after the shutdown", is_open, false)?;
        }
        self.host.kill();
        self.check_requests()?;
        self.check_events()
    }

    /// Restarts the server, and checks that its counters are reset while its statistics about stored data are
    /// unchanged.
    pub(super) async fn restart(&mut self, rng: &mut Prng) -> CheckResult {
        self.stop(rng.chance(2, 3)).await?;
        self.boot().await?;
        self.verify(rng).await
    }

    /// Checks the error of a startup that must fail, because a port or the directory is in use, the partition count
    /// differs, file handles run out, or the config file is empty.
    pub(super) async fn test_startup_error(&mut self, rng: &mut Prng) -> CheckResult {
        let in_use = |port| format!("cannot listen on 127.0.0.1:{port}: Address already in use");
        let partitions = self.settings.number("partition.count");
        let free_http = ("http.address", "127.0.0.1:9191".to_owned());
        let kind = rng.below(6);
        let (changes, expected) = match kind {
            0 => (vec![], in_use(HTTP_PORT)),
            1 => (vec![free_http], format!("data directory {DIR} is in use by another process")),
            2 => (vec![free_http, ("dir", "/other".to_owned())], in_use(PORT)),
            3 => (
                vec![("partition.count", (2 * partitions).to_string())],
                format!(
                    "partition.count is {} but the data directory was created with {partitions}; it cannot be changed",
                    2 * partitions
                ),
            ),
            4 => (vec![], self.file_limit_error()),
            _ => (vec![], "config error: config file empty.toml is empty, so anyone".to_owned()),
        };
        let mut chosen = self.settings.values.clone();
        chosen.extend(changes);
        let mut sources = config_sources(&chosen);
        if kind >= 3 {
            self.stop(true).await?;
            self.io = self.host.boot();
        }
        if kind == 4 {
            self.inject_fault(DiskOp::Open, OpFault::Errno(24));
        } else if kind == 5 {
            let file = config::ConfigFile { name: "empty.toml".to_owned(), text: " \n".to_owned() };
            let flags = vec![("--dir", "dir", DIR.to_owned())];
            sources = Sources { file: Some(file), flags, ..Sources::default() };
            // Switch to `TurmoilNet`. The in-memory network resolves every name to the loopback address, and a server
            // that listens on loopback accepts an empty config file.
            self.io = self.io.clone().with_net(Arc::new(crate::net::TurmoilNet::new(0, 0)));
        }
        // The second server gets its own clock, because it waits some time for the directory lock.
        let error =
            self.try_start(&sources, Arc::new(ManualClock::new())).await?.err().unwrap_or_default();
        ensure(error.starts_with(&expected), "startup-error", || {
            format!("the startup error is {error:?}; expected {expected:?}")
        })?;
        run_until_idle().await;
        self.host.clear_faults();
        if kind >= 3 { self.boot().await } else { Ok(()) }
    }

    /// Returns the expected error of a startup that runs out of file handles. Each bucket needs eight.
    fn file_limit_error(&self) -> String {
        format!(
            "too few open files: the data needs about {}, and this process may have {}; raise that (ulimit -n)",
            40 + 8 * usize::from(self.settings.buckets()),
            self.settings.open_files.0
        )
    }
}
