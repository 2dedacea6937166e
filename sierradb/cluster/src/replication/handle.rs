//! The state that the driver of a replica shares with the rest of its node.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use sierradb::internal::replica::{Membership, ReplicaLog};
use sierradb_io::Shutdown;
use tokio::sync::{Notify, oneshot};

use super::freshness::Freshness;
use super::read_index::WaitingRead;
use super::{CheckResult, Verification};
use crate::base::knobs::MAX_INBOX_MESSAGES;
use crate::base::limits::{DEFAULT_COPY_BYTES_PER_SECOND, IDLE_TICKS};
use crate::base::lock;
use crate::replica::{ChangeProposal, Leadership, Message, Progress, UnappliedEntries};

pub(crate) struct ReplicaHandle {
    pub(crate) log: ReplicaLog,
    /// The replica's id; 0 if it has lost its record of votes.
    pub(crate) id: u64,
    /// Fires when the replica is stopped, which ends all of its tasks.
    pub(crate) retired: Shutdown,
    /// Whether a majority of the voters has a log history that differs from this replica's, so that this replica's
    /// files must be moved aside.
    pub(crate) is_diverged: AtomicBool,
    /// Whether the replica is suspended with a corrupt log, and attempts to repair it have failed for some time.
    pub(crate) is_unrepaired: AtomicBool,
    /// Whether the log was repaired in place, so that the bucket must be recovered again.
    pub(crate) needs_reopening: AtomicBool,
    /// The error message, including the log position, of the last failed read for another replica.
    read_error: Mutex<Option<String>>,
    /// The membership in effect on this replica.
    members: Mutex<Membership>,
    /// The rate limit for reading entries for learners.
    copy_bytes_per_second: AtomicU64,
    copied_bytes: AtomicU64,
    /// Ticks since the replica last applied an entry.
    idle_ticks: AtomicU32,
    pub(crate) freshness: Freshness,
    inbox: Mutex<Inbox>,
    pub(crate) inbox_filled: Notify,
    status: Mutex<Status>,
    /// The progress of all replicas. Empty unless this one leads.
    progress: Mutex<Vec<Progress>>,
    low_space_voters: Mutex<Vec<u64>>,
    pub(crate) changed: Notify,
}

/// Messages and requests that wait for the driver.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) messages: VecDeque<Message>,
    /// Readers to wake once the current commit index is applied.
    pub(crate) readers: Vec<WaitingRead>,
    /// Replicas whose link is down.
    pub(crate) unreachable: BTreeSet<u64>,
    pub(crate) transfer: Option<u64>,
    pub(crate) proposal: Option<ChangeProposal>,
    /// Whether another node has reported that this replica was removed.
    pub(crate) is_removed: bool,
    /// Requests for this replica's unapplied entries, made to repair another replica's log. Only a leader answers them.
    pub(crate) tail_requests: Vec<oneshot::Sender<UnappliedEntries>>,
    /// Entries that another replica needs could not be read.
    pub(crate) is_unreadable: bool,
    /// The results of comparing the local log with a leader's log, each with that leader.
    pub(crate) checked: Vec<(Leadership, CheckResult)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Status {
    pub(crate) leadership: Leadership,
    /// The term in which the replica accepts appends as the leader.
    pub(crate) planning: Option<u64>,
    /// The last applied log index.
    pub(crate) applied: u64,
    /// Whether the replica is running: its log is intact and its disk works.
    pub(crate) is_running: bool,
    /// Whether the replica is a voter, as far as this node knows.
    pub(crate) is_voter: bool,
    /// Whether the replica lags and will not catch up soon, for example because its disk is full.
    pub(crate) is_behind: bool,
    /// Whether the replica's disk has failed, or has completed no write for a long time although writes are pending.
    pub(crate) is_stuck: bool,
    /// The index of the last log entry, whether or not it is durable.
    pub(crate) last_index: u64,
    /// A new leader whose entries are held back until the local log has been compared with that leader's log.
    pub(crate) unchecked: Option<Leadership>,
    pub(crate) verification: Verification,
    /// Whether this replica is the leader and cannot read entries that another replica needs.
    pub(crate) is_blocked: bool,
    /// If this replica has lost entries that it had acknowledged: the id of the replica whose message revealed the
    /// loss. Otherwise 0.
    pub(crate) lacks_entries_of: u64,
}

impl Status {
    /// Whether the replica can serve local reads and subscriptions.
    pub(crate) fn can_serve(&self) -> bool {
        let is_disputed = matches!(self.verification, Verification::Disputed { .. });
        self.is_running && self.is_voter && !is_disputed
    }
}

