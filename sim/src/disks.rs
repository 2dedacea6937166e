//! Combines the simulated disks of all servers into the one log that the checkers treat as durable.
//!
//! While a cluster has its initial members, that log consists of the bytes on which a majority of the replicas agree.
//! Once members may change, it is the most up-to-date log of each bucket, and [`MemberHistory`] checks that each acknowledged
//! event is on a quorum of the nodes that were voters at the time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use sierradb_io::sim::{SimConfig, SimHost};

use crate::oracle::members::{MemberHistory, machine_of};
use crate::oracle::quorum::DurableFiles;
use crate::reader::{compacted, read_bucket_state};
use crate::violation::CheckResult;

/// The data directory of every server.
pub const DIR: &str = "/data";

/// A disk, or a combined view of several disks, from which checkers read the durable contents of files.
pub trait DurableView {
    /// Copies a file's durable bytes at `offset` into `buf`, padding with zeros past the end. Returns the file's
    /// length, or `None` if it does not exist.
    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64>;

    /// Returns whether durable frames may later be rolled back. A leader may replicate an entry to a majority and fail
    /// before committing it, and the next leader may then replace the entry.
    fn may_roll_back(&self) -> bool {
        false
    }

    /// Returns the segment at `path` converted back to the uncompacted format, if a replica has compacted it.
    fn expanded_copy(&self, _path: &Path) -> Option<Vec<u8>> {
        None
    }

    /// Updates the view from the disks before logs are read. Returns false if reading is suspended.
    ///
    /// # Errors
    /// Fails if the disks violate an invariant of membership changes.
    fn refresh(&self) -> CheckResult<bool> {
        Ok(true)
    }
}

impl DurableView for SimHost {
    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64> {
        SimHost::read_durable(self, path, offset, buf)
    }
}

/// The disks of all server machines.
pub struct Disks {
    machines: Vec<SimHost>,
    /// The machines that the database started on, in the order of their node numbers.
    founders: RefCell<Vec<usize>>,
    /// The number of replicas of each bucket among the initial nodes.
    copies: Cell<usize>,
    changes: RefCell<Option<MembershipTracker>>,
    /// Whether the checkers' log reads are suspended, because all servers are stopped for a restore or a recovery.
    is_frozen: Cell<bool>,
}

/// The model of a cluster whose members may change.
struct MembershipTracker {
    members: MemberHistory,
    buckets: u16,
    /// Maps each zero-based node number to the index of the machine that runs the node.
    nodes: BTreeMap<usize, usize>,
    /// One more than the highest node number so far.
    node_count: usize,
    /// Machines that are joining the cluster and have not yet stored their node number on disk.
    joining: BTreeSet<usize>,
    /// The simulated host of each node, by node number. A node without a machine gets a host with an empty disk.
    hosts: Vec<SimHost>,
    /// The `(completed disk operations, boots, is up)` of each machine when its disk was last read, for detecting
    /// changes.
    seen: BTreeMap<usize, (u64, u64, bool)>,
}

impl std::fmt::Debug for Disks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disks").field("founders", &self.founders).finish_non_exhaustive()
    }
}

impl Disks {
    /// Creates a view of the disks of `machines`. The database starts on the first `founders` of them, with `copies`
    /// replicas per bucket.
    pub fn new(machines: Vec<SimHost>, founders: u8, copies: u8) -> Self {
        Self {
            machines,
            founders: RefCell::new((0..usize::from(founders)).collect()),
            copies: Cell::new(usize::from(copies.min(founders).max(1))),
            changes: RefCell::new(None),
            is_frozen: Cell::new(false),
        }
    }

    /// Returns whether the database started with a single replica per bucket.
    pub fn is_unreplicated(&self) -> bool {
        self.copies.get() == 1
    }

    /// Returns the boot count if there is only one machine. Returns 0 for a cluster, because there an append in flight
    /// can still commit after any one machine restarts.
    pub fn boot_count(&self) -> u64 {
        match self.machines.as_slice() {
            [only] => only.boot_count(),
            _ => 0,
        }
    }

