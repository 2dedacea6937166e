//! Lets clients and roles (simulated operators and specialised clients) inspect and control the server machines.
//!
//! Roles run inside the simulation and cannot step it. They record their start and stop requests here, and the harness
//! executes the requests before the next step, as a service manager would. The harness also records here which machines
//! are up and free of faults.
//!
//! A role that stops, wipes or adds servers first acquires the lock [`Fleet::servers_lock`], so that two roles never take down
//! a majority together.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sierradb_io::sim::SimHost;
use tokio::sync::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_128;

use crate::disks::DIR;
use crate::link::addresses::ClusterAddresses;
use crate::spec::{KEY_RULE, RunSpec};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::session::PORT;

/// Interval at which a simulated operator polls whether the harness has stopped a server as requested.
const POLL_MS: u64 = 10;

/// How a server starts: alone, by creating a cluster, or by joining a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartMode {
    /// A single-node server.
    Single,
    /// A founding node with this index, in a cluster whose nodes all start together.
    Founder(usize),
    /// The first node of a new cluster, which other nodes join later. The field is the replication factor.
    First(u8),
    /// A node that joins the cluster through the machine with this number.
    Join(usize),
}

/// The membership status of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStatus {
    /// An unused machine.
    Spare,
    /// A member, which serves clients whenever it is up.
    Member,
    /// A node that is joining, waiting to replace a member, or being removed. It may serve, but clients do not rely on
    /// it.
    Changing,
    /// A server whose data directory the cluster must refuse to admit.
    Impostor,
    /// A member that is permanently switched off.
    Dead,
}

/// How a server is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// A clean shutdown.
    Shutdown,
    /// The process is killed.
    Kill,
}

/// A server machine.
#[derive(Debug)]
pub struct Machine {
    /// The host name.
    pub name: String,
    /// The simulated disk, clock and tasks.
    pub host: SimHost,
    /// Cluster settings for the next start.
    pub launch: Cell<StartMode>,
    /// Machine-specific setting overrides for the next start.
    pub own_settings: RefCell<BTreeMap<String, String>>,
    /// The number of the zone for the next start, if the run has zones.
    pub zone: Cell<Option<usize>>,
    /// The membership status.
    pub status: Cell<MemberStatus>,
    /// The result of each failed or unrequested server exit, in order.
    pub exits: RefCell<Vec<Result<(), String>>>,
    /// Number of times that the data directory was replaced.
    pub disk_changes: Cell<u32>,
    /// When the server last started on this disk without a users file, and so had to read the users from the log.
    pub bare_start_ms: Cell<u64>,
    /// Whether the log has suffered bit rot.
    pub has_bit_rot: Cell<bool>,
    /// Whether a removed node with a name is restarted, which makes it join again. Otherwise it counts as scaled down.
    pub may_rejoin: Cell<bool>,
    /// Whether the harness should keep this machine's server running, restarting it after crashes.
    pub(super) should_run: Cell<bool>,
    /// Whether restarts are disabled after the next start.
    pub(super) starts_once: Cell<bool>,
    pub(super) stop_request: Cell<Option<StopMode>>,
    pub(super) is_running: Cell<bool>,
    pub(super) is_serving: Arc<AtomicBool>,
    /// The last time at which the server was not serving.
    pub(super) down_until_ms: Cell<u64>,
    /// The end time of the last pause or disk fault.
    pub(super) faulty_until_ms: Cell<u64>,
}

/// All server machines of a run.
#[derive(Debug)]
pub struct Fleet {
    /// The specification of the run.
    pub spec: Rc<RunSpec>,
    /// All machines. The first `settings.nodes` machines run the initial nodes, and the rest are spares.
    pub machines: Vec<Machine>,
    /// The cluster addresses of the machines.
    pub addresses: Arc<ClusterAddresses>,
    /// The replication factor of the present cluster.
    pub factor: Cell<u8>,
    /// The machines that `node.count` counts in a run with names, by their `node.index`.
    pub founders: RefCell<Vec<usize>>,
    /// When the last network fault between two machines ends, keyed by `(lower, higher)` machine number.
    pub(super) parted_until_ms: RefCell<BTreeMap<(usize, usize), u64>>,
    /// When each active two-way partition began, with the same keys.
    pub(super) parted_since_ms: RefCell<BTreeMap<(usize, usize), u64>>,
    /// When the last network fault of each client or role ends, keyed by client number.
    pub(super) cut_until_ms: RefCell<BTreeMap<usize, u64>>,
    /// When the last membership change was seen to be complete. It is `u64::MAX` during a change, and 0 before the first.
    settled_ms: Cell<u64>,
    servers_lock: Mutex<()>,
}

