//! The service manager of one machine: starts its server, lets it crash, and starts it again.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::Shutdown;
use sierradb_io::sim::{CrashKind, SimHost};
use sierradb_server::config::{self, Config, ConfigFile, Sources};
use turmoil::Sim;

use super::fleet::{Fleet, Machine, MemberStatus, StartMode, StopMode};
use crate::disks::DIR;
use crate::link::filter::MessageDrops;
use crate::net::TurmoilNet;
use crate::oracle::sync_reports::SyncReports;
use crate::violation::{CheckResult, Violation};
use crate::workload::context::RunContext;

/// Minimum delay before restarting a server that has exited.
const RESTART_DELAY_MS: u64 = 200;

pub(super) struct Node {
    pub(super) name: String,
    pub(super) host: SimHost,
    pub(super) number: usize,
    pub(super) ctx: Rc<RunContext>,
    pub(super) losses: Arc<MessageDrops>,
    process: Rc<ProcessState>,
    /// The earliest restart time, if the server is down.
    up_at_ms: Option<u64>,
    /// The kind of the scheduled crash, and the downtime after it in milliseconds.
    pub(super) next_crash: (CrashKind, u64),
    /// Whether the machine's connections hang because it lost power.
    hangs: bool,
    /// Whether the server has been stopped permanently.
    stays_down: bool,
}

/// State shared between the server's task and the harness.
#[derive(Default)]
struct ProcessState {
    /// The configuration of the server that is about to start.
    config: RefCell<Option<Config>>,
    stop: RefCell<Shutdown>,
    ended: RefCell<Option<Result<(), String>>>,
    /// Whether the host has booted since the last start request.
    has_booted: Cell<bool>,
    sync_reports: SyncReports,
}

/// A guard that drops a simulated process's remaining tasks when turmoil tears down the host, after the host's runtime
/// has been dropped.
struct TaskDropGuard(SimHost);

impl Drop for TaskDropGuard {
    fn drop(&mut self) {
        self.0.drop_tasks();
    }
}

/// Loads a server's settings as the binary does.
fn load_config(fleet: &Fleet, number: usize) -> CheckResult<Config> {
    let file = Some(ConfigFile { name: "sim.toml".to_owned(), text: fleet.server_toml(number) });
    let sources = Sources { file, ..Sources::default() };
    let machine = config::MachineInfo { cores: 2, process_id: 1, ..config::MachineInfo::default() };
    let config = config::load(&sources).and_then(|loaded| config::check(loaded, &machine));
    let mut config =
        config.map_err(|error| Violation::new("workload", "config", error.to_string()))?;
    if let Some(cluster) = &mut config.cluster {
        cluster.transport = config::Transport::Tcp;
        let machine = fleet.machine(number);
        let is_first_disk = machine.disk_changes.get() == 0
            && matches!(machine.launch.get(), StartMode::Single | StartMode::Founder(_));
        if is_first_disk && !fleet.spec.settings.listens_at_first {
            cluster.call_wait = Duration::ZERO;
        }
    }
    Ok(config)
}