    /// Suspends or resumes the checkers' reads of the logs, around a restore or a recovery.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.set(is_frozen);
    }

    /// Makes the checkers read only the disk of `machine`, on which the database restarts as a single node.
    pub fn restart_on(&self, machine: usize) {
        *self.founders.borrow_mut() = vec![machine];
        *self.changes.borrow_mut() = None;
        self.copies.set(1);
        self.set_frozen(false);
    }

    /// Starts tracking membership changes. `first` holds the initial replica ids of each bucket.
    pub fn track_membership(&self, first: Vec<Vec<u64>>) {
        let buckets = u16::try_from(first.len()).unwrap_or(u16::MAX);
        let mut members = MemberHistory::new(DIR, first);
        if let [only] = self.founders.borrow().as_slice()
            && let Some(host) = self.machines.get(*only)
        {
            let inherited = |bucket| {
                read_bucket_state(&DurableFiles::new(host, DIR, bucket))
                    .map_or(0, |it| it.members_index)
            };
            members.inherited = (0..buckets).map(inherited).collect();
        }
        self.changes.borrow_mut().get_or_insert_with(|| MembershipTracker {
            buckets,
            members,
            nodes: self.founders.borrow().iter().copied().enumerate().collect(),
            node_count: 0,
            joining: BTreeSet::new(),
            hosts: Vec::new(),
            seen: BTreeMap::new(),
        });
    }

    /// Records that `machine` has an empty disk and may join under any node number.
    pub fn expect_join(&self, machine: usize) {
        if let Some(changes) = self.changes.borrow_mut().as_mut() {
            changes.joining.insert(machine);
        }
    }

    /// Records that the disk of `machine` no longer belongs to a node.
    pub fn forget_machine(&self, machine: usize) {
        if let Some(changes) = self.changes.borrow_mut().as_mut() {
            changes.nodes.retain(|_, it| *it != machine);
            changes.joining.remove(&machine);
            changes.hosts.clear();
        }
    }

    /// Returns the cluster node number of `machine`, or `None` if it is not known from the machine's disk yet.
    pub fn node_on(&self, machine: usize) -> Option<usize> {
        match self.changes.borrow().as_ref() {
            Some(changes) => changes.nodes.iter().find(|it| *it.1 == machine).map(|it| *it.0),
            None => self.founders.borrow().iter().position(|it| *it == machine),
        }
    }

    /// Calls `with` on the membership history. Returns `None` if membership changes are not being tracked.
    pub fn with_members<T>(&self, with: impl FnOnce(&mut MemberHistory) -> T) -> Option<T> {
        self.changes.borrow_mut().as_mut().map(|changes| with(&mut changes.members))
    }

    /// Checks that an event which a client has seen is durable on a majority of the voters.
    ///
    /// # Errors
    /// Fails if too few voters have the event.
    pub fn require_quorum(&self, place: (u16, u64), id: u128) -> CheckResult {
        if !self.refresh()? {
            return Ok(());
        }
        match self.changes.borrow_mut().as_mut() {
            Some(MembershipTracker { members, hosts, .. }) => {
                members.require_quorum(hosts, place, id, members.faulty)
            }
            None => Ok(()),
        }
    }

    fn read_majority(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let founders = self.founders.borrow();
        if let [only] = founders.as_slice() {
            return self.machines.get(*only)?.read_durable(path, offset, buf);
        }
        let read = |machine: &usize| {
            let mut bytes = vec![0; buf.len()];
            let len = self.machines.get(*machine)?.read_durable(path, offset, &mut bytes)?;
            Some((len, bytes))
        };
        let found: Vec<(u64, Vec<u8>)> = founders.iter().filter_map(read).collect();
        let count_of = |bytes: &Vec<u8>| found.iter().filter(|(_, it)| it == bytes).count();
        let (_, bytes) = found.iter().find(|(_, bytes)| 2 * count_of(bytes) > self.copies.get())?;
        buf.copy_from_slice(bytes);
        let lens = found.iter().filter(|(_, it)| it == bytes).map(|(len, _)| *len);
        lens.max()
    }
}

impl MembershipTracker {
    fn refresh(&mut self, machines: &[SimHost]) -> CheckResult {
        let mut changed = BTreeSet::new();
        for (number, host) in machines.iter().enumerate() {
            let state = (host.disk_op_count(), host.boot_count(), host.is_up());
            if self.seen.insert(number, state) == Some(state) {
                continue;
            }
            changed.insert(number);
            if self.joining.contains(&number)
                && let Some(node) = self.node_of(host)
            {
                self.joining.remove(&number);
                self.nodes.insert(node, number);
                self.hosts.clear();
            }
        }
        let is_remapped = self.hosts.is_empty();
        if is_remapped {
            self.node_count = self.node_count.max(self.nodes.keys().last().map_or(0, |it| it + 1));
            let host_of = |node| machines.get(*self.nodes.get(&node)?).cloned();
            let empty = || SimHost::new(0, SimConfig::default());
            self.hosts =
                (0..self.node_count).map(|node| host_of(node).unwrap_or_else(empty)).collect();
        }
        let has_changed = |node| self.nodes.get(&node).is_some_and(|it| changed.contains(it));
        self.members.check_changed_disks(&self.hosts, |node| is_remapped || has_changed(node))
    }

    fn node_of(&self, host: &SimHost) -> Option<usize> {
        let states = (0..self.buckets)
            .filter_map(|bucket| read_bucket_state(&DurableFiles::new(host, DIR, bucket)));
        states.map(|state| state.replica).find(|replica| *replica != 0).map(machine_of)
    }
}

impl DurableView for Disks {
    fn may_roll_back(&self) -> bool {
        self.machines.len() > 1
    }

    fn expanded_copy(&self, path: &Path) -> Option<Vec<u8>> {
        let expanded =
            |it: &usize| compacted::decompress(&self.machines.get(*it)?.durable_image(path)?);
        self.changes.borrow().is_none().then(|| self.founders.borrow().iter().find_map(expanded))?
    }

    fn refresh(&self) -> CheckResult<bool> {
        if self.is_frozen.get() {
            return Ok(false);
        }
        let mut changes = self.changes.borrow_mut();
        changes.iter_mut().try_for_each(|changes| changes.refresh(&self.machines))?;
        Ok(true)
    }

    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let changes = self.changes.borrow();
        let Some(changes) = changes.as_ref() else { return self.read_majority(path, offset, buf) };
        let bucket = path.parent()?.file_name()?.to_str()?.parse().ok()?;
        changes.hosts.get(changes.members.most_advanced(bucket)?)?.read_durable(path, offset, buf)
    }
}