impl Machine {
    /// Returns whether the server accepts connections. A paused server counts as serving.
    pub fn is_serving(&self) -> bool {
        self.is_running.get() && self.host.is_up() && self.is_serving.load(Ordering::Relaxed)
    }

    /// Returns the time since which the server has run without a restart, pause or disk fault, or `None` if it is down
    /// or faulty now.
    pub fn stable_since_ms(&self) -> Option<u64> {
        let since = self.down_until_ms.get().max(self.faulty_until_ms.get());
        (self.is_serving() && since <= now_ms()).then_some(since)
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> String {
        format!("{}:{PORT}", self.name)
    }

    /// Replaces the disk with an empty one. The server must be stopped.
    pub fn wipe(&self) {
        self.host.wipe();
        self.host.make_dir(DIR);
        self.bare_start_ms.set(0);
        self.disk_changes.set(self.disk_changes.get() + 1);
    }

    /// Returns the file `cluster` of the data directory, or an empty table.
    pub fn cluster_record(&self) -> toml::Table {
        let file = self.host.current_image(format!("{DIR}/cluster"));
        file.and_then(|it| String::from_utf8(it).ok()?.parse().ok()).unwrap_or_default()
    }

    /// Returns whether the data directory records that its node was removed.
    pub fn knows_of_removal(&self) -> bool {
        let record = self.cluster_record();
        let rows = record.get("table").and_then(|it| it.get("rows")?.as_array());
        rows.is_some_and(|rows| rows.iter().all(|row| row.get("node") != record.get("node")))
    }

    /// Asks the harness to start the server and to restart it after every crash.
    pub fn start(&self) {
        self.should_run.set(true);
        self.starts_once.set(false);
    }

    /// Tells the harness not to restart this server once the start that was already requested has happened.
    pub fn forbid_restart(&self) {
        self.starts_once.set(true);
    }

    /// Stops this machine's server, which stays down until [`Machine::start`].
    pub async fn stop(&self, how: StopMode) {
        self.request_stop(how);
        self.wait_until_stopped().await;
    }

    fn request_stop(&self, how: StopMode) {
        self.should_run.set(false);
        self.stop_request.set(Some(how));
    }

    async fn wait_until_stopped(&self) {
        while self.stop_request.get().is_some() {
            sleep_ms(POLL_MS).await;
        }
    }
}

impl Fleet {
    /// Creates the machines of `spec` on `hosts`.
    pub fn new(spec: Rc<RunSpec>, hosts: &[SimHost]) -> Self {
        let founders = usize::from(spec.settings.nodes);
        let launch = |it| if founders > 1 { StartMode::Founder(it) } else { StartMode::Single };
        let status =
            |it: usize| if it < founders { MemberStatus::Member } else { MemberStatus::Spare };
        let machine = |(number, host): (usize, &SimHost)| Machine {
            name: format!("n{}", number + 1),
            host: host.clone(),
            launch: Cell::new(launch(number)),
            own_settings: RefCell::default(),
            status: Cell::new(status(number)),
            zone: Cell::new(spec.has_zones().then(|| number % usize::from(spec.settings.zones))),
            exits: RefCell::default(),
            disk_changes: Cell::new(0),
            bare_start_ms: Cell::new(0),
            has_bit_rot: Cell::new(false),
            may_rejoin: Cell::new(false),
            should_run: Cell::new(number < founders),
            starts_once: Cell::new(false),
            stop_request: Cell::new(None),
            is_running: Cell::new(false),
            is_serving: Arc::default(),
            down_until_ms: Cell::new(0),
            faulty_until_ms: Cell::new(0),
        };
        let fleet = Self {
            machines: hosts.iter().enumerate().map(machine).collect(),
            factor: Cell::new(spec.settings.factor.min(spec.settings.nodes)),
            founders: RefCell::new((0..founders).collect()),
            spec,
            addresses: Arc::default(),
            parted_until_ms: RefCell::default(),
            parted_since_ms: RefCell::default(),
            cut_until_ms: RefCell::default(),
            settled_ms: Cell::new(0),
            servers_lock: Mutex::new(()),
        };
        (0..founders).for_each(|machine| fleet.install_files(machine));
        fleet
    }

    /// Returns machine `number`, modulo the machine count.
    ///
    /// # Panics
    /// Panics if the run has no machines.
    pub fn machine(&self, number: usize) -> &Machine {
        self.machines.get(number % self.machines.len().max(1)).expect("a run has a machine")
    }