impl Node {
    /// Adds a machine to the simulation. If its server should run, it starts in the first step.
    pub(super) fn add(sim: &mut Sim<'_>, ctx: &Rc<RunContext>, number: usize) -> CheckResult<Self> {
        let (process, machine) = (Rc::new(ProcessState::default()), ctx.fleet.machine(number));
        let (seed, chunk_bytes) = (ctx.fleet.spec.seed, ctx.fleet.spec.machine.chunk_bytes);
        let losses = Arc::<MessageDrops>::default();
        let software = {
            let losses = Arc::clone(&losses);
            let (host, process) = (machine.host.clone(), Rc::clone(&process));
            let is_serving = Arc::clone(&machine.is_serving);
            let addresses = Arc::clone(&ctx.fleet.addresses);
            move || {
                let (host, process, is_serving) =
                    (host.clone(), Rc::clone(&process), is_serving.clone());
                let losses = Arc::clone(&losses);
                let addresses = Arc::clone(&addresses);
                async move {
                    let Some(config) = process.config.take() else { return Ok(()) };
                    let _left = TaskDropGuard(host.clone());
                    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
                    let io = process.sync_reports.wrap_io(host.boot_at(elapsed), host.clone());
                    process.has_booted.set(true);
                    let net = TurmoilNet::new(seed ^ host.boot_count(), chunk_bytes)
                        .with_addresses(addresses);
                    let io =
                        io.with_net(Arc::new(net.with_serving_flag(is_serving).with_drops(losses)));
                    let stop = process.stop.borrow().clone();
                    let served = sierradb_server::run(io, config, stop);
                    if let Some(result) = host.until_crash(served).await {
                        let result = result.map_err(|error| error.to_string());
                        *process.ended.borrow_mut() = Some(result);
                    }
                    // Never return, so that the process's tasks and sockets live until the harness drops them: at once
                    // after a kill, or at the restart after a power loss.
                    std::future::pending::<turmoil::Result>().await
                }
            }
        };
        let mut node = Self {
            name: machine.name.clone(),
            host: machine.host.clone(),
            number,
            ctx: Rc::clone(ctx),
            losses,
            process,
            up_at_ms: Some(0),
            next_crash: (CrashKind::Kill, 0),
            hangs: false,
            stays_down: false,
        };
        if machine.should_run.get() {
            node.prepare_start()?;
        }
        let ctx = Rc::clone(ctx);
        sim.host(node.name.as_str(), move || ctx.report_panics(software()));
        Ok(node)
    }

    pub(super) fn sync_reports(&self) -> &SyncReports {
        &self.process.sync_reports
    }

    pub(super) fn machine(&self) -> &Machine {
        self.ctx.fleet.machine(self.number)
    }

    /// Returns whether the server is running or about to start.
    pub(super) fn is_up(&self) -> bool {
        self.up_at_ms.is_none()
    }

    /// Kills the process or cuts the power. The server stays down until `up_at_ms`.
    pub(super) fn crash(&mut self, sim: &mut Sim<'_>, kind: CrashKind, up_at_ms: u64) {
        if !self.is_up() {
            return;
        }
        match kind {
            CrashKind::Kill => {
                self.host.kill();
                sim.crash(self.name.as_str());
            }
            CrashKind::Power => {
                self.host.power_loss();
                self.hangs = true;
            }
        }
        self.process.config.take();
        self.set_down(up_at_ms);
    }

    fn set_down(&mut self, up_at_ms: u64) {
        self.up_at_ms = Some(up_at_ms);
        self.machine().is_running.set(false);
    }

    pub(super) fn stop(&mut self, down_ms: u64) {
        self.next_crash.1 = down_ms;
        self.machine().is_serving.store(false, Ordering::Relaxed);
        self.process.stop.borrow().cancel();
    }

    /// Stops the server permanently, and keeps its remaining tasks and resources for inspection.
    pub(super) fn stop_permanently(&mut self) {
        self.stays_down = true;
        self.stop(0);
    }

    /// Returns whether the server has exited or was not running.
    pub(super) fn has_ended(&self) -> bool {
        self.process.ended.borrow().is_some() || !self.is_up()
    }