impl ReplicaHandle {
    pub(crate) fn new(log: ReplicaLog, id: u64, retired: Shutdown) -> Arc<Self> {
        let members = if id == 0 { Membership::default() } else { log.members_at_start().clone() };
        Arc::new(Self {
            log,
            id,
            retired,
            is_diverged: AtomicBool::new(false),
            is_unrepaired: AtomicBool::new(false),
            needs_reopening: AtomicBool::new(false),
            read_error: Mutex::default(),
            members: Mutex::new(members),
            copy_bytes_per_second: AtomicU64::new(DEFAULT_COPY_BYTES_PER_SECOND),
            copied_bytes: AtomicU64::new(0),
            idle_ticks: AtomicU32::new(0),
            freshness: Freshness::default(),
            inbox: Mutex::default(),
            inbox_filled: Notify::new(),
            status: Mutex::default(),
            progress: Mutex::default(),
            low_space_voters: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Updates the inbox and wakes the driver.
    pub(crate) fn with_inbox(&self, put: impl FnOnce(&mut Inbox)) {
        put(&mut lock(&self.inbox));
        self.inbox_filled.notify_one();
    }

    /// Queues a Raft message. If the inbox is full, it is dropped and the sender retries.
    pub(crate) fn queue_message(&self, message: Message) {
        self.with_inbox(|inbox| {
            if inbox.messages.len() < MAX_INBOX_MESSAGES.get() {
                inbox.messages.push_back(message);
            }
        });
    }

    pub(crate) fn take_inbox(&self) -> Inbox {
        std::mem::take(&mut lock(&self.inbox))
    }

    pub(crate) fn status(&self) -> Status {
        *lock(&self.status)
    }

    pub(crate) fn progress(&self) -> Vec<Progress> {
        lock(&self.progress).clone()
    }

    pub(crate) fn set_progress(&self, progress: Vec<Progress>) {
        *lock(&self.progress) = progress;
    }

    pub(crate) fn low_space_voters(&self) -> Vec<u64> {
        lock(&self.low_space_voters).clone()
    }

    pub(crate) fn set_low_space_voters(&self, voters: Vec<u64>) {
        *lock(&self.low_space_voters) = voters;
    }

    /// Publishes a new status, and wakes waiters if leadership or health has changed.
    pub(crate) fn set_status(&self, status: Status) {
        let before = {
            let mut current = lock(&self.status);
            std::mem::replace(&mut *current, status)
        };
        let news = |it: &Status| {
            let checks = (it.unchecked, it.verification, it.is_blocked, it.lacks_entries_of);
            (it.leadership, it.planning, it.is_behind, it.can_serve(), checks)
        };
        if news(&before) != news(&status) {
            self.changed.notify_waiters();
        }
        if before.applied != status.applied {
            self.idle_ticks.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn read_error(&self) -> Option<String> {
        lock(&self.read_error).clone()
    }

    /// Records why a read for another replica failed, and returns whether the cause has changed.
    pub(crate) fn set_read_error(&self, cause: &str) -> bool {
        let mut known = lock(&self.read_error);
        known.replace(cause.to_owned()).is_none_or(|before| before != cause)
    }

    pub(crate) fn members(&self) -> Membership {
        lock(&self.members).clone()
    }

    pub(crate) fn set_members(&self, members: Membership) {
        if members.replicas().count() > 1 {
            self.log.register_repairer();
        }
        *lock(&self.members) = members;
    }

    /// Sets the rate limit for copying to learners; 0 pauses copying.
    pub(crate) fn set_copy_rate(&self, bytes_per_second: u64) {
        self.copy_bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    pub(crate) fn copy_bytes_per_second(&self) -> u64 {
        self.copy_bytes_per_second.load(Ordering::Relaxed)
    }

    pub(crate) fn count_copied(&self, bytes: u64) {
        self.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_idle_tick(&self) {
        let ticks = self.idle_ticks.load(Ordering::Relaxed);
        self.idle_ticks.store(ticks.saturating_add(1), Ordering::Relaxed);
    }

    /// Whether the replica has applied nothing for `IDLE_TICKS`.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle_ticks.load(Ordering::Relaxed) >= IDLE_TICKS
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.id != 0 && self.status().leadership.leader == self.id
    }

    pub(crate) fn is_running(&self) -> bool {
        self.status().is_running
    }

    /// Waits until the status satisfies `is_it`. Only changes of leadership or health wake it, not log progress.
    pub(crate) async fn wait_until(&self, is_it: impl Fn(&Status) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_it(&self.status()) {
                return;
            }
            changed.await;
        }
    }

    /// Waits until the current commit index is applied locally. Returns `false` if the replica cannot learn that index.
    pub(crate) async fn catch_up(&self) -> bool {
        self.await_read_index(false).await
    }

    /// Like `catch_up`. With `can_forward`, it also returns `false` while the replica lags, so that the caller can try
    /// another node.
    pub(crate) async fn await_read_index(&self, can_forward: bool) -> bool {
        let (sender, told) = oneshot::channel();
        self.with_inbox(|inbox| inbox.readers.push(WaitingRead { sender, can_forward }));
        self.retired.run_until_cancelled(told).await.is_some_and(|told| told.is_ok())
    }
}