    /// Returns the numbers of the machines that have the membership status `standing`.
    pub fn with_status(&self, standing: MemberStatus) -> Vec<usize> {
        let has_it = |number: &usize| self.machine(*number).status.get() == standing;
        (0..self.machines.len()).filter(has_it).collect()
    }

    /// Returns the machine number of member `choice`, modulo the member count. The member may be down.
    pub fn member(&self, choice: u64) -> usize {
        let members = self.with_status(MemberStatus::Member);
        let at = usize::try_from(choice % members.len().max(1) as u64).unwrap_or(0);
        members.get(at).copied().unwrap_or(0)
    }

    /// Acquires the lock that lets only one simulated operator at a time stop, wipe or add servers.
    pub async fn lock_servers(&self) -> MutexGuard<'_, ()> {
        self.servers_lock.lock().await
    }

    /// Whether any membership change was ever started, or the database was restored or recovered.
    pub fn has_changed(&self) -> bool {
        self.settled_ms.get() != 0
    }

    /// Returns whether a membership change may still be moving replicas. After the fault phase, the role `members`
    /// waits for such moves to finish.
    pub fn is_changing(&self) -> bool {
        self.settled_ms.get() == u64::MAX
    }

    /// Records that a membership change has started (`true`), or has finished moving replicas (`false`).
    pub fn set_changing(&self, is_changing: bool) {
        self.settled_ms.set(if is_changing { u64::MAX } else { now_ms().max(1) });
    }

    /// Returns when the last network fault between two machines ends. That time may be in the future.
    pub fn partitioned_until_ms(&self, one: usize, other: usize) -> u64 {
        self.parted_until_ms.borrow().get(&(one.min(other), one.max(other))).copied().unwrap_or(0)
    }

    /// Returns whether the link between two machines is cut in both directions.
    pub(super) fn is_partitioned(&self, one: usize, other: usize) -> bool {
        self.parted_since_ms.borrow().contains_key(&(one.min(other), one.max(other)))
    }

    /// Returns whether `machine` has been partitioned from all other machines since before `since_ms`.
    pub fn is_isolated(&self, machine: usize, since_ms: u64) -> bool {
        let parted = self.parted_since_ms.borrow();
        (0..self.machines.len()).filter(|peer| *peer != machine).all(|peer| {
            parted.get(&(machine.min(peer), machine.max(peer))).is_some_and(|it| *it < since_ms)
        })
    }

    /// Returns when the last network fault of `client` ends. That time may be in the future.
    pub fn client_cut_until_ms(&self, client: usize) -> u64 {
        self.cut_until_ms.borrow().get(&client).copied().unwrap_or(0)
    }

    /// Returns the time since which all members have been up, fault-free and connected, with no membership change.
    /// Returns `None` during a fault or a membership change.
    ///
    /// Elections and reconnects may continue for a few seconds after the returned time. Bit rot does not count as a
    /// fault here; see [`Machine::has_bit_rot`].
    pub fn stable_since_ms(&self) -> Option<u64> {
        Some(self.fault_free_since_ms()?.max(self.settled_ms.get())).filter(|it| *it <= now_ms())
    }

    /// Like `stable_since_ms`, but ignores membership changes.
    pub fn fault_free_since_ms(&self) -> Option<u64> {
        let mut since = self.parted_until_ms.borrow().values().copied().max().unwrap_or(0);
        for number in self.with_status(MemberStatus::Member) {
            since = since.max(self.machine(number).stable_since_ms()?);
        }
        (since <= now_ms()).then_some(since)
    }

    /// Kills all servers. Returns the machines whose servers the harness was keeping running before the call.
    pub(crate) async fn kill_all(&self) -> Vec<usize> {
        let is_wanted = |number: &usize| self.machine(*number).should_run.get();
        let wanted = (0..self.machines.len()).filter(is_wanted).collect();
        self.machines.iter().for_each(|machine| machine.request_stop(StopMode::Kill));
        for machine in &self.machines {
            machine.wait_until_stopped().await;
        }
        wanted
    }

    /// Installs the run's configured files on a founding node. To simulate an upgraded database, also writes a node
    /// key, which shows the server that the directory has been used before.
    pub(crate) fn install_files(&self, number: usize) {
        let (machine, key_path) = (self.machine(number), format!("{DIR}/node.key"));
        for (path, text) in &self.spec.settings.files {
            machine.host.put_file(path, text.as_bytes());
        }
        if !self.spec.settings.is_new_database && machine.host.current_image(&key_path).is_none() {
            let origin = format!("{} {number} {}", self.spec.seed, machine.disk_changes.get());
            let half = xxh3_128(origin.as_bytes()).to_le_bytes();
            machine.host.put_file(key_path, &[half, half].concat());
        }
    }