    /// Handles exits and crashes from the last simulation step, executes stop requests, and restarts the server when
    /// its downtime is over. Returns the server's error if it failed.
    pub(super) fn supervise(
        &mut self,
        sim: &mut Sim<'_>,
        now_ms: u64,
        others: &[String],
    ) -> CheckResult<Option<String>> {
        if self.stays_down {
            return Ok(None);
        }
        let failure = self.handle_exit(sim, now_ms);
        match self.machine().stop_request.get() {
            Some(StopMode::Shutdown) if self.is_up() => self.stop(0),
            Some(_) => {
                self.crash(sim, CrashKind::Kill, now_ms);
                self.drop_sockets(sim, others);
                self.host.resume();
                self.end_downtime();
                self.machine().stop_request.set(None);
            }
            None => {}
        }
        let is_due =
            self.up_at_ms.is_some_and(|at| now_ms >= at) && self.machine().should_run.get();
        if is_due && self.is_scaled_down() {
            self.machine().should_run.set(false);
        } else if is_due {
            self.drop_sockets(sim, others);
            self.prepare_start()?;
            let has = |name| self.host.current_image(format!("{DIR}/{name}")).is_some();
            if !has("users.acl") && !has("users.new") {
                self.machine().bare_start_ms.set(now_ms);
            }
            sim.bounce(self.name.as_str());
        }
        if !self.machine().is_serving() || self.process.stop.borrow().is_cancelled() {
            self.machine().is_serving.store(false, Ordering::Relaxed);
            self.machine().down_until_ms.set(now_ms);
        }
        Ok(failure)
    }

    fn is_scaled_down(&self) -> bool {
        let machine = self.machine();
        self.ctx.fleet.gives_names() && !machine.may_rejoin.get() && machine.knows_of_removal()
    }

    fn handle_exit(&mut self, sim: &mut Sim<'_>, now_ms: u64) -> Option<String> {
        if let Some(result) = self.process.ended.take() {
            self.host.kill();
            sim.crash(self.name.as_str());
            self.set_down(now_ms + self.next_crash.1.max(RESTART_DELAY_MS));
            let machine = self.machine();
            if result.is_ok() && self.process.stop.borrow().is_cancelled() {
                return None;
            }
            machine.exits.borrow_mut().push(result.clone());
            // Only a removed node exits without an error, and a service manager does not restart it.
            if result.is_ok() {
                machine.should_run.set(false);
            }
            let failure = result.err().unwrap_or_else(|| "it exited as a removed node".to_owned());
            return (machine.status.get() == MemberStatus::Member).then_some(failure);
        }
        if self.is_up() && self.process.has_booted.get() && !self.host.is_up() {
            // The host went down by itself, so its scheduled crash point was reached.
            let (kind, down_ms) = self.next_crash;
            match kind {
                CrashKind::Kill => sim.crash(self.name.as_str()),
                CrashKind::Power => self.hangs = true,
            }
            self.set_down(now_ms + down_ms);
        }
        None
    }

    /// Ends the downtime, so that the next `supervise` call can restart the server.
    pub(super) fn end_downtime(&mut self) {
        if let Some(at) = &mut self.up_at_ms {
            *at = 0;
        }
    }

    /// Ends the process of a machine that lost power. Packets that its sockets send while they are dropped are lost.
    fn drop_sockets(&mut self, sim: &mut Sim<'_>, others: &[String]) {
        if std::mem::take(&mut self.hangs) {
            // The names of the servers come first. A partition must not end here, because checks rely on it.
            let is_linked =
                |peer| peer != self.number && !self.ctx.fleet.is_partitioned(self.number, peer);
            let others = || others.iter().enumerate().filter(|it| is_linked(it.0)).map(|it| it.1);
            others().for_each(|other| sim.partition_oneway(self.name.as_str(), other.as_str()));
            sim.crash(self.name.as_str());
            others().for_each(|other| sim.repair_oneway(self.name.as_str(), other.as_str()));
        }
    }

    fn prepare_start(&mut self) -> CheckResult {
        self.ctx.fleet.install_missing_config(self.number);
        *self.process.config.borrow_mut() = Some(load_config(&self.ctx.fleet, self.number)?);
        *self.process.stop.borrow_mut() = Shutdown::new();
        self.process.has_booted.set(false);
        self.up_at_ms = None;
        self.machine().is_serving.store(false, Ordering::Relaxed);
        self.machine().is_running.set(true);
        self.machine().should_run.set(!self.machine().starts_once.get());
        Ok(())
    }
}