    /// Installs any missing configured files outside the data directory, as configuration management would.
    pub(super) fn install_missing_config(&self, machine: usize) {
        let host = &self.machine(machine).host;
        for (path, text) in &self.spec.settings.files {
            if !path.starts_with(DIR) && host.current_image(path).is_none() {
                host.put_file(path, text.as_bytes());
            }
        }
    }

    /// Returns whether the founding nodes have only the first machine as their seed address, and so need it to discover
    /// each other.
    pub fn has_one_seed(&self) -> bool {
        self.spec.seed.is_multiple_of(4)
    }

    /// Returns whether a node with a name replaces its lost directory without the operator.
    pub fn replaces_itself(&self) -> bool {
        self.spec.has_names() && !self.spec.seed.is_multiple_of(3)
    }

    /// Returns whether the nodes are given names. A run with one command line may instead use the default names, unless
    /// it has only one founder.
    pub fn gives_names(&self) -> bool {
        self.spec.has_names() && (self.spec.seed % 5 > 1 || self.founders.borrow().len() == 1)
    }

    /// Returns the settings of a node with a name. Its seeds stand for a DNS name of all machines.
    pub fn named_settings(&self, number: usize) -> BTreeMap<String, String> {
        let founders = self.founders.borrow();
        let index = founders.iter().position(|it| *it == number).unwrap_or(founders.len() + number);
        let seed = |it: &Machine| format!("'/dns4/{}/tcp/9191'", it.name);
        let seeds: Vec<_> = self.machines.iter().map(seed).collect();
        let settings = [
            ("node.name", format!("'{}'", self.machine(number).name)),
            ("node.index", index.to_string()),
            ("node.count", founders.len().to_string()),
            ("cluster.seeds", format!("[{}]", seeds.join(", "))),
            ("cluster.auto_replace", self.replaces_itself().to_string()),
            ("replication.factor", self.factor.get().to_string()),
        ];
        let settings = settings.into_iter().filter(|it| it.0 != "node.name" || self.gives_names());
        settings.map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Returns the TOML configuration for the next start of the server on machine `number`.
    pub fn server_toml(&self, number: usize) -> String {
        let (machine, founders) = (self.machine(number), self.spec.settings.nodes);
        let mut settings = self.spec.server_settings();
        let mut set = |key: &str, value: String| settings.insert(key.to_owned(), value);
        set("network.client_address", format!("'{}'", machine.address()));
        set("cluster.secret", "'none'".to_owned()); // plain TCP cannot prove a secret
        if self.addresses.has_moved(&machine.name) {
            set("network.cluster_address", self.addresses.toml_value(&machine.name));
        }
        if let Some(zone) = machine.zone.get() {
            set("node.zone", format!("'{zone}'"));
        }
        match machine.launch.get() {
            StartMode::Single => drop(set("replication.factor", "1".to_owned())),
            StartMode::Founder(index) => {
                let known = if self.has_one_seed() { 1 } else { founders };
                let seed = |node| format!("'/dns4/n{node}/tcp/9191'");
                let seeds: Vec<String> = (1..=known).map(seed).collect();
                if machine.disk_changes.get() > 0 && self.spec.seed.is_multiple_of(2) {
                    set("storage.allow_create", "false".to_owned());
                }
                set("node.count", founders.to_string());
                set("node.index", index.to_string());
                set("cluster.seeds", format!("[{}]", seeds.join(", ")));
                set("replication.factor", self.spec.settings.factor.min(founders).to_string());
            }
            StartMode::First(factor) => {
                set("cluster.allow_join", "true".to_owned());
                set("replication.factor", factor.to_string());
            }
            StartMode::Join(host) => {
                set("cluster.join", format!("'{}'", self.machine(host).address()));
            }
        }
        if matches!(machine.launch.get(), StartMode::Join(_)) {
            settings.remove(KEY_RULE); // a joining node must adopt the cluster's rule
        }
        settings.extend(machine.own_settings.borrow().clone());
        let is_node = machine.launch.get() != StartMode::Single
            && machine.status.get() != MemberStatus::Impostor;
        if self.spec.has_names() && is_node {
            settings
                .retain(|key, _| !["cluster.join", "cluster.allow_join"].contains(&key.as_str()));
            settings.extend(self.named_settings(number));
        }
        settings.iter().map(|(key, value)| format!("{key} = {value}\n")).collect()
    }
}
